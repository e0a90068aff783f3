"""The client of one node: its transports, its operations, and the handle of a task.

This package is internal. docs/reference/stability.md says which names keep working.
"""
