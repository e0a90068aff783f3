"""The front ends of a node: CLI, chat, editor, MCP, web UI, hive and demo. They parse input and render output.

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
