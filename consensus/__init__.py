"""The federation's chain: its members, their keys and their decisions. The package is pure and does no I/O.

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
