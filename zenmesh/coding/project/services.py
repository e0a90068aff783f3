"""Parse the `[services]` table of `.zenmesh.toml`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping

from zenmesh.common.command_text import find_stray_character
from zenmesh.errors import UsageError

MAX_SERVICES = 8
MAX_READY_S = 3600
SERVICE_NAME = r"^[A-Za-z][A-Za-z0-9_-]{0,31}\Z"  # it is used as a directory name


def _is_command(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())


_REQUIRED = ("command", "ready")
_KEYS: dict[str, tuple[str, Callable[[object], bool]]] = {
    "command": ('a quoted command that runs in the foreground, such as "redis-server"', _is_command),
    "ready": ('a quoted command that succeeds once the service is ready, such as "pg_isready"', _is_command),
    "timeout_s": (f"a number from 1 to {MAX_READY_S}", lambda value: type(value) is int and 0 < value <= MAX_READY_S),
    "after_setup": ("true or false", lambda value: isinstance(value, bool)),
}


def services_in(table: Mapping[str, object], place: str) -> list[dict[str, object]]:
    """Return the services in the format of `task/submit`. Raises UsageError, with `place` as the message prefix."""
    if len(table) > MAX_SERVICES:
        raise UsageError(f"{place}too many services: got {len(table)}, but the limit is {MAX_SERVICES}")
    return [_service(name, settings, place) for name, settings in table.items()]


def _service(name: str, settings: object, place: str) -> dict[str, object]:
    if not isinstance(settings, dict):
        raise UsageError(
            f"{place}{name!r} is not a service. Each service is a table such as [services.db], with command and"
            " ready. Other settings belong above the first table"
        )
    if not re.match(SERVICE_NAME, name):
        raise UsageError(
            f"{place}invalid service name {name!r}: expected a letter followed by up to 31 letters, digits, - or _"
        )
    for key in [*settings, *_REQUIRED]:
        if key not in _KEYS:
            meant = difflib.get_close_matches(key.lower(), _KEYS, 1)
            others = f"valid settings are {', '.join(_KEYS)}. Other settings belong above the first table"
            hint = f"did you mean {meant[0]}?" if meant else others
            raise UsageError(f"{place}unknown setting {key!r} in [services.{name}]: {hint}")
        expected, is_valid = _KEYS[key]
        if not is_valid(settings.get(key)):
            raise UsageError(f"{place}services.{name}.{key} must be {expected}")
        if key in _REQUIRED and (problem := find_stray_character(settings[key])):
            raise UsageError(f"{place}services.{name}.{key} {problem}")
    return {"name": name, **settings}
