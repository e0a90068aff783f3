"""The first words of a draft's prompt. They tell nothing of the work, so a lender's record keeps them for good."""

from __future__ import annotations

COMMIT = "Write a commit message for the diff"
PULL_REQUEST = "Write a pull request for the diff"


def job_of(prompt: str) -> str:
    """Return those words if `prompt` asks for a draft, or an empty text."""
    return next(filter(prompt.startswith, (COMMIT, PULL_REQUEST)), "")
