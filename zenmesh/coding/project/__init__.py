"""Parse a repository's `.zenmesh.toml`: its setup, check, services and sandbox requirements.

This package is internal. docs/reference/stability.md lists the stable names.
"""
