"""The encodings, keys and IDs that all other layers use. The package uses no clock, socket, disk or entropy.

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
