"""Plans at the client: reading the file, choosing the files of its steps, and following a run.

This package is internal. docs/reference/stability.md says which names keep working.
"""
