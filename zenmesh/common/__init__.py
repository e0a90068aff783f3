"""Constants, messages and formats shared by the node and its clients. Nothing here depends on client code.

This package is internal. docs/reference/stability.md lists the stable names.
"""
