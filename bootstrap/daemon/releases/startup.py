"""Test that a long-running agent starts, before it replaces the agents that are serving.

The test process starts exactly as a serving one does, with the same sandbox, environment and resource limits. It has
temporary directories, and receives no task.
"""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from itertools import dropwhile
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from bootstrap.home.config import MAX_AGENTS
from lending.agents.context import AgentContext, Host, PoolContext, first_error
from lending.agents.run.lines import RELEASE_LOAD_S
from lending.protocol.effects.agent_io import Pool
from lending.protocol.schemas import parse_schema
from lending.sandbox.processes import Process
from lending.sandbox.sandbox import Sandbox
from lending.storage.chunks import ChunkStore
from wire.errors import ConfigError
from zenmesh import files
from zenmesh.agent_contract import read_revision

START_S = RELEASE_LOAD_S
EXIT_S = 2.0  # how long a process that became ready has to exit
POLL_S = 0.1  # the interval between checks for cancellation
MAX_OUTPUT = 64 * 1024  # bytes that are kept from the end of each stream
MAX_READY = 2 << 20  # bytes of output that are kept whole, so that a long `ready` message can be parsed
MAX_REASON = 500  # characters
READY = re.compile(r'"op"\s*:\s*"ready"')
# A traceback entry for a module's top level. The entry for a syntax error has no "in" part.
TOP_LEVEL = re.compile(r'  File "(?P<file>[^<].*)", line (?P<line>\d+)(, in <module>)?')


class Outcome(NamedTuple):
    """The result of starting an agent."""

    problem: str  # empty if the agent became ready
    concurrency: int  # as it has declared; 0 if it cannot share its process
    schema: bytes = b""  # as in `AgentReady`
    hosted: bool | None = None  # the same
    revision: int = 1  # the same


def not_ready() -> str:
    return f"it was not ready after {START_S:.0f} s"


@contextmanager
def scratch_agent(pool: Pool, sandbox: Sandbox) -> Iterator[AgentContext]:
    """Yield an agent of `pool` that has temporary directories.

    Raises ConfigError if the pool requires a sandbox that cannot start.
    """
    if sandbox.problem and pool.confined:
        rule = f"{sandbox.problem}: {sandbox.remedy}"
        if not (pool.coding_agent or pool.runs_code or pool.allow_hosts or pool.knows or pool.works_on):
            rule += ". To run code that you trust without a sandbox, use --open or closed = false"
        raise ConfigError(f"agents[{pool.type}].closed", True, rule)
    scratch = Path(tempfile.mkdtemp(prefix="zenmesh-trial-"))
    try:
        host = Host(scratch / "agents", ChunkStore(scratch / "chunks"), lambda report: None, None)
        context = AgentContext(f"{pool.type}-1", PoolContext(host, pool, sandbox))
        context.workspace.reset()
        yield context
    finally:
        files.remove(scratch)


def startup_problem(
    pool: Pool,
    sandbox: Sandbox,
    is_cancelled: Callable[[], bool],
    on_ready: Callable[[str], None] = lambda output: None,
) -> str:
    """Start one of a pool's agents. Return "" if it becomes ready, or else the reason why it did not. This blocks.

    `on_ready` receives the agent's output, which contains its `ready` message.
    """
    try:
        with scratch_agent(pool, sandbox) as context:
            return context.setup.obstacle() or trio.run(_start, context, is_cancelled, on_ready)
    except OSError as error:
        return str(error)
    except BaseExceptionGroup as group:
        if group.subgroup(KeyboardInterrupt):
            raise KeyboardInterrupt from None
        if isinstance(cause := first_error(group), OSError):
            return str(cause)
        raise


async def _start(context: AgentContext, is_cancelled: Callable[[], bool], on_ready: Callable[[str], None]) -> str:
    async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
        stack.push_async_callback(context.host.launcher.close)
        if context.shared.gateway is not None:  # it provides the CA certificates
            nursery.start_soon(context.shared.gateway.serve)
        process = await context.start(ZENMESH_EPOCH="1")
        stack.push_async_callback(process.close)
        problem = await _watch(process, is_cancelled, on_ready)
        nursery.cancel_scope.cancel()
    return problem


