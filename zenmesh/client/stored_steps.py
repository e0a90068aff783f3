"""Reads everything that a replay of a task needs."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from zenmesh import files
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.files.trees.store import Chunks


class TaskSource(Protocol):
    """A node's API: a client's `Session`, or the daemon's access to its own node."""

    def retry(self, operation: str, fields: Mapping[str, object], /) -> dict[str, Any]: ...
    def chunks(self) -> Chunks: ...


def read_stored_task(source: TaskSource, task: str) -> dict[str, Any]:
    """Return the result of `task/steps` with the steps of all its pages, and with the input as JSON data."""
    stored = page = dict(source.retry("task/steps", {"task": task}))
    while page["next"] is not None:
        page = dict(source.retry("task/steps", {"task": stored["id"], "after": page["next"]}))
        stored["steps"] += page["steps"]
    if not stored["unavailable"]:
        if stored["input"] is None:
            root = source.retry("task/input", {"task": stored["id"]})["input_files"]
            data = b"".join(files.read_file(bytes.fromhex(root), source.chunks()))
        else:
            data = base64.b64decode(stored["input"])
        try:
            stored["input"] = json.loads(data) if stored["json"] else data.decode()
        except ValueError:
            stored["unavailable"] = "its input is neither text nor JSON"
    return stored


def unpack_files(stored: Mapping[str, Any], source: TaskSource, directory: Path) -> Mapping[str, Any]:
    """Replace `directory` with a task's `dir`, `state` and `out`, and return the task with that path."""
    roots = {"": stored.get("progress"), "dir": stored.get("files")}  # saved progress contains `state` and `out`
    roots["state"] = None if roots[""] else stored.get("saved_state")
    if stored["unavailable"] or not any(roots.values()):
        return stored
    try:
        files.remove(directory)
        for name, root in roots.items():
            if root:
                files.restore(bytes.fromhex(root), source.chunks(), directory / name)
    except (ZenmeshError, OSError) as error:
        return {**stored, "unavailable": f"its files or saved progress cannot be read on this node: {error}"}
    return {**stored, "directory": str(directory)}
