"""Determine a turn's setup, check, services and image from the current `.zenmesh.toml`."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from zenmesh.client import notes
from zenmesh.client.session import Session
from zenmesh.client.submission import as_list
from zenmesh.codes import Code, Coded, Serious
from zenmesh.coding.images.choosing import with_image
from zenmesh.coding.project.project_file import FILE, project_fields
from zenmesh.common.settings import TaskOptions
from zenmesh.common.text import clean
from zenmesh.errors import UsageError
from zenmesh.files.borrower import origins

_OPTIONS = ("setup", "check", "check_rounds")
# A turn inherits any field that it does not specify. These values reset a field instead.
_UNSET: dict[str, object] = {
    "setup": "",
    "setup_files": [],
    "check": "",
    "check_rounds": 2,
    "services": [],
    "image": "",
    "hosts": [],
    "tools": [],
    "env": [],
}


class Project:
    """Computes the fields of a task request that come from `.zenmesh.toml`, and stores them in `fields`.

    `parent` is the previous turn, if there is one. In a chat, the file is read again for every turn, but a setup or
    check command that the user specified earlier still takes precedence. Outside a chat, the file is read only if
    `options` includes `repo`. Raises UsageError.
    """

    def __init__(
        self,
        session: Session,
        types: Sequence[str],
        options: TaskOptions,
        parent: Mapping[str, Any] | None = None,
        *,
        is_chat: bool = False,
    ) -> None:
        self._session, self._parent = session, parent
        self._note = note = notes.recall(parent) if parent else notes.Note(named=[])
        self._named = [name for name in _OPTIONS if options.get(name) is not None]
        note.to = as_list(options.get("to")) or note.to
        self.fields: dict[str, object] = {}
        origin = origins.recall(bytes.fromhex(sent)) if parent and (sent := parent.get("sent_files")) else None
        if not (place := options.get("repo") or (origin and origin.directory)):
            return
        directory = Path(place).expanduser()
        if not (is_chat or options.get("repo")):
            self._tell_if_changed(directory)
            return
        today = self._read(directory)
        if note.named is None:  # a turn from another client may have specified a check that is not in the file
            note.named = [] if self._last_check in ("", today.get("check")) else ["setup", "check"]
        if not is_chat:
            note.named = [name for name in note.named if name not in today]
        wanted = {name: _UNSET[name] for name in note.project} | today
        fields = {name: value for name, value in wanted.items() if name not in note.named}
        if parent and today.get("check") != note.project.get("check"):
            self._tell_of_check(str(today.get("check", "")), is_followed="check" not in (*note.named, *self._named))
        agents = [(one, as_list(options.get("to"))) for one in types or as_list(parent["type"] if parent else None)]
        self.fields, note.project = with_image(session, fields, directory, agents, parent), today

    def remember(self, task: Mapping[str, Any]) -> None:
        """Store the project settings and the user's overrides, so that the turns after `task` can inherit them."""
        note = self._note
        if self._named:
            note.named = sorted({*(note.named or ()), *self._named})
        note.restricted |= self._session.restrictions is not None
        notes.remember(task, note)

    @property
    def _last_check(self) -> str:
        return str(check["command"]) if self._parent and (check := self._parent.get("check")) else ""

    def _read(self, directory: Path) -> dict[str, object]:
        """Read the project file, and return its settings in the format that `Note` uses."""
        fields = project_fields(directory, self._session.warn, "check" in self._named or self._parent is not None)
        return dict(json.loads(json.dumps(fields)))

    def _tell_if_changed(self, directory: Path) -> None:
        with suppress(UsageError):  # an invalid file also counts as changed
            if self._note.named is None or self._read(directory) == self._note.project:
                return
        self._session.warn(
            Serious(
                Code.SETTINGS_NOTE,
                f"{FILE} has changed, but this turn uses the previous commands: use --repo DIR to reload the file",
            )
        )

    def _tell_of_check(self, check: str, *, is_followed: bool) -> None:
        if check != self._last_check:
            has = f"the check `{clean(check)}`" if check else "no check"
            then = (
                "and this turn uses the new setting" if is_followed else "but this conversation keeps its own setting"
            )
            self._session.warn(Coded(Code.SETTINGS_NOTE, f"{FILE} now specifies {has}, {then}"))
