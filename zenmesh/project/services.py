"""Reads the table `[services]` of `.zenmesh.toml`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping

from zenmesh.errors import UsageError
from zenmesh.project.command_text import slip_in

MAX_SERVICES = 8
MAX_READY_S = 3600
SERVICE_NAME = r"^[A-Za-z][A-Za-z0-9_-]{0,31}\Z"  # it becomes the name of a directory


def _is_command(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())


_REQUIRED = ("command", "ready")
_KEYS: dict[str, tuple[str, Callable[[object], bool]]] = {
    "command": ('a command in quotes that stays in the foreground, such as "redis-server"', _is_command),
    "ready": ('a command in quotes that succeeds once the service answers, such as "pg_isready"', _is_command),
    "timeout_s": (f"a number from 1 to {MAX_READY_S}", lambda value: type(value) is int and 0 < value <= MAX_READY_S),
    "after_setup": ("true or false", lambda value: isinstance(value, bool)),
}


def services_in(table: Mapping[str, object], place: str) -> list[dict[str, object]]:
    """Return the services as `task/submit` takes them. Raises UsageError, whose message begins with `place`."""
    if len(table) > MAX_SERVICES:
        raise UsageError(f"{place}there are {len(table)} services, and the limit is {MAX_SERVICES}")
    return [_service(name, settings, place) for name, settings in table.items()]


def _service(name: str, settings: object, place: str) -> dict[str, object]:
    if not isinstance(settings, dict):
        raise UsageError(
            f"{place}{name!r} is no service. Each has a table such as [services.db], with command and ready. "
            "Other settings belong above the first table"
        )
    if not re.match(SERVICE_NAME, name):
        raise UsageError(f"{place}{name!r} cannot name a service: use a letter, then at most 31 of a-z 0-9 - _")
    for key in [*settings, *_REQUIRED]:
        if key not in _KEYS:
            meant = difflib.get_close_matches(key.lower(), _KEYS, 1)
            others = f"it has {', '.join(_KEYS)}. Other settings belong above the first table"
            hint = f"did you mean {meant[0]}?" if meant else others
            raise UsageError(f"{place}[services.{name}] has no setting {key!r}: {hint}")
        expected, is_valid = _KEYS[key]
        if not is_valid(settings.get(key)):
            raise UsageError(f"{place}services.{name}.{key} must be {expected}")
        if key in _REQUIRED and (slip := slip_in(settings[key])):
            raise UsageError(f"{place}services.{name}.{key} {slip}")
    return {"name": name, **settings}
