"""Record the settings that a running node uses, so that commands can tell whether a change requires a restart.

config.toml cannot answer that question: it may have been edited since the node started, and command-line options
override it. The record is only advisory, so it is not synced to disk, and failing to write it is not an error.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import TypeVar

from bootstrap.home import checksummed_file
from bootstrap.home.config import FIELDS, Config, check_field
from bootstrap.home.home import Home
from wire.errors import ConfigError

_T = TypeVar("_T", int, str)

_FILE = "control.settings"
_KIND = "running settings"
_DERIVED_FROM_AGENTS = "capabilities.worker_types", "capabilities.max_workers"
_ATTRIBUTES = {name: name.replace("_mib", "_bytes") for name in FIELDS if name != "agents"} | {
    "voting.hook": "hook.program",
    "voting.hook_timeout_s": "hook.timeout_s",
    "capabilities.memory_mib": "capabilities.memory_available",
}


def record_settings(home: Home, config: Config) -> None:
    """Record that this process, which holds the home's lock, is using `config`."""
    record = checksummed_file.render(_KIND, {"pid": str(os.getpid()), **_encode_config(config)})
    with suppress(OSError), open(home.path / _FILE, "wb", opener=partial(os.open, mode=0o600)) as file:
        file.write(record)


def remove_settings(home: Home) -> None:
    with suppress(OSError):
        (home.path / _FILE).unlink()


def needs_restart(home: Home, settings: Mapping[str, object]) -> bool:
    """Return True if the home's running node does not use all of `settings`. Raises ConfigError.

    The keys are config.toml fields, such as `limits.max_links`. A value of None is ignored. If the node left no
    record, it is assumed to use config.toml, so call this before saving the settings.
    """
    wanted = {name: check_field(name, value) for name, value in settings.items() if value is not None}
    if not wanted:
        return False
    used = _read_record(home) or _encode_config(home.config())
    # `--bootstrap` adds to the configured addresses, so the node may use others as well.
    if not set(wanted.pop("bootstrap", ())).issubset(json.loads(used["bootstrap"])):
        return True
    return any(name in used and used[name] != _encode(value) for name, value in wanted.items())


def running_setting(home: Home, name: str, default: _T) -> _T:
    """Return the value of a setting that the home's running node uses, or `default` if it left no record of it."""
    record = _read_record(home) or {}
    return json.loads(record[name]) if name in record else default


def _read_record(home: Home) -> dict[str, str] | None:
    with suppress(ConfigError, OSError):
        record = checksummed_file.read(home.path / _FILE, _KIND, "restart the node")
        if record["pid"].encode() == home.lock_file.read_bytes().strip():  # otherwise, a crashed node left it
            return record
    return None


def _encode_config(config: Config) -> dict[str, str]:
    ignored = _DERIVED_FROM_AGENTS if config.agents else ()
    return {name: _encode(attrgetter(path)(config)) for name, path in _ATTRIBUTES.items() if name not in ignored}


def _encode(value: object) -> str:
    return json.dumps(value, sort_keys=True, default=repr)
