"""The client code that only coding agents need. A task that uses none of their features never loads it.

This package is internal, except for the names that docs/reference/stability.md lists.
"""