async def _watch(process: Process, is_cancelled: Callable[[], bool], on_ready: Callable[[str], None]) -> str:
    problem, output, errors = not_ready(), b"", b""

    async def read_output() -> None:
        nonlocal problem, output
        async for part in process.output:
            output = (output if len(output) < MAX_READY else output[-MAX_OUTPUT:]) + part
            if problem and READY.search(output.decode(errors="replace")):
                problem, nursery.cancel_scope.deadline = "", trio.current_time() + EXIT_S
                process.close_input()  # an agent exits at the end of its input
                await process.pump()

    async def read_errors() -> None:
        nonlocal errors
        async for part in process.errors:
            errors = errors[-MAX_OUTPUT:] + part

    async def poll_cancellation() -> None:
        while not is_cancelled():  # noqa: ASYNC110  another thread cancels the test
            await trio.sleep(POLL_S)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.deadline = trio.current_time() + START_S
        nursery.start_soon(poll_cancellation)
        async with trio.open_nursery() as readers:
            readers.start_soon(read_output)
            readers.start_soon(read_errors)
            ended = await process.wait()
        problem = problem and (ended.failure or summarize_errors(errors.decode(errors="replace")) or str(ended))
        nursery.cancel_scope.cancel()
    if not problem:
        on_ready(output.decode(errors="replace"))
    return problem


def declared_concurrency(output: str) -> int:
    """Return the `concurrency` of the `ready` message in an agent's output, or 0 if there is none."""
    for line in filter(READY.search, output.split("\n")):
        with suppress(ValueError, RecursionError):
            concurrency = json.loads(line[line.find("{") :]).get("concurrency")
            return concurrency if type(concurrency) is int and 0 < concurrency <= MAX_AGENTS else 0
    return 0


def declared_hosting(output: str) -> bool | None:
    """Return whether the `ready` message in an agent's output says that it is hosted, or None if it does not say."""
    for line in filter(READY.search, output.split("\n")):
        with suppress(ValueError, RecursionError):
            hosted = json.loads(line[line.find("{") :]).get("hosted")
            return hosted if isinstance(hosted, bool) else None
    return None


def declared_revision(output: str) -> int:
    """Return the `revision` of the `ready` message in an agent's output."""
    for line in filter(READY.search, output.split("\n")):
        with suppress(ValueError, RecursionError):
            return read_revision(json.loads(line[line.find("{") :]).get("revision"))
    return 1


def declared_schema(output: str) -> bytes:
    """Return the schema in an agent's `ready` message exactly as it was sent, or b"" if there is no valid one."""
    for line in filter(READY.search, output.split("\n")):
        with suppress(ValueError, RecursionError, msgspec.MsgspecError):
            fields = msgspec.json.decode(line[line.find("{") :], type=dict[str, msgspec.Raw])
            parse_schema(text := bytes(fields.get("schema", b"null")))
            return text
    return b""


def add_startup_hint(problem: str, *, is_confined: bool, is_declared: bool = False) -> str:
    """Append the likely remedies to the reason why an agent did not start. `is_declared`: it is in a pools file."""
    error = problem.partition(":")[0]
    if error in ("SyntaxError", "IndentationError", "TabError"):
        return problem
    env, read = ("it to `environment`", "them to `readable`") if is_declared else ("--env NAME=VALUE", "--read PATH")
    if error == "ModuleNotFoundError":
        hint = "Check the module's name, and that it is installed or in the project's directory"
    else:
        hint = f"If it needs an environment variable, including one from a .env file, add {env}"
    return f"{problem}. {hint}" + f". If it needs more files, add {read}" * is_confined


def summarize_errors(errors: str) -> str:
    """Return the exception at the end of a Python traceback and its location, or else the last line of `errors`.

    The location is the statement that failed in the innermost module being imported, not a function that it called.
    """
    _, traceback, rest = errors.rpartition("Traceback (most recent call last):\n")
    lines = rest.strip("\n").splitlines()
    message = dropwhile(lambda line: line.startswith(" "), lines) if traceback else lines[-1:]
    reason = " ".join(" ".join(message).split())[:MAX_REASON]
    entries = map(TOP_LEVEL.fullmatch, reversed(lines))
    if (entry := next(filter(None, entries), None)) and not entry["file"].endswith("zenmesh/function_agent.py"):
        return f"{reason} ({entry['file'][-MAX_REASON:]}, line {entry['line']})"
    return reason
