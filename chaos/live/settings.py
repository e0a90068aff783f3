"""Converts a scenario into each node's config.toml, and rejects features that live runs do not support."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

from bootstrap.home.config import ANY_SWARM, ASK, Config, check_config, check_field
from chaos.live import worker
from chaos.scenarios.mistakes import at
from chaos.scenarios.scenario import LIVE_ONLY, Policy, Scenario, given
from lending.sandbox.processes import script_of
from wire.errors import ConfigError, UsageError

MAX_SWARMS = 16
SHARED = "CHAOS_DIR"  # the environment variable for the directory that the scenario's agents and its check share
FOR_ALL = {"lend_to": [ANY_SWARM], "hosted": False}  # fields of a pool

_USED = (
    *("seed", "swarms", "actions", "name", "profile", "faults_s", "settle_s", "policy"),
    *("agents", "agents_each", "writes_per_minute", "tasks_per_minute", *LIVE_ONLY),
)
_IGNORED = ("core", "govern", "memo", "note", "digest")  # all hosts are healed, and the queens always govern
RESERVED = ("swarm", "listen", "announce", "mdns", "agents")  # fields of config.toml that the run sets
_VOTES = {
    Policy.APPROVE: ("approve",),
    Policy.REJECT: ("reject",),
    Policy.OPERATORS: (ASK,),
    Policy.DRAWN: ("approve", "approve", "approve", "reject", ASK),
}


def settings_of(scenario: Scenario, folder: Path) -> dict[str, dict[str, Any]]:
    """Return the fields of each host's config.toml. The scenario's programs are in `folder`. Raises UsageError."""
    if scenario.swarms > MAX_SWARMS:
        raise UsageError(at(f"a live run supports at most {MAX_SWARMS} swarms", "swarms"))
    if simulated := [name for name in given(scenario) if name not in (*_USED, *_IGNORED)]:
        message = f"the field {simulated[0]} is only supported in simulated runs: use `zenmesh chaos replay`"
        raise UsageError(at(message, simulated[0]))
    if reserved := [name for name in scenario.config or () if name in RESERVED]:
        raise UsageError(at(f"{reserved[0]} cannot be set, because the live run manages it", "config", reserved[0]))
    _check_config(scenario.config or {}, "config")
    for place, pool in enumerate(scenario.pools):
        if not set(pool.get("hosts", scenario.hosts)) & set(scenario.hosts):
            message = f"pool {pool.get('type')!r} is not assigned to any host: list at least one in its hosts field"
            raise UsageError(at(message, "pools", place, "hosts"))
        config = _check_config({**(scenario.config or {}), "agents": [_own_pool(pool, folder)]}, "pools", place)
        if "command" in pool and not config.agents[0].runs_code:  # such a pool's script may be a borrower's file
            _check_script(config.agents[0].command, folder, "pools", place, "command")
    if scenario.check and not _is_program(scenario.check[0], folder):
        hint = 'To run a script, use for example ["python3", "check.py"]'
        raise UsageError(at(f"{scenario.check[0]!r} is not an executable program. {hint}", "check"))
    _check_script(scenario.check, folder, "check")
    settings = {host: _fields(scenario, host, folder) for host in scenario.hosts}
    for fields in settings.values():
        _check_config(fields, "pools")
    return settings


def _check_config(fields: Mapping[str, Any], *path: str | int) -> Config:
    """Validate the `fields` of a config.toml, and return the parsed configuration.

    Raises UsageError if they are invalid. `path` is the JSON path of the fields in the scenario file, and is included
    in the error message.
    """
    try:
        return check_config({"swarm": "s1", "project": "chaos", **fields})
    except ConfigError as error:
        names = [name for name in error.field.split(".") if not name.startswith("agents[")]
        raise UsageError(at(error, *path, *names)) from None


def _check_script(command: Sequence[str], folder: Path, *path: str | int) -> None:
    """Raise UsageError if `command` runs a script by a relative path that does not exist in `folder`."""
    if not command or (index := script_of(command)) is None:
        return
    if not os.path.isabs(script := command[index]) and not os.path.exists(folder / script):
        raise UsageError(at(f"{script!r} was not found in the scenario's directory, {folder}", *path, index))


def built_in_pool(count: int) -> dict[str, Any]:
    """Return the `[[agents]]` table for the built-in agents, which run tasks that have no type."""
    command = [sys.executable, "-I", "-S", worker.__file__]
    return {"type": worker.TYPE, "mode": "lines", "command": command, "count": count} | FOR_ALL


def lent_to_all(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return a pool's table with the defaults of a test federation: every member borrows, and nothing is hosted."""
    with suppress(ConfigError):  # the caller reports it
        if check_field("agents", [dict(table)])[0].has_default_borrowers:
            return {**FOR_ALL, **table}
    return {"hosted": False, **table} if table.get("mode") == "lines" else dict(table)


def merged(fields: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `fields` of a config.toml with `changes` applied.

    If both contain the same TOML table, the two tables are merged key by key.
    """
    tables = (name for name in changes if isinstance(fields.get(name), dict) and isinstance(changes[name], dict))
    return {**fields, **changes, **{name: fields[name] | changes[name] for name in tables}}


def _is_program(word: str, folder: Path) -> bool:
    """Return True if `word` names a program that can be executed from `folder`."""
    return shutil.which(folder / word if "/" in word else word) is not None


def _fields(scenario: Scenario, host: str, folder: Path) -> dict[str, Any]:
    own = (pool for pool in scenario.pools if host in pool.get("hosts", scenario.hosts))
    pools = [lent_to_all(_own_pool(pool, folder)) for pool in own]
    if host in scenario.agents:
        pools.append(built_in_pool(scenario.agents_each))
    vote = Random(f"{scenario.seed} {host}").choice(_VOTES[scenario.policy])
    fields = {"profile": scenario.profile.value, "voting": {"default": vote}, "agents": pools, "trusted": ["*"]}
    return merged(fields, scenario.config or {})


def _own_pool(pool: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return the `[[agents]]` table for one of the scenario's pools.

    Malformed fields are passed through unchanged, so that `check_config` reports them.
    """
    table = {"environment": [], "readable": [], **pool}
    table.pop("hosts", None)
    if isinstance(table.get("command"), list):
        table["command"] = [_located(word, folder) for word in table["command"]]
    for name, more in (("environment", SHARED), ("readable", str(folder))):
        if isinstance(table[name], list):
            table[name] = [*table[name], more]
    return table


def _located(word: object, folder: Path) -> object:
    """If the command argument `word` names a file in `folder`, return the file's full path.

    Otherwise return `word`.
    """
    return str(folder / word) if isinstance(word, str) and os.path.isfile(folder / word) else word
