"""A task's socket. It uses the control socket's protocol, and forwards each call to the borrower's node.

The lender's node neither authorizes nor executes these calls, so an agent never acts with the lender's permissions.
"""

from __future__ import annotations

import itertools
import math
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
import trio

from lending.protocol.effects.agent_io import AnswerCall, RunCall
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from zenmesh.codes import Coded

ANSWER_S = math.inf  # the borrower may be offline, so only the task's time limit ends a call

Call = Callable[[str, bytes], Awaitable[Outcome]]


@dataclass(frozen=True, slots=True)
class CallServer:
    """The HTTP server of the control API, which the daemon provides to the runtime."""

    listen: Callable[[Path], socket.socket]
    serve: Callable[[trio.SocketListener, Call], Awaitable[None]]


class TaskSocket:
    """The Unix socket through which a run's agent makes API calls to the borrower's node.

    The socket can be closed and reopened, which is needed if an attempt to move the run to another node fails.
    """

    def __init__(self, run: str, server: CallServer, report: Callable[[RunCall], None]) -> None:
        self._run = run
        self._path = Path()
        self._server = server
        self._report = report
        self._listener: trio.SocketListener | None = None
        self._numbers = itertools.count(1)
        self._waiting: dict[int, trio.MemorySendChannel[AnswerCall]] = {}

    def open(self, path: Path) -> None:
        """Listen at `path`. Raises OSError and ZenmeshError."""
        self._path = path
        self._listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._server.listen(self._path)))

    async def serve(self) -> None:
        """Serve API calls until cancelled.

        All connections are then closed, so that none remains open during the next borrower's task.
        """
        assert self._listener is not None, "the socket must be open before calls are served"
        await self._server.serve(self._listener, self._call)

    def close(self) -> None:
        """Stop listening. This is idempotent."""
        if self._listener is not None:
            self._listener.socket.close()
            self._listener = None
            with suppress(OSError):
                self._path.unlink()

    def answer(self, answer: AnswerCall) -> None:
        """Pass the borrower's answer to the waiting call."""
        if waiting := self._waiting.pop(answer.call, None):
            waiting.send_nowait(answer)

    async def _call(self, operation: str, body: bytes) -> Outcome:
        number = next(self._numbers)
        self._waiting[number], answers = trio.open_memory_channel[AnswerCall](1)
        self._report(RunCall(run=self._run, call=number, operation=operation, body=body or b"{}"))
        try:
            with trio.fail_after(ANSWER_S):
                return _outcome(await answers.receive())
        except trio.TooSlowError:
            return Failure(kind=FailureKind.BUSY, message=f"the borrower did not answer within {ANSWER_S:.0f} s")
        finally:
            self._waiting.pop(number, None)


def _outcome(answer: AnswerCall) -> Outcome:
    if answer.failure:
        kind = FailureKind.__members__.get(answer.failure.upper(), FailureKind.FAILED)
        return Failure(kind=kind, message=Coded(answer.error_code, answer.message))
    try:
        return Success(result=msgspec.json.decode(answer.result, type=dict[str, msgspec.Raw]))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return Failure(kind=FailureKind.FAILED, message="the borrower's answer is not a JSON object")
