"""Tests a pool's model with one short turn, for `lend --try` and `doctor --models`. No running node is required.

A coding agent runs the turn itself, in its sandbox, so the model server receives the same requests as for a
borrower's task. For any other program, the input format is unknown, so the pool is tested by sending the smallest
valid API request. `lent update` tests a new agent version in the same way, with a scripted model in place of the
server.
"""

from __future__ import annotations

import json
import logging
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
import trio

from bootstrap.daemon.pools import pools_of, sandbox_of
from bootstrap.home.config import Config
from bootstrap.home.home import Home
from bootstrap.system.service_variables import FILE, variables_differing_in_service
from lending.agents.context import LOGGER
from lending.agents.pool import Agents
from lending.common.threads import joining_threads
from lending.gateway.apis import APIS, smallest_request
from lending.gateway.control import key_problem
from lending.gateway.failures import LARGER_CONTEXT, is_too_long
from lending.gateway.scripted.answers import Raw, Request, Say, encoded, shell_call, token_count
from lending.gateway.scripted.server import serving
from lending.protocol.costs.spending import NO_USAGE, Usage, dollars
from lending.protocol.effects.agent_io import AgentGone, AgentReady, Engine, Mode, Pool, RunEnded, RunTask, RunUsage
from lending.sandbox.sandbox import Sandbox
from lending.storage.chunks import ChunkStore
from zenmesh import files
from zenmesh.coding.presets import PRESETS

PROMPT = "This is a test of the connection. Use no tools. Answer with the word OK."
TURN_S = 300  # a model on a CPU needs minutes to read an agent's instructions
START_S = 60
MAX_TOKENS = 100_000
COMMAND, OUTPUT, ANSWER = "echo trial-$((6 * 7))", "trial-42", "The command has run."  # used in the scripted turn

_PATHS = {
    "anthropic": "/v1/messages",
    "openai": "/v1/chat/completions",
    "gemini": "/v1beta/models/{}:generateContent",
}
_ASK = """
import os, sys, urllib.error, urllib.request
headers = {"anthropic-version": "2023-06-01", "authorization": "Bearer " + os.environ[sys.argv[3]]}
request = urllib.request.Request(os.environ["ZENMESH_MODEL_URL"] + sys.argv[1], sys.argv[2].encode(), headers)
try:
    urllib.request.urlopen(request).read()
except urllib.error.HTTPError as error:
    sys.exit(" ".join(error.read(400).decode(errors="replace").split()))
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tried:
    """The result of a model test. `problem` describes the failure, and is empty if the model responded."""

    problem: str = ""
    remedy: str = ""
    usage: Usage = NO_USAGE
    answer: str = ""
    # Environment variables whose values differ in the service, so its tasks may still fail.
    other_variables: tuple[str, ...] = ()

    @property
    def cost(self) -> str:
        used = self.usage
        if not used.total:
            return "nothing"
        tokens = f"{used.input_tokens:,} input and {used.output_tokens:,} output tokens"
        return (
            f"{tokens}, about {dollars(used.micro_usd)}" if used.priced_tokens else f"{tokens}, at an unknown price"
        )

    @property
    def caveat(self) -> str:
        names = ", ".join(self.other_variables)
        return f". It used {names} from this shell; the service has different values in {FILE}" if names else ""

    def __str__(self) -> str:
        if not self.problem:
            return f"the model responded; the test cost {self.cost}{self.caveat}"
        remedy = f". To fix this: {self.remedy}" if self.remedy else ""
        return f"the test failed (it cost {self.cost}): {self.problem}{remedy}"


def model_for_hard_work(pool: Pool) -> str:
    """Return the model that the pool's agent uses for hard tasks, or "" if it uses the same model for all tasks."""
    return PRESETS[pool.preset].trial_model if pool.preset and not pool.models else ""


