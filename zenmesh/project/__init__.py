"""What a repository says in `.zenmesh.toml`: its set-up, its check, its services and its needs.

This package is internal. docs/reference/stability.md says which names keep working.
"""
