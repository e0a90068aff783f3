"""Runs the voting hook, an operator's program that decides how this queen votes.

The hook is consulted only for proposals that the voting policy does not cover.

The program reads one proposal as a JSON object on stdin, writes one object to stdout, and exits with status 0:

    {"choice": "approve", "reason": "within the budget"}        or reject, abstain; "ask" leaves it to `zenmesh vote`

The answer is submitted to the node as an ordinary `Vote`. If no quorum is reachable, the vote is retried until the
proposal's deadline. The node never waits for the hook.

The queue length, the number of concurrent processes, their running time and their output size are all limited, and
exceeding a limit counts as a hook failure. If the hook fails, the operator must vote on that proposal manually.
Failures are counted, and logged without the program's input, output or arguments. The hook runs at most once per
proposal in the life of the node's process. If a proposal is decided while its hook is running, the hook is killed,
which does not count as a failure.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import msgspec
import trio

from consensus.governance.proposals import MAX_REASONING
from mesh.protocol.commands import Failure, Operation, Outcome, Vote
from mesh.runtime import clock

LOGGER = logging.getLogger("zenmesh.hook")
LEFT = "ask"

Proposal = Mapping[str, object]
Execute = Callable[[Operation], Awaitable[Outcome]]


@dataclass(frozen=True, slots=True, kw_only=True)
class HookConfig:
    """The voting hook's command line and limits."""

    program: Sequence[str]
    directory: Path  # working directory
    timeout_s: float = 30.0
    at_once: int = 4  # maximum concurrent processes
    waiting: int = 1024  # maximum queued proposals
    output_bytes: int = 16 * 1024


class HookFailed(Exception):
    """The voting hook produced no valid vote. The message says why, without quoting the hook's input or output."""


class _Answer(msgspec.Struct):
    choice: Literal["approve", "reject", "abstain", "ask"]
    reason: str = ""


class Hook:
    """Runs the voting hook on each proposal, and casts the vote that it returns.

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hook.run)
        hook.ask(proposal)                  # never blocks or raises
        hook.conclude(proposal_id)          # never blocks or raises; kills the hook of a decided proposal
    """

    def __init__(self, config: HookConfig, execute: Execute) -> None:
        self._config = config
        self._execute = execute
        self._send, self._receive = trio.open_memory_channel[Proposal](config.waiting)
        self._asked: dict[str, trio.CancelScope] = {}  # by proposal ID: cancels the hook's run
        self.stats: Counter[str] = Counter()
        self.last_failure = ""

    def ask(self, proposal: Proposal) -> None:
        try:
            self._send.send_nowait(proposal)
        except trio.WouldBlock:
            self._failed(proposal, f"its queue is full ({self._config.waiting} proposals)")
        else:
            self._asked[str(proposal["proposal"])] = trio.CancelScope()

    def conclude(self, proposal: str) -> None:
        """Cancel the hook for a proposal that has been decided.

        A running hook is killed, and a queued hook never starts.

        `proposal` is a hex ID.
        """
        if proposal in self._asked:
            self._asked[proposal].cancel()

    async def run(self) -> None:
        """Run the program on each queued proposal, until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(self._config.at_once):
                nursery.start_soon(self._work)

    async def _work(self) -> None:
        async for proposal in self._receive.clone():
            self.stats["questions"] += 1
            name, result, why = str(proposal["proposal"]), "", ""
            with self._asked[name] as work:
                try:
                    result = await self._ask_and_vote(proposal)
                except HookFailed as error:
                    why = str(error)
            del self._asked[name]
            if work.cancel_called:  # the proposal was decided, perhaps just after the program exited
                self.stats["overtaken"] += 1
            elif why:
                self._failed(proposal, why)
            else:
                self.stats[result] += 1

    async def _ask_and_vote(self, proposal: Proposal) -> str:
        """Run the hook and cast its vote. Raises HookFailed.

        While the node is temporarily unable to vote, the vote is retried until the proposal's deadline.
        """
        answer = _read(await consult(self._config, msgspec.json.encode(proposal)))
        if answer.choice == LEFT:
            return "left"
        vote = Vote(proposal=str(proposal["proposal"]), choice=answer.choice, reason=answer.reason)
        while isinstance(outcome := await self._execute(vote), Failure):
            if outcome.retry_after_s is None or clock.wall_ms() >= _deadline_ms(proposal):
                raise HookFailed(f"the node rejected its vote: {outcome.message}")
            await trio.sleep(outcome.retry_after_s)
        return "votes"

    def _failed(self, proposal: Proposal, why: str) -> None:
        self.stats["failures"] += 1
        self.last_failure = why
        LOGGER.warning(
            "proposal %s needs a manual `zenmesh vote` because voting.hook failed: %s", proposal["proposal"], why
        )


async def consult(config: HookConfig, question: bytes) -> bytes:
    """Run the hook on `question`, and return its output. Leftover processes are killed. Raises HookFailed."""
    try:
        process = await trio.lowlevel.open_process(
            list(config.program),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd=config.directory,
            start_new_session=True,
        )
    except OSError as error:
        raise HookFailed(f"it could not be started: {error.strerror}") from None
    try:
        with trio.move_on_after(config.timeout_s) as patience:
            said = await _converse(process, question, config.output_bytes)
            if len(said) <= config.output_bytes:
                await process.wait()
        if patience.cancelled_caught:
            raise HookFailed(f"timed out after {config.timeout_s:g} s")
    finally:
        await _end(process)
    if len(said) > config.output_bytes:
        raise HookFailed(f"its output exceeds the limit of {config.output_bytes} bytes")
    if process.returncode != 0:
        raise HookFailed(f"it exited with status {process.returncode}")
    return said


async def _converse(process: trio.Process, question: bytes, most: int) -> bytes:
    """Write `question` to the hook, and read its output until EOF or until it exceeds `most` bytes."""
    assert process.stdin is not None, "stdin must be a pipe"
    assert process.stdout is not None, "stdout must be a pipe"
    said = bytearray()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_say, process.stdin, question)
        async for part in process.stdout:
            said += part
            if len(said) > most:
                nursery.cancel_scope.cancel()
    return bytes(said)


async def _say(stream: trio.abc.SendStream, question: bytes) -> None:
    with suppress(trio.BrokenResourceError):  # it need not read all its input
        await stream.send_all(question)
    await stream.aclose()


async def _end(process: trio.Process) -> None:
    """Kill the hook's process group, to stop any child processes even if the hook itself has already exited."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    with trio.CancelScope(shield=True):
        await process.wait()
        for stream in (process.stdin, process.stdout):
            if stream is not None:
                await stream.aclose()


def _read(said: bytes) -> _Answer:
    """Parse the program's output. Raises HookFailed."""
    try:
        answer = msgspec.json.decode(said, type=_Answer)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise HookFailed(
            'invalid output: expected {"choice": approve, reject, abstain or ask, "reason": TEXT}'
        ) from None
    if len(answer.reason.encode()) > MAX_REASONING:
        raise HookFailed(f"its reason exceeds the limit of {MAX_REASONING} bytes")
    return answer


def _deadline_ms(proposal: Proposal) -> float:
    deadline = proposal["deadline_ms"]
    return deadline if isinstance(deadline, int) else math.inf
