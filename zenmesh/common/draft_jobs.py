"""The opening phrases of the prompts that request a commit message or a pull request draft.

These phrases reveal nothing about the user's work, so lenders can keep them in their records permanently.
"""

from __future__ import annotations

COMMIT = "Write a commit message for the diff"
PULL_REQUEST = "Write a pull request for the diff"


def job_of(prompt: str) -> str:
    """Return the opening phrase if `prompt` requests a draft, and "" otherwise."""
    return next(filter(prompt.startswith, (COMMIT, PULL_REQUEST)), "")
