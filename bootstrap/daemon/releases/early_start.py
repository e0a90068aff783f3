"""Test a new pool's function by starting its first agent, which then serves, so that it is imported only once.

A pool that is already serving is tested in a separate process instead, because its agents occupy the directories.
"""

from __future__ import annotations

import ast
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from importlib.machinery import FileFinder, SourceFileLoader
from pathlib import Path

import trio

from bootstrap.daemon.releases import startup
from bootstrap.daemon.worker_code import function_of
from bootstrap.home.config import MAX_AGENTS, concurrency_conflict
from lending.agents.pool import Agents
from lending.protocol.effects.agent_io import AgentReady, Pool
from lending.sandbox.sandbox import Sandbox


def start_early(
    agents: Agents, sandbox: Sandbox, is_superseded: Callable[[], bool], pool: Pool
) -> startup.Outcome | None:
    """Start the first agent of a new pool, and wait until it is ready. Call this in a trio worker thread.

    Return None if that is not possible or the agent fails. A separate test then finds the reason.
    """
    if pool.knows or pool.works_on or pool.standby:  # these start more than one process
        return None
    if not pool.sets_concurrency and pool.concurrency == 1:
        expected = replace(pool, concurrency=guess_concurrency(pool))
        pool = pool if concurrency_conflict(expected) else expected
    return trio.from_thread.run(_await_agent, agents, pool, sandbox, is_superseded)


async def _await_agent(
    agents: Agents, pool: Pool, sandbox: Sandbox, is_superseded: Callable[[], bool]
) -> startup.Outcome | None:
    deadline = trio.current_time() + startup.START_S
    if not agents.start_early(pool, sandbox):
        return None
    while trio.current_time() < deadline and not is_superseded():
        with trio.move_on_at(min(deadline, trio.current_time() + startup.POLL_S)):
            if isinstance(report := await agents.wait_for_early(pool), AgentReady):
                concurrency = min(report.concurrency, MAX_AGENTS)
                return startup.Outcome("", concurrency, report.schema, report.hosted, report.revision)
            agents.stop_early(pool.type)
            return None
    return startup.Outcome(startup.not_ready(), 0)


def guess_concurrency(pool: Pool) -> int:
    """Return the `concurrency` in the decorator of a pool's function if it is a constant, and otherwise 1.

    A process must know at startup whether it is shared. If the guess is wrong, the agent is restarted.
    """
    reference, search = function_of(pool.command)
    module, _, name = reference.partition(":")
    with suppress(OSError, SyntaxError, ValueError, RecursionError, MemoryError):
        constants: dict[str, ast.expr] = {}
        for statement in ast.parse(_source_of(module, list(search))).body:
            match statement:
                case ast.Assign(targets=[ast.Name(id=target)], value=value):
                    constants[target] = value
                case ast.AsyncFunctionDef(decorator_list=[ast.Call(keywords=keywords), *_]) if statement.name == name:
                    given = next((one.value for one in keywords if one.arg == "concurrency"), None)
                    given = constants.get(given.id) if isinstance(given, ast.Name) else given
                    if isinstance(given, ast.Constant) and type(given.value) is int:
                        return max(1, min(given.value, MAX_AGENTS))
    return 1


def _source_of(module: str, directories: list[str]) -> bytes:
    """Return the source of a module without importing its packages, or b"" if it is not in `directories`."""
    origin = None
    for part in module.split("."):
        specs = (FileFinder(directory, (SourceFileLoader, [".py"])).find_spec(part) for directory in directories)
        if (spec := next(filter(None, specs), None)) is None:
            return b""
        origin, directories = spec.origin, list(spec.submodule_search_locations or ())
    return Path(origin).read_bytes() if origin else b""
