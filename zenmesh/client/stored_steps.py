"""Reads everything that a replay of a task needs."""

from __future__ import annotations

import base64
import json
from typing import Any

from zenmesh.client.finding import read_input
from zenmesh.client.session import Session


def read_stored_task(session: Session, task: str) -> dict[str, Any]:
    """Return the result of `task/steps` with the steps of all its pages, and with the input as JSON data."""
    stored = page = dict(session.retry("task/steps", {"task": task}))
    while page["next"] is not None:
        page = dict(session.retry("task/steps", {"task": stored["id"], "after": page["next"]}))
        stored["steps"] += page["steps"]
    if not stored["unavailable"]:
        is_inline = stored["input"] is not None
        data = base64.b64decode(stored["input"]) if is_inline else b"".join(read_input(session, stored["id"])[1])
        try:
            stored["input"] = json.loads(data) if stored["json"] else data.decode()
        except ValueError:
            stored["unavailable"] = "its input is neither text nor JSON"
    return stored
