"""Reads the pools file of `zenmesh up --pools`, whose pools are deployed each time the node starts.

The file has the same `[[agents]]` tables as config.toml, with two more fields: `function` and `force`.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from bootstrap.home.config import POOL_FIELDS, Config, check_field, check_names, read_fields
from bootstrap.home.home import Home
from bootstrap.home.kept_borrowers import with_kept
from bootstrap.home.running_settings import running_setting
from lending.protocol.effects.agent_io import Pool
from wire.errors import ConfigError
from zenmesh.common.checker import CHECKER

_FUNCTION = re.compile(r"[\w.-]+(?<!\.py):[^\W\d][\w.]*")


def read_pools_file(path: str) -> tuple[Pool, ...]:
    """Read and validate a pools file. Raises ConfigError."""
    file = Path(os.path.expanduser(path))  # not resolved: a mounted file may be a symlink that is replaced later
    if not os.path.exists(file):
        raise ConfigError("pools_file", path, "no such file")
    if not (fields := read_fields(file)):  # for example, a template has failed
        raise ConfigError("pools_file", path, "the file is empty: add [[agents]] tables, or write agents = []")
    try:
        for name in sorted(fields.keys() - {"agents"}):
            raise ConfigError(name, fields[name], "a pools file contains only [[agents]] tables")
        tables = fields["agents"]
        if isinstance(tables, list):
            tables = [_expand(table, file.parent) if isinstance(table, dict) else table for table in tables]
        pools = zip(check_field("agents", tables), fields["agents"], strict=True)
        return tuple(replace(pool, declared=True, force=table.get("force", False)) for pool, table in pools)
    except ConfigError as error:
        raise ConfigError(f"{path}: {error.field}", error.value, error.rule) from None


def _expand(table: dict[str, Any], directory: Path) -> dict[str, Any]:
    """Return a table with only the fields that config.toml accepts."""
    from bootstrap.daemon.worker_code import FUNCTION_AGENT  # lazy import: it loads trio, which most commands avoid

    place, table = f"agents[{table.get('type', '')}]", dict(table)
    check_names(table, place, (*POOL_FIELDS, "function", "force"))
    if table.get("type") == CHECKER:
        raise ConfigError("agents.type", CHECKER, "this pool runs your own checks: configure it in config.toml")
    if not isinstance(force := table.pop("force", False), bool):
        raise ConfigError(f"{place}.force", force, "expected true or false")
    if (function := table.pop("function", None)) is None:
        return table if table.get("runs_code") else _with_script_in(directory, table)
    if not (isinstance(function, str) and _FUNCTION.fullmatch(function)):
        raise ConfigError(f"{place}.function", function, 'expected MODULE:FUNCTION, such as "billing:refund"')
    if {"command", "preset"} & table.keys() or table.get("mode", "lines") != "lines":
        raise ConfigError(f"{place}.function", function, "cannot be used with command, preset or another mode")
    named = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    search = dict.fromkeys(map(os.path.abspath, (str(directory), *named)))
    return table | {"mode": "lines", "command": [sys.executable, *FUNCTION_AGENT, function, *search]}


def _with_script_in(directory: Path, table: dict[str, Any]) -> dict[str, Any]:
    """Resolve the relative path of a command's script, if that file is in `directory`."""
    from lending.sandbox.processes import script_of  # lazy import: it loads trio

    command = table.get("command")
    if not (isinstance(command, list) and command and all(isinstance(word, str) for word in command)):
        return table
    if (index := script_of(command)) is None or not os.path.isfile(script := directory / command[index]):
        return table
    return table | {"command": [*command[:index], str(script.absolute()), *command[index + 1 :]]}


def with_declared(config: Config, declared: Sequence[Pool] | None = None) -> Config:
    """Return `config` with the pools of its pools file, or with `declared` instead if given. Raises ConfigError."""
    if declared is None:
        declared = read_pools_file(config.pools_file) if config.pools_file else ()
    for pool in declared:
        if any(pool.type == other.type for other in config.agents):
            rule = (
                f"this type is in both {config.pools_file} and config.toml: remove it from one of them, for example"
                f" with `zenmesh lend {pool.type} --stop`"
            )
            raise ConfigError("agents.type", pool.type, rule)
    pools = (replace(pool, blocked=config.blocked, price_table=config.price_table) for pool in declared)
    return replace(config, agents=(*config.agents, *pools))


def config_with_all_pools(home: Home) -> Config:
    """Return the home's configuration, including the pools file that its node uses. Raises ConfigError."""
    config = home.config()
    return with_declared(replace(config, pools_file=running_setting(home, "pools_file", config.pools_file)))


def known_pools(home: Home) -> tuple[Pool, ...]:
    """Return all of the home's pools, or only those of config.toml if the pools file is missing or invalid."""
    try:
        pools = config_with_all_pools(home).agents
    except ConfigError:
        pools = home.config().agents
    return tuple(with_kept(home.path, pool) for pool in pools)
