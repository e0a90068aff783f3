"""A simulated coding agent that asks another project a question, and the control API that the agent calls.

The agent is stateless, like a model whose history was lost. After every restart or retry, the agent repeats the
question.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from chaos.workloads.inputs import decode_input
from lending.protocol.effects.agent_io import AnswerCall, RunCall, RunTask
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Outcome
from wire.time import SECOND
from zenmesh.codes import plain

QUESTION = "<question "  # each question begins with this, and is unique
PATIENCE = 20 * SECOND  # after this timeout, the agent continues without an answer
_ASKS = b'"project":'  # in the input of a turn whose agent asks
_WAIT_S = 2  # short, so that it often has to wait again


class _Project(msgspec.Struct):
    name: str


class _Result(msgspec.Struct):
    projects: tuple[_Project, ...] = ()
    state: str = ""


@dataclass(slots=True)
class Caller:
    """Lists the projects, sends a question to the first project, and waits for an answer or an error."""

    order: RunTask
    tell: Callable[[msgspec.Struct], None]
    call: int = 0  # the number of the last call
    is_done: bool = False
    _project: str = ""

    @staticmethod
    def of(order: RunTask, tell: Callable[[msgspec.Struct], None]) -> Caller | None:
        """Return a `Caller` if the run's input tells the agent to ask another project a question.

        Otherwise return None.
        """
        return Caller(order, tell) if _ASKS in order.input else None

    def begin(self) -> None:
        self.is_done = False
        self._send("project/askable")

    def take(self, answer: AnswerCall) -> None:
        if answer.call != self.call or self.is_done:
            return
        result = decode_input(answer.result, _Result) or _Result()  # a failure has no result
        self._project = result.projects[0].name if result.projects else self._project
        if result.projects or result.state == "waiting":
            self._send("project/ask", project=self._project, text=f"{QUESTION}{self.order.task}>", wait_s=_WAIT_S)
        else:
            self.is_done = True

    def _send(self, operation: str, **fields: object) -> None:
        self.call += 1
        self.tell(
            RunCall(
                run=self.order.run,
                call=self.call,
                operation=operation,
                body=msgspec.json.encode(fields, enc_hook=plain),
            )
        )


def parsed(call: ExecuteCall) -> ForTask | Failure:
    """Parse a task's API call into an operation, as the control API would. Return a Failure if it is invalid."""
    try:
        return ForTask(
            run=call.run, operation=msgspec.json.decode(call.body, type=SERVICE_OPERATIONS[call.operation])
        )
    except (KeyError, msgspec.DecodeError, UnicodeDecodeError):
        return Failure(kind=FailureKind.USAGE, message="no such request")


def executed(call: ExecuteCall, outcome: Outcome) -> CallExecuted:
    if isinstance(outcome, Failure):
        return CallExecuted(call=call, failure=outcome)
    return CallExecuted(call=call, result=msgspec.json.encode(dict(outcome.result), enc_hook=plain))