def try_model(home: Home, config: Config, type_: str, *, as_hard_work: bool = True) -> Tried:
    """Send one short prompt to the model of pool `type_`, and return the outcome. Raises ConfigError."""
    sandbox = sandbox_of(home, config)
    pool = next(pool for pool in pools_of(home, config, sandbox) if pool.type == type_)
    if problem := key_problem(pool):
        return Tried(problem=problem)
    pool = replace(pool, count=1, concurrency=1, engine=Engine.LOCAL, knows="")
    if pool.mode is not Mode.ACP:
        if not pool.models:
            return Tried(problem="the pool does not specify a model to test", remedy="specify one with --model")
        pool = replace(pool, mode=Mode.ONCE, command=_one_request(pool), runs_code=False)
    tried = _try(pool, sandbox, model_for_hard_work(pool) if as_hard_work else "")
    return replace(tried, other_variables=tuple(variables_differing_in_service(home.path, pool.key_env)))


def try_agent(home: Home, config: Config, type_: str) -> str:
    """Check that a coding agent executes a command requested by a scripted model. Return the error, or "".

    The agent runs without an API key or network access.
    """
    sandbox = sandbox_of(home, config)
    pool = next(pool for pool in pools_of(home, config, sandbox) if pool.type == type_)
    pool = replace(pool, key_file="", key_env="", model_headers=(), allow_hosts=(), indexes=(), index_tokens=())
    with serving(_scripted) as (host, port):
        tried = _try(replace(pool, count=1, knows="", model_url=f"http://{host}:{port}"), sandbox)
    return tried.problem or (
        "" if ANSWER in tried.answer else "the agent did not run the command that the test model requested"
    )


def _scripted(request: Request) -> Raw:
    if any(OUTPUT in result for result in request.results):
        return token_count(request) or encoded(request, Say(ANSWER))
    call = shell_call(request, COMMAND) if request.is_work and not request.results else None
    return token_count(request) or encoded(request, call or Say("OK"))


def _try(pool: Pool, sandbox: Sandbox, model: str = "") -> Tried:
    scratch = Path(tempfile.mkdtemp(prefix="zenmesh-trial-"))
    level = LOGGER.level
    LOGGER.setLevel(logging.CRITICAL)  # the result reports the error
    try:
        return trio.run(_take_turn, pool, sandbox, scratch, model)
    finally:
        LOGGER.setLevel(level)
        files.remove(scratch)


def _one_request(pool: Pool) -> tuple[str, ...]:
    path = _PATHS[pool.model_api].format(pool.models[0])
    body = json.dumps(smallest_request(path, pool.models[0]))
    return (sys.executable, "-I", "-S", "-c", _ASK, path, body, APIS[pool.model_api].key_variable)


async def _take_turn(pool: Pool, sandbox: Sandbox, scratch: Path, model: str) -> Tried:
    send, reports = trio.open_memory_channel[msgspec.Struct](float("inf"))
    agents = Agents([pool], scratch / "agents", send.send_nowait, ChunkStore(scratch / "chunks"), sandbox)
    order = RunTask(
        agent=pool.agents()[0],
        run="trial",
        task="trial",
        key="trial",
        input=json.dumps(PROMPT).encode(),
        duration_s=TURN_S,
        max_tokens=MAX_TOKENS,
        model=model,
    )
    tried, usage, begun = Tried(problem="the agent did not start"), NO_USAGE, False
    async with joining_threads(), trio.open_nursery() as nursery:
        nursery.start_soon(agents.run)
        nursery.cancel_scope.deadline = trio.current_time() + START_S + TURN_S
        async for report in reports:
            match report:
                case AgentReady() if not begun:
                    begun = True
                    agents.workers[RunTask](order)
                case RunUsage():
                    usage = report.usage
                case AgentGone() if not begun:
                    tried = Tried(problem=f"the agent failed to start: {report.reason}")
                    break
                case RunEnded():
                    tried = _result(report, agents, pool)
                    break
        nursery.cancel_scope.cancel()
    return replace(tried, usage=usage)


def _result(ended: RunEnded, agents: Agents, pool: Pool) -> Tried:
    if not ended.error:
        return Tried(answer=(ended.value or b"").decode(errors="replace"))
    if failure := agents.upstream_errors().get(pool.type):
        return Tried(problem=failure.summary, remedy=failure.remedy)
    if is_too_long({"message": ended.error}):
        return Tried(problem=ended.error, remedy=LARGER_CONTEXT)
    return Tried(problem=ended.error)
