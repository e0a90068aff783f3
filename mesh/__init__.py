"""The core of a node: its rules (`protocol`), their I/O (`runtime`, `storage`) and its control socket (`api`).

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
