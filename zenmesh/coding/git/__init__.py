"""Commits an agent's work on the user's branch, for `/commit`. The git code that all tasks use is in `files/git/`."""
