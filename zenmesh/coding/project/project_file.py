"""Parse `.zenmesh.toml`: a project's setup, check, services and sandbox requirements.

An agent can edit this file, so its settings affect only what runs inside a lender's sandbox, and cannot grant any
additional access.

A misnamed or misplaced file is an error, and so is a typo in the file. Ignoring such a mistake would cause the
agent's work to be accepted without running the project's check.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from zenmesh.coding.images.choosing import check_setting
from zenmesh.coding.project.needs import HOST, MAX_NEEDS, TOOL, are_names, are_variables, entries_of
from zenmesh.coding.project.services import services_in
from zenmesh.common.command_text import check_commands
from zenmesh.common.toml_files import decode_text, parse_toml, read_start
from zenmesh.errors import UsageError

FILE = ".zenmesh.toml"
MAX_BYTES = 64 * 1024

_MISNAMED = re.compile(r"[._]?zen[_-]?mesh(rc|( ?\(\d+\))?([ ._-]+(to?ml|ya?ml|json|ini|cfg|conf(ig)?|txt))+)\.?")
_SETTINGS: dict[str, tuple[str, Callable[[object], bool]]] = {
    "setup": ('a quoted command, such as "npm ci"', lambda value: isinstance(value, str)),
    "setup_files": (
        'a list of patterns, such as ["uv.lock"]',
        lambda value: isinstance(value, list) and all(isinstance(one, str) and one for one in value),
    ),
    "check": ('a quoted command, such as "pytest -q"', lambda value: isinstance(value, str)),
    "check_rounds": ("a number from 0 to 20", lambda value: type(value) is int and 0 <= value <= 20),
    "services": ("a table for each service, such as [services.db]", lambda value: isinstance(value, dict)),
    "image": (
        'a quoted image name, such as "ruby:3.3" (zenmesh does not build images)',
        lambda value: isinstance(value, str),
    ),
    "hosts": (
        f'a list of up to {MAX_NEEDS} lowercase host names, such as ["example.org"]',
        lambda value: are_names(value, HOST),
    ),
    "tools": (f'a list of up to {MAX_NEEDS} program names, such as ["uv"]', lambda value: are_names(value, TOOL)),
    "env": (
        f'a table of up to {MAX_NEEDS} short strings, such as {{ TZ = "UTC" }}. It cannot set PATH, HOME, TMPDIR,'
        " LD_* or proxy variables",
        are_variables,
    ),
}


def project_fields(directory: Path, warn: Callable[[str], None], own_check: bool = False) -> dict[str, object]:
    """Return the settings from the project file in `directory`, as `task/submit` fields. Raises UsageError.

    `image` is returned as written, and `zenmesh.coding.images.choosing` resolves it. `own_check` is true if the task
    specifies its own check. In that case, a misnamed or misplaced project file causes only a warning.
    """
    path = directory / FILE
    if os.path.isfile(path):
        return settings_in(read_start(path, MAX_BYTES), path, warn)
    if os.path.lexists(path):
        raise UsageError(f"{path} is not a regular file or a symlink to one: replace it or remove it")
    if problem := _misplaced(directory):
        if not own_check:
            raise UsageError(f'{problem}. Alternatively, specify a check command for the task, or "" to run no check')
        warn(problem)
    return {}


def _misplaced(directory: Path) -> str:
    """Describe a misnamed or misplaced project file for `directory`, or return "" if there is none."""
    with suppress(OSError):  # sending the directory will report the error
        for name in misnamed(os.listdir(directory)):
            path = directory / name
            if path.is_file() and b"[steps." not in read_start(path, MAX_BYTES):  # a plan may have any name
                return (
                    f'{str(path)!r} is ignored: rename it to {FILE}, and use TOML syntax such as check = "make test"'
                )
        for above in _up_to_the_top(directory.resolve()):
            if (above / FILE).is_file():
                return (
                    f"{above / FILE} is ignored because only {directory} is being sent: send {above} instead, or add"
                    f" a {FILE} to the directory being sent"
                )
    return ""


def _up_to_the_top(directory: Path) -> list[Path]:
    """Return the parent directories of `directory`, up to and including the root of its git repository."""
    chain = [directory, *directory.parents]
    top = next((at for at, one in enumerate(chain) if os.path.lexists(one / ".git")), 0)
    return chain[1 : top + 1]


def misnamed(names: Iterable[str]) -> list[str]:
    """Return the names that look like a misspelling of the project file's name."""

    def is_close(name: str) -> bool:
        is_typo = name.startswith(".") and name.endswith(".toml") and difflib.get_close_matches(name, [FILE], 1, 0.85)
        return bool(is_typo or _MISNAMED.fullmatch(name))

    return sorted(name for name in names if name != FILE and is_close(name.strip().casefold()))


def settings_in(data: bytes, path: Path | str, warn: Callable[[str], None]) -> dict[str, object]:
    """Parse and validate the contents of a `.zenmesh.toml`. Raises UsageError."""
    settings = parse_toml(decode_text(data, path, MAX_BYTES), path)
    for name, value in settings.items():
        if name in _SETTINGS:
            if not _SETTINGS[name][1](value):
                raise UsageError(f"{path}: {name} must be {_SETTINGS[name][0]}")
        elif inner := next(_settings_below(value), ""):
            raise UsageError(
                f"{path}: {inner} has no effect inside the table {name!r}: move it to the top of the file"
            )
        elif meant := difflib.get_close_matches(name.lower(), _SETTINGS, 1):
            raise UsageError(f"{path}: unknown setting {name!r}: did you mean {meant[0]}?")
        elif "check" not in settings:
            raise UsageError(
                f"{path}: unknown setting {name!r}, and no check is defined; valid settings are"
                f" {', '.join(_SETTINGS)}"
            )
        else:  # it may be meant for a newer version
            warn(f"{path}: ignoring unknown setting {name!r}; valid settings are {', '.join(_SETTINGS)}")
    check_commands(settings, f"{path}: ")
    check_setting(settings.get("image", ""), f"{path}: ")
    if "services" in settings:
        settings["services"] = services_in(settings["services"], f"{path}: ")
    if "env" in settings:
        if inner := next(_settings_below(settings["env"]), ""):
            raise UsageError(f"{path}: {inner} has no effect inside the table 'env': move it to the top of the file")
        settings["env"] = entries_of(settings["env"])
    return {name: value for name, value in settings.items() if name in _SETTINGS}


def _settings_below(table: object) -> Iterator[str]:
    """Yield the names of the settings in a table, at any depth."""
    values = [table]
    for value in values:
        if isinstance(value, dict):
            yield from (name for name in value if name in _SETTINGS)
            values += value.values()
        elif isinstance(value, list):
            values += value
