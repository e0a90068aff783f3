"""Tests a pool's program in its sandbox before it is lent. The test has no model access, so it uses no tokens."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from bootstrap.daemon.pools import trial
from bootstrap.daemon.releases.startup import READY, declared_concurrency
from bootstrap.daemon.worker_code import function_of
from bootstrap.home.config import Config, concurrency_conflict
from bootstrap.home.home import Home
from lending.agents.shared.process import UNSUPPORTED
from lending.gateway.control import key_problem
from lending.gateway.mirrors.names import mirror_problem
from lending.gateway.private.tokens import token_problem
from lending.protocol.effects.agent_io import Engine, Mode, Pool
from lending.sandbox.processes import obstacle
from wire.errors import UsageError

TRIAL_TIMEOUT_S = {Mode.ONCE: 3.0, Mode.LINES: 15.0, Mode.ACP: 90.0}
MAX_OUTPUT = 64 * 1024
MISSING = re.compile(
    r"^bwrap: .*|.*(ModuleNotFoundError|No module named|ImportError|Cannot find (module|package)|shared libraries"
    r"|cannot start in the sandbox|Fatal Python error|JAVA_HOME).*",
    re.MULTILINE,
)


@dataclass(frozen=True, slots=True)
class TrialRun:
    """The exit status and output of a test run."""

    status: int | None  # None if the program was still running at the timeout
    output: str
    errors: str

    @property
    def complaint(self) -> str:
        """Return the most informative line of standard error."""
        missing = MISSING.search(self.errors)
        return (missing[0] if missing else self.errors.strip().rpartition("\n")[2])[:300] or "no error output"


def check_declared(home: Home, config: Config, pool: Pool) -> list[str]:
    """Run the checks of `lend` that precede a deployment, for a pool of the pools file. Return any warnings.

    Raises UsageError or ConfigError if the pool is unusable.
    """
    if problem := key_problem(pool) or token_problem(pool.index_tokens) or mirror_problem(pool.indexes):
        raise UsageError(problem)
    unset = [f"the node's environment lacks {name}" for name in pool.environment if name not in os.environ]
    if pool.engine is not Engine.LOCAL:
        return unset
    if problem := obstacle(*pool.command):
        raise UsageError(problem)
    for path in pool.readable:
        if not os.path.exists(path):
            raise UsageError(f"the readable path {path} does not exist")
    return unset + try_pool(home, config, pool)


def try_pool(home: Home, config: Config, pool: Pool, on_output: Callable[[str], None] = lambda _: None) -> list[str]:
    """Test a pool's agent by starting it once, pass its output to `on_output`, and return any warnings.

    Agents that are not confined to the closed sandbox are skipped, because a test run could modify the user's files.
    Python functions are skipped too, because they are tested when their release is deployed.

    Raises UsageError or ConfigError if the agent is unusable.
    """
    if not pool.confined or function_of(pool.command)[0]:
        return []
    ran = run_in_sandbox(home, config, pool, (), TRIAL_TIMEOUT_S[pool.mode])
    on_output(ran.output)
    if pool.mode is Mode.ACP:
        answer = json.loads(ran.output.splitlines()[-1]) if ran.output else {}
        if answer.get("op") != "result":
            raise _failed(f"{answer.get('message', 'the agent did not start')} ({ran.complaint})")
    elif pool.mode is Mode.LINES and not READY.search(ran.output):
        if ran.status is None:
            return [
                f"the agent was not ready after {TRIAL_TIMEOUT_S[pool.mode]:.0f} s: check its state with `zenmesh"
                " agents`"
            ]
        raise _failed(f'it exited before writing {{"op": "ready"}} ({ran.complaint})')
    elif pool.concurrency > 1 and not declared_concurrency(ran.output):
        raise UsageError(UNSUPPORTED)
    elif pool.mode is Mode.LINES and not pool.sets_concurrency and (declared := declared_concurrency(ran.output)) > 1:
        if not concurrency_conflict(replace(pool, concurrency=declared)):
            return [
                f"this program supports {declared} concurrent tasks, but the pool runs one at a time in each process."
                f" To change that, run `zenmesh lend {pool.type} --concurrency {declared}`"
            ]
    elif pool.mode is Mode.ONCE and READY.search(ran.output):
        raise UsageError("this program uses the JSON lines protocol: add --mode lines")
    elif pool.mode is Mode.ONCE and ran.status:
        if not pool.runs_code and (ran.status in (126, 127) or MISSING.search(ran.errors)):
            raise _failed(ran.complaint)
        return [f"a test run with no input, files or model exited with status {ran.status}: {ran.complaint}"]
    return []


def _failed(why: str) -> UsageError:
    return UsageError(f"the program does not work in its sandbox: {why}. If it needs more files, add --read PATH")


def run_in_sandbox(home: Home, config: Config, pool: Pool, instead: tuple[str, ...], patience_s: float) -> TrialRun:
    """Run the pool's agent in its sandbox for at most `patience_s` seconds.

    If `instead` is not empty, that command is run in place of the agent.
    """
    orders = b'{"op": "check"}\n' if pool.mode is Mode.ACP and not instead else b""
    status = None
    with trial(home, config, pool.type, instead) as (command, environment):
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            with suppress(subprocess.TimeoutExpired):
                status = subprocess.run(
                    command,
                    env=environment,
                    input=orders,
                    stdout=output,
                    stderr=errors,
                    timeout=patience_s,
                ).returncode
            output.seek(0)
            errors.seek(0)
            return TrialRun(status, *(file.read(MAX_OUTPUT).decode(errors="replace") for file in (output, errors)))
