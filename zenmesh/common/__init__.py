"""The words and formats that the node and its clients share. Nothing here knows a client.

This package is internal. docs/reference/stability.md says which names keep working.
"""
