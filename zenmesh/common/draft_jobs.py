"""The opening phrases of drafting prompts. They reveal nothing about the work, so lenders record them permanently."""

from __future__ import annotations

COMMIT = "Write a commit message for the diff"
PULL_REQUEST = "Write a pull request for the diff"


def job_of(prompt: str) -> str:
    """Return the opening phrase if `prompt` requests a draft, and "" otherwise."""
    return next(filter(prompt.startswith, (COMMIT, PULL_REQUEST)), "")
