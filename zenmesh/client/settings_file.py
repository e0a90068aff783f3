"""Parse the user's settings file: defaults for new conversations, personal files, and forge commands.

None of these settings can be set in a project's `.zenmesh.toml`, because an agent can edit that file. Command-line
options override both files.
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

from zenmesh.common.settings import PERSONAL_KINDS, Derived, Gets, Setting, offered_by
from zenmesh.common.toml_files import parse_toml, read_toml_text
from zenmesh.errors import UsageError

PERSONAL = "personal"
FORGES = "forges"
MAX_BYTES = 64 * 1024

_SETTINGS = {setting.name: setting for setting in (Setting("type", str, "", "", {}), *offered_by("user"))}
_OF_PROJECT = ("setup", "setup_files", "check", "check_rounds", "image", "services", "hosts", "tools", "env")
_OF_TYPE = ("model", "effort")
_EXPECTED = {str: "a quoted name", bool: "true or false", list: "a quoted name or a list of names"}


class UserSettings:
    """The user's settings, read from the file at `path`. Raises UsageError.

    If the file does not exist, there are no settings.
    """

    def __init__(self, path: Path, warn: Callable[[str], None]) -> None:
        self.path = path
        self.values: dict[str, Any] = {}
        self._text = ""
        if os.path.isfile(path):
            self._text = read_toml_text(path, MAX_BYTES)
        elif os.path.lexists(path):
            raise UsageError(f"{path} is not a regular file or a symlink to one: replace it or remove it")
        elif misnamed := next((one for one in sorted(path.parent.glob("*")) if ".to" in one.name.casefold()), None):
            warn(f"{misnamed} is ignored: rename it to {path.name}")
        for name, value in parse_toml(self._text, path).items():
            if name == FORGES:
                self.values[name] = self._forges(value)
            elif name in _SETTINGS:
                self.values[name] = self._personal(value) if name == PERSONAL else self._checked(name, value)
            else:
                warn(self._unknown(name, value))

    def defaults(self, types: Sequence[str], turn: Derived | None = None) -> dict[str, Any]:
        """Return the user's default options for a task that uses the given agent `types`.

        Pass `turn` if the task continues a conversation. The result then omits the options that such a task inherits
        from the previous turn.
        """
        same_type = not types or "type" not in self.values or list(types) == [self.values["type"]]
        return {
            name: value
            for name, value in self.values.items()
            if name not in ("type", FORGES)
            and (same_type or name not in _OF_TYPE)
            and (turn is None or _SETTINGS[name].inherited[turn] is not Gets.SAME)
        }

    def remember(self, named: Mapping[str, Sequence[str]]) -> None:
        """Append a `[personal]` table to the settings file, preserving the rest of the file. Raises OSError.

        Call this only if the file does not already contain that table.
        """
        self.values[PERSONAL] = named
        lines = [f"[{PERSONAL}]  # these files are sent to the lenders of your coding agents"]
        lines += (f"{kind} = {json.dumps(paths, ensure_ascii=False)}" for kind, paths in named.items())
        before = self._text.replace("\r\n", "\n").rstrip()
        text = "\n\n".join(filter(None, (before, "\n".join(lines)))) + "\n"
        real = Path(os.path.realpath(self.path))  # it may be a symlink into a dotfiles repository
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
        if not isinstance(table, dict):
            raise UsageError(
                f"{self.path}: {PERSONAL} must be a table, for example [{PERSONAL}] followed by skills ="
                ' "~/.claude/skills"'
            )
        named = {}
        for kind, paths in table.items():
            if kind in _SETTINGS:
                raise UsageError(
                    f"{self.path}: {kind} has no effect inside [{PERSONAL}]: move it to the top of the file"
                )
            if kind not in PERSONAL_KINDS:
                raise UsageError(
                    f"{self.path}: unknown key {kind!r} in [{PERSONAL}]; valid keys are {', '.join(PERSONAL_KINDS)}"
                )
            if not _are_names(paths):
                raise UsageError(f"{self.path}: {kind} must be a quoted path or a list of paths")
            listed = [paths] if isinstance(paths, str) else paths
            named[kind] = [self.path.parent / os.path.expanduser(path) for path in listed]
        return named

    def _forges(self, table: object) -> dict[str, str]:
        example = f'for example, [{FORGES}] followed by "git.example.org" = "glab"'
        if not isinstance(table, dict):
            raise UsageError(f"{self.path}: {FORGES} must be a table: {example}")
        for host, command in table.items():
            if host in _SETTINGS:
                raise UsageError(
                    f"{self.path}: {host} has no effect inside [{FORGES}]: move it to the top of the file"
                )
            if not (_is_command(command) and re.fullmatch(r"[\w.-]+|[\da-f]*:[\da-f]*:[\da-f:]*", host)):
                raise UsageError(
                    f"{self.path}: each forge must be a quoted host name without a port, set to a quoted command:"
                    f" {example}"
                )
        return {host.lower(): command for host, command in table.items()}

    def _unknown(self, name: str, value: object) -> str:
        """Return a warning about an unknown setting.

        An unknown setting is normally not an error, because it may be meant for a newer version of zenmesh. However,
        this raises UsageError if the name looks like a typo, or is a known setting in the wrong place.
        """
        if name in _OF_PROJECT:
            raise UsageError(f"{self.path}: {name} is a project setting: move it to the project's .zenmesh.toml")
        if name in PERSONAL_KINDS:
            raise UsageError(f"{self.path}: {name} must be inside the [{PERSONAL}] table")
        if isinstance(value, dict) and (inner := sorted(value.keys() & _SETTINGS.keys())):
            raise UsageError(f"{self.path}: {inner[0]} has no effect inside [{name}]: move it to the top of the file")
        if meant := difflib.get_close_matches(name.lower(), [*_SETTINGS, FORGES], 1):
            raise UsageError(f"{self.path}: unknown setting {name!r}: did you mean {meant[0]}?")
        return f"{self.path}: ignoring unknown setting {name!r}; valid settings are {', '.join(_SETTINGS)}"


def _is_command(value: object) -> bool:
    with suppress(ValueError):
        return isinstance(value, str) and value.isprintable() and any(shlex.split(value)[:1])
    return False


def _are_names(value: object) -> bool:
    names = value if isinstance(value, list) else [value]
    return all(isinstance(name, str) and name and name.isprintable() for name in names)
