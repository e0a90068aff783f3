"""The exceptions that an agent's function raises or receives."""

from __future__ import annotations

import sys
from typing import TypeVar

from zenmesh.agent.common.wrapped_errors import unwrap_cause

_UNSTORED = "_zenmesh_unstored"

_Error = TypeVar("_Error", bound=Exception)


class Failed(Exception):
    """Raise this to fail the task with a message and no traceback.

    `retry_after_s` is the least time to wait before the step or the task is retried. With `retry=False`, the failure
    is permanent: it ends the retries of both.

    The caller of a hosted agent can read the message of a `Failed` that your code creates, and no other error.
    """

    retry = True
    is_public = False

    def __init__(self, message: str, *, retry_after_s: float = 0, retry: bool = True) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s
        if not retry:
            self.retry = False
        # zenmesh's own errors name steps and questions. Even False is set here, so that a copy or a pickle keeps it.
        self.is_public = not sys._getframe(1).f_globals.get("__name__", "").startswith("zenmesh.")


class InvalidInput(Failed):
    """The task's input is invalid, so the task fails without a retry.

    It is raised if the input does not match a typed function's annotation. The function can also raise it.
    """

    retry = False


class UnknownOutcome(Failed):
    """An earlier attempt started a once-only action, and it is not safe to repeat or to skip it."""


class Interrupted(BaseException):
    """The task was cancelled, or the agent must exit.

    Let it propagate. It derives from `BaseException`, so `except Exception` does not catch it.
    """


class AnswerTimeout(Failed, TimeoutError):
    """Nobody answered a question from `task.ask` within its timeout."""


class MessageTimeout(Failed, TimeoutError):
    """No message arrived within the timeout of `task.receive`."""


def is_group(error: BaseException) -> bool:
    return any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__)  # or its backport


def unwrap_group(error: BaseException) -> list[BaseException]:
    """Return the individual exceptions in an exception group. For any other exception, return just that exception.

    A `Failed` that a framework has wrapped replaces its wrapper.
    """
    if not is_group(error):
        return [unwrap_cause(error, Failed)]
    return [leaf for inner in error.exceptions for leaf in unwrap_group(inner)]  # type: ignore[attr-defined]


def unstored(error: _Error) -> _Error:
    """Mark an error that is not a step's outcome, such as that of a limit. A later attempt runs the step again."""
    setattr(error, _UNSTORED, True)
    return error


def is_storable(error: BaseException) -> bool:
    return not (isinstance(error, UnknownOutcome) or _UNSTORED in vars(error))


def exit_as_failure(error: BaseException) -> BaseException:
    """Convert `SystemExit` to `Failed`, and return any other exception unchanged.

    Even status 0 is a failure, because the rest of the function was skipped and there is no result.
    """
    if not isinstance(error, SystemExit):
        return error
    argument = "" if error.code is None else repr(error.code)
    failure = Failed(f"the agent's function called sys.exit({argument}) instead of returning a result")
    failure.__cause__ = error
    return failure
