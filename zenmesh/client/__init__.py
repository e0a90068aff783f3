"""The Python client for a node: transports, API operations and task handles.

This package is internal. docs/reference/stability.md lists the stable names.
"""
