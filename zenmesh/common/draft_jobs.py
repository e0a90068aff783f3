"""The opening phrases of the prompts that ask an agent to write a commit message or a pull request description.

These phrases reveal nothing about the user's work, so lenders can keep them in their records permanently.
"""

from __future__ import annotations

COMMIT = "Write a commit message for the diff"
PULL_REQUEST = "Write a pull request for the diff"


def job_of(prompt: str) -> str:
    """Return the opening phrase of `prompt` if it asks for a commit message or pull request description.

    For any other prompt, return "".
    """
    return next(filter(prompt.startswith, (COMMIT, PULL_REQUEST)), "")
