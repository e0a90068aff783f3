"""Defines which API operations can address a fleet's shared tasks. Both the node and its clients need this rule."""

from __future__ import annotations

SUBMISSIONS = ("task/submit", "task/submit-many")


def is_shareable(operation: str) -> bool:
    """Return True if the operation accepts the field `shared`."""
    return operation.startswith(("task/", "question/", "session/"))
