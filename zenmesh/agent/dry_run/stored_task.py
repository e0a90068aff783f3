"""A task's records, as `task/steps` returns them, in the form in which a node passes them to a worker."""

from __future__ import annotations

import base64
import json
from typing import Any

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.replay.events import FAILED
from zenmesh.agent_contract import CANCELLED, page_name

_FIELDS = ("arguments", "captures", "hints", "place", "kind", "failed", "index")


class StoredTask:
    """An editable copy of the records. With `as_retry`, a failed task is replayed as `task retry` would run it."""

    def __init__(self, data: dict[str, Any], *, as_retry: bool) -> None:
        self.data = data
        self.is_retry = as_retry and data["state"] in ("FAILED", "CANCELLED")
        self.id: str = data["id"][::-1] if self.is_retry else data["id"]  # a retry is another task
        self.steps: dict[tuple[bool, str], Answer] = {}  # by `once` and name
        self.actions = {one["name"]: one["done"] for one in data["steps"] if one["once"]}
        self.waits = {one["name"]: one["arguments"] for one in data["waits"]}
        self.count = sum(not one["once"] for one in data["steps"])
        for one in data["steps"]:
            if one["value"] is not None and not (one["failed_in"] and one["failed_in"] != self.id):
                self.steps[one["once"], one["name"]] = {"text": one["value"], **_read_fields(one)}
        if data["state"] in ("FAILED", "CANCELLED") and not as_retry:
            self._rewind()

    def find(self, once: bool, name: str) -> Answer:
        """Return the answer to a lookup."""
        if (step := self.steps.get((once, name))) is None:
            return {"found": False, "count": self.count, "history": True}
        try:
            value = json.loads(base64.b64decode(step["text"]))
        except (ValueError, RecursionError):
            return {"error": "the stored result is not valid JSON"}
        return {"found": True, "count": self.count, "value": value, **_read_fields(step)}

    def list_at(self, place: str) -> list[str]:
        """Return the names of the ordinary steps that are stored with a place."""
        return [name for (once, name), step in self.steps.items() if not once and step.get("place") == place]

    def put(self, name: str, value: object, *, failed: bool = False) -> None:
        """Store one of the engine's own records, such as a page of the history."""
        text = base64.b64encode(json.dumps(value).encode())
        self.steps[False, name] = {"text": text, "arguments": "", "kind": "history", "failed": failed}
        self.steps[False, name]["index"] = self.count
        self.count += 1

    def _rewind(self) -> None:
        """Remove the end of the task from its history, so that a replay repeats the last attempt."""
        self.steps.pop((False, CANCELLED), None)
        pages: list[Any] = []
        while (page := self.find(False, page_name(len(pages)))).get("found"):
            pages.append(page["value"])
        own = [number for number, one in enumerate(pages) if isinstance(one, dict) and one.get("task") == self.id]
        if not own:
            return
        for number in range(own[-1] + 1, len(pages)):  # those of later retries
            del self.steps[False, page_name(number)]
        last = pages[own[-1]]
        if last["entries"] and last["entries"][-1]["kind"] == FAILED:
            text = json.dumps({**last, "entries": last["entries"][:-1]}).encode()
            self.steps[False, page_name(own[-1])]["text"] = base64.b64encode(text)


def _read_fields(step: Answer) -> Answer:
    return {key: step[key] for key in _FIELDS if key in step}  # a 0.11 node omits the newer ones
