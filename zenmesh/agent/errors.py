"""The exceptions that an agent's function raises or receives."""

from __future__ import annotations


class Failed(Exception):
    """Raise this to fail the task with a message and no traceback.

    `retry_after_s` asks the borrower to wait that many seconds before a retry.
    """

    def __init__(self, message: str, *, retry_after_s: float = 0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class InvalidInput(Failed):
    """The task's input is invalid, so the task fails without a retry.

    It is raised if the input does not match a typed function's annotation. The function can also raise it.
    """


class UnknownOutcome(Failed):
    """An earlier attempt started a once-only action, and it is not safe to repeat or to skip it."""


class Interrupted(BaseException):
    """The task was cancelled, or the agent must exit.

    Let it propagate. It derives from `BaseException`, so `except Exception` does not catch it.
    """


class AnswerTimeout(Failed, TimeoutError):
    """Nobody answered a question from `task.ask` within its timeout."""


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
