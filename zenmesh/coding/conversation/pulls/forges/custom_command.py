"""Supports any forge through a custom command in the user's settings."""

from __future__ import annotations

import json
from functools import cached_property
from typing import Any

import msgspec

from zenmesh.coding.conversation.pulls.forges.forge import STATES, Check, Comment, Forge, PullRequestInfo
from zenmesh.common.structs import prepare
from zenmesh.errors import OperationFailed


class CustomCommand(Forge):
    """A forge client that runs a command configured by the user.

    docs/coding/reference/pull-request-details.md defines the command's input and output.
    """

    def _list(self) -> list[PullRequestInfo]:
        return [self._read(row)] if (row := self._call(action="find")) else []

    def _save(self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool) -> PullRequestInfo:
        number, title = (None, title) if old is None else (old.number, old.title)
        more = {"draft": True} if draft and old is None else {}
        return self._read(self._call(action="save", number=number, base=base, title=title, body=body, **more))

    def _checks(self, found: PullRequestInfo, head: str) -> list[Check]:
        rows = [row | {"state": "unknown"} if row["state"] not in STATES else row for row in self._detail("checks")]
        return msgspec.convert(rows, list[Check])

    def _comments(self, found: PullRequestInfo) -> list[Comment]:
        return msgspec.convert(self._detail("comments"), list[Comment])

    def _detail(self, name: str) -> Any:
        if name not in self._details:
            raise OperationFailed(f"the output of {self._name} has no `{name}`")
        return self._details[name]

    @cached_property
    def _details(self) -> Any:
        """The pull request's checks and comments, as reported by the user's custom forge command.

        The command is called with the `find` action and `details=True`. There is no separate action for this, because
        a custom command may treat an unknown action as `save`.
        """
        return self._call(action="find", details=True) or {}

    def _call(self, **fields: object) -> Any:
        fields |= {"host": self._target.host, "repository": self._target.path}
        fields |= {"head_repository": self._source.path, "branch": self._branch}
        return json.loads(self._programs.run(self._command, json.dumps(fields).encode() + b"\n").strip() or "null")

    def _read(self, row: Any) -> PullRequestInfo:
        if not isinstance(row, dict):
            raise ValueError("it is not a JSON object")
        head = row.get("head") or ""
        return PullRequestInfo(
            row["number"], row["url"], row["state"], row["base"], row["title"], row["body"] or "", head
        )


prepare(Check)
prepare(Comment)
