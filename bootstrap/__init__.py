"""Assembles and starts a node: home, keys, configuration, the composition root and services.

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
