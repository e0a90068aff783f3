"""Reads the user's settings file: defaults for new conversations, personal files, and commands for forges.

It has no setting in common with a project's `.zenmesh.toml`, which an agent can edit. An option wins over both.
"""

from __future__ import annotations

import difflib
import json
import os
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from zenmesh.common.settings import Derived, Gets, Setting, offered_by
from zenmesh.errors import UsageError
from zenmesh.project.project_file import FILE as PROJECT_FILE
from zenmesh.project.project_file import MAX_BYTES, parse_toml, read_toml_text

PERSONAL = "personal"
FORGES = "forges"

_SETTINGS = {setting.name: setting for setting in (Setting("type", str, "", "", {}), *offered_by("user"))}
_OF_PROJECT = ("setup", "setup_files", "check", "check_rounds", "image", "services", "hosts", "tools", "env")
_OF_TYPE = ("model", "effort")
_EXPECTED = {str: "a name in quotes", bool: "true or false", list: "a name in quotes, or a list of them"}


class UserSettings:
    """The contents of the file at `path`. It has none if there is no file. Raises UsageError."""

    def __init__(self, path: Path, warn: Callable[[str], None]) -> None:
        self.path = path
        self.values: dict[str, Any] = {}
        self._text = ""
        if os.path.isfile(path):
            self._text = read_toml_text(path, MAX_BYTES)
        elif os.path.lexists(path):
            raise UsageError(f"{path} is no file, or a link that leads to none: put the file there, or remove it")
        elif slip := next((one for one in sorted(path.parent.glob("*")) if ".to" in one.name.casefold()), None):
            warn(f"{slip} is not read: rename it to {path.name}")
        for name, value in parse_toml(self._text, path).items():
            if name == FORGES:
                self.values[name] = self._forges(value)
            elif name in _SETTINGS:
                self.values[name] = self._personal(value) if name == PERSONAL else self._checked(name, value)
            else:
                warn(self._unknown(name, value))

    def defaults(self, types: Sequence[str], turn: Derived | None = None) -> dict[str, Any]:
        """Return the options for a task of `types`. A later `turn` gets only those that it does not inherit."""
        same_type = not types or "type" not in self.values or list(types) == [self.values["type"]]
        return {
            name: value
            for name, value in self.values.items()
            if name not in ("type", FORGES)
            and (same_type or name not in _OF_TYPE)
            and (turn is None or _SETTINGS[name].inherited[turn] is not Gets.SAME)
        }

    def remember(self, named: Mapping[str, Sequence[str]]) -> None:
        """Add the table `personal`, which the file must lack, and keep its other lines. Raises OSError."""
        self.values[PERSONAL] = named
        lines = [f"[{PERSONAL}]  # these files go to the lenders of your coding agents"]
        lines += (f"{kind} = {json.dumps(paths, ensure_ascii=False)}" for kind, paths in named.items())
        before = self._text.replace("\r\n", "\n").rstrip()
        text = "\n\n".join(filter(None, (before, "\n".join(lines)))) + "\n"
        real = Path(os.path.realpath(self.path))  # it may be a link into a repository of dotfiles
        real.parent.mkdir(parents=True, exist_ok=True)
        new = real.with_name(f".{real.name}.{os.getpid()}")
        new.write_text(text, encoding="utf-8", newline="\r\n" if "\r\n" in self._text else "\n")
        new.replace(real)
        self._text = text

    def _checked(self, name: str, value: object) -> object:
        setting = _SETTINGS[name]
        if setting.bounds is not None:
            least, most = setting.bounds
            if isinstance(value, int | float) and type(value) in (int, setting.type) and least <= value <= most:
                return value
            raise UsageError(f"{self.path}: {name} must be a number from {least:,} to {most:,}, without quotes")
        if _are_names(value) if setting.type is list else isinstance(value, setting.type) and value != "":
            return value
        raise UsageError(f"{self.path}: {name} must be {_EXPECTED[setting.type]}")

    def _personal(self, table: object) -> dict[str, list[Path]]:
        from zenmesh.personal.rules import KINDS

        if not isinstance(table, dict):
            raise UsageError(
                f'{self.path}: {PERSONAL} must be a table: [{PERSONAL}], then skills = "~/.claude/skills"'
            )
        named = {}
        for kind, paths in table.items():
            if kind in _SETTINGS:
                raise UsageError(f"{self.path}: {kind} is not read in [{PERSONAL}]: move it to the top of the file")
            if kind not in KINDS:
                raise UsageError(f"{self.path}: [{PERSONAL}] has no {kind!r}. Only these travel: {', '.join(KINDS)}")
            if not _are_names(paths):
                raise UsageError(f"{self.path}: {kind} must be a path in quotes, or a list of them")
            listed = [paths] if isinstance(paths, str) else paths
            named[kind] = [self.path.parent / os.path.expanduser(path) for path in listed]
        return named

    def _forges(self, table: object) -> dict[str, str]:
        example = f'[{FORGES}], then "git.example.org" = "glab"'
        if not isinstance(table, dict):
            raise UsageError(f"{self.path}: {FORGES} must be a table: {example}")
        for host, command in table.items():
            if host in _SETTINGS:
                raise UsageError(f"{self.path}: {host} is not read in [{FORGES}]: move it to the top of the file")
            if not (_is_command(command) and re.fullmatch(r"[\w.-]+|[\da-f]*:[\da-f]*:[\da-f:]*", host)):
                raise UsageError(
                    f"{self.path}: write a host without a port, and a command, both in quotes: {example}"
                )
        return {host.lower(): command for host, command in table.items()}

    def _unknown(self, name: str, value: object) -> str:
        """Return the warning for a name that a later version may know. Raises UsageError for a slip."""
        from zenmesh.personal.rules import KINDS

        if name in _OF_PROJECT:
            raise UsageError(f"{self.path}: {name} belongs to a project: move it to its {PROJECT_FILE}")
        if name in KINDS:
            raise UsageError(f"{self.path}: {name} needs the line [{PERSONAL}] above it")
        if isinstance(value, dict) and (inner := sorted(value.keys() & _SETTINGS.keys())):
            raise UsageError(f"{self.path}: {inner[0]} is not read in [{name}]: move it to the top of the file")
        if meant := difflib.get_close_matches(name.lower(), [*_SETTINGS, FORGES], 1):
            raise UsageError(f"{self.path} has no setting {name!r}: did you mean {meant[0]}?")
        return f"{self.path}: {name!r} is ignored; the settings are {', '.join(_SETTINGS)}"


def _is_command(value: object) -> bool:
    with suppress(ValueError):
        return isinstance(value, str) and value.isprintable() and any(shlex.split(value)[:1])
    return False


def _are_names(value: object) -> bool:
    names = value if isinstance(value, list) else [value]
    return all(isinstance(name, str) and name and name.isprintable() for name in names)
