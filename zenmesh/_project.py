"""Reads `.zenmesh.toml`: the set-up and the check of a project.

An agent can edit this file, so it holds only what runs in a lender's sandbox.
"""

from __future__ import annotations

import difflib
import tomllib
from collections.abc import Callable
from pathlib import Path

from zenmesh.errors import UsageError

FILE = ".zenmesh.toml"
MAX_BYTES = 64 * 1024

_SETTINGS: dict[str, tuple[str, Callable[[object], bool]]] = {
    "setup": ('a command in quotes, such as "npm ci"', lambda value: isinstance(value, str)),
    "setup_files": (
        'a list of patterns, such as ["uv.lock"]',
        lambda value: isinstance(value, list) and all(isinstance(one, str) and one for one in value),
    ),
    "check": ('a command in quotes, such as "pytest -q"', lambda value: isinstance(value, str)),
    "check_rounds": ("a number from 0 to 20", lambda value: type(value) is int and 0 <= value <= 20),
}


def project_fields(directory: Path, warn: Callable[[str], None]) -> dict[str, object]:
    """Return the settings of the file in `directory`, as fields of `task/submit`. Raises UsageError."""
    path = directory / FILE
    return settings_in(_start_of(path, MAX_BYTES), path, warn) if path.is_file() else {}


def settings_in(data: bytes, path: Path | str, warn: Callable[[str], None]) -> dict[str, object]:
    """Parse and validate the contents of a `.zenmesh.toml`. Raises UsageError."""
    text = _text_of(data, path, MAX_BYTES)
    try:
        settings = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise UsageError(f"{path} cannot be read: {error}") from None
    for name, value in settings.items():
        if name not in _SETTINGS:
            meant = difflib.get_close_matches(name.lower(), _SETTINGS, 1)
            if meant:
                raise UsageError(f"{path} has no setting {name!r}: did you mean {meant[0]}?")
            warn(f"{path}: {name!r} is ignored; the settings are {', '.join(_SETTINGS)}")
        elif not _SETTINGS[name][1](value):
            raise UsageError(f"{path}: {name} must be {_SETTINGS[name][0]}")
    return {name: value for name, value in settings.items() if name in _SETTINGS}


def read_toml_text(path: Path, max_bytes: int) -> str:
    """Read a text file in UTF-8, or in UTF-16 with a byte order mark. Raises UsageError."""
    return _text_of(_start_of(path, max_bytes), path, max_bytes)


def _start_of(path: Path, max_bytes: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(max_bytes + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}") from None


def _text_of(data: bytes, path: Path | str, max_bytes: int) -> str:
    if len(data) > max_bytes:
        raise UsageError(f"{path} has more than {max_bytes // 1024} KiB")
    try:
        return data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
    except UnicodeError:
        raise UsageError(f"{path} is not text in UTF-8: save it so") from None
