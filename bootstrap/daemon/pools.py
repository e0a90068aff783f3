"""The agents of a home, as its node starts them: where their programs are, and what stands around them."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from bootstrap.home.config import Config
from bootstrap.home.home import Home
from bootstrap.home.socket_path import socket_directory
from mesh.agents.processes import script_of
from mesh.agents.sandbox import Sandbox, find_sandbox
from mesh.protocol.agent_io import Pool
from mesh.runtime.reporting import LOGGER
from wire.errors import ConfigError


def sandbox_of(home: Home) -> Sandbox:
    """What hides `home` and its socket from agents, if this machine has it."""
    return find_sandbox(*dict.fromkeys((home.path, socket_directory(home.path))))


def pools_of(home: Home, config: Config, sandbox: Sandbox) -> tuple[Pool, ...]:
    """The pools of config.toml with the places of their programs.

    A word of a command that names something in `agents/` of the home is that file; `~/` is the user's home. What the
    command runs is looked for nowhere else: a script that is missing there could come from a borrower. Without a
    sandbox, agents that execute what others send are lent to nobody. Raises ConfigError.
    """
    pools = []
    for pool in config.agents:
        script = None if pool.runs_code else script_of(pool.command)
        command = tuple(_located(word, home, needed=place == script) for place, word in enumerate(pool.command))
        shown = [_readable(path, pool, home) for path in pool.readable]
        shown += [path for word in command if (path := _to_show(word, home))]
        if pool.runs_code and pool.lend_to and sandbox.problem:
            why = f"there is no sandbox: {sandbox.problem}"
            LOGGER.warning("agents of type %s execute what others send, and are lent to nobody: %s", pool.type, why)
            pool = replace(pool, lend_to=())
        pools.append(replace(pool, command=command, readable=tuple(dict.fromkeys(shown))))
    return tuple(pools)


def _located(word: str, home: Home, *, needed: bool) -> str:
    """Where the file is that a word of a command may name, or where one that is `needed` has to be."""
    if word.startswith("~/"):
        return os.path.expanduser(word)
    inside = home.agents / word
    return str(inside) if word and not os.path.isabs(word) and (needed or os.path.isfile(inside)) else word


def _readable(path: str, pool: Pool, home: Home) -> str:
    found = os.path.expanduser(path)
    if Path(found).resolve().is_relative_to(home.path):
        raise ConfigError(f"agents[{pool.type}].readable", path, "no agent sees the home of its node")
    return found


def _to_show(word: str, home: Home) -> str:
    """What the sandbox has to show of a file that a command names: it, or its program's directory in `agents/`."""
    path = Path(os.path.normpath(word))
    if home.agents in path.parents:  # perhaps it is put there later
        return str(home.agents / path.relative_to(home.agents).parts[0])
    if not path.is_absolute() or not os.path.isfile(path):  # a script may be longer than any file name
        return ""
    return "" if path.resolve().is_relative_to(home.path) else word
