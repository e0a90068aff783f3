"""The exceptions that zenmesh raises. Each class corresponds to a CLI exit code."""

from __future__ import annotations

from zenmesh.codes import Code, Coded, code_in


class ZenmeshError(Exception):
    """The base class of all zenmesh errors.

    `retry_after_s` is the number of seconds after which a retry may succeed, or None. If individual parts of a
    request were rejected, such as a plan's steps, `faults` maps their names to the reasons.
    """

    retry_after_s: float | None = None
    faults: dict[str, str] | None = None  # the reason for each rejected part of the request, such as a plan step
    _general_code = Code.FAILED

    @property
    def error_code(self) -> str:
        """The machine-readable error code (see `zenmesh.codes.Code`). Defaults to the general code for the class."""
        return code_in(self.args[0] if self.args else "") or self._general_code.value

    @property
    def coded_message(self) -> Coded:
        """The error message as a `Coded` string, which includes the error code."""
        return Coded(self.error_code, str(self))


class OperationFailed(ZenmeshError):
    """The node attempted the operation, and it failed."""


class UsageError(ZenmeshError):
    """The request is invalid. Retrying it unchanged will not help."""

    _general_code = Code.USAGE


class NotMember(UsageError):
    """This node has not joined a federation yet."""

    _general_code = Code.NOT_MEMBER


class Rejected(UsageError):
    """The federation refused the request."""

    _general_code = Code.REJECTED


class Unavailable(ZenmeshError):
    """The operation is temporarily unavailable. A retry after `retry_after_s` seconds may succeed."""

    def __init__(self, message: str, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class NotRunning(Unavailable):
    """The node is not running or cannot be reached."""

    _general_code = Code.NOT_RUNNING


class NoQuorum(Unavailable):
    """Too few members are reachable to perform the operation safely."""

    _general_code = Code.NO_QUORUM


class Busy(Unavailable):
    """The operation is temporarily blocked, for example by another process or by too many requests."""

    _general_code = Code.BUSY


class StorageError(ZenmeshError):
    """The node's disk is full or has failed."""

    _general_code = Code.STORAGE


class TaskFailed(ZenmeshError):
    """A task finished without a result.

    Its output, log and files are still available through `Client.task(error.task_id)`. `exit_status` is the program's
    exit status, or None if there is none. `error_type` is the class name of the exception that a Python worker
    raised, or None if the task failed for another reason.
    """

    def __init__(
        self, message: str, task_id: str = "", exit_status: int | None = None, error_type: str | None = None
    ) -> None:
        super().__init__(message)
        self.task_id = task_id
        self.exit_status = exit_status
        self.error_type = error_type


class TaskCancelled(TaskFailed):
    """The task was cancelled before it produced a result."""

    _general_code = Code.CANCELLED


class WaitTimeout(ZenmeshError, TimeoutError):
    """The caller's timeout expired. The task, migration or proposal itself is not cancelled."""

    _general_code = Code.WAIT_TIMEOUT


class MessagesMissed(ZenmeshError):
    """A subscription has skipped messages that are no longer available. Iterate again to continue after the gap.

    `swarm` is the swarm that published them. `missed` is the number of skipped messages across all topics, or None if
    it is unknown. Pass `cursor` to `subscribe` to resume after the gap.
    """

    _general_code = Code.MESSAGES_MISSED

    def __init__(self, swarm: str, missed: int | None, cursor: str) -> None:
        super().__init__(swarm, missed, cursor)
        self.swarm, self.missed, self.cursor = swarm, missed, cursor

    def __str__(self) -> str:
        count = "an unknown number of messages" if self.missed is None else f"{self.missed} message(s)"
        return f"missed {count} from {self.swarm}, which this node no longer has"


BY_CODE: dict[int, type[ZenmeshError]] = {
    1: OperationFailed,
    2: UsageError,
    3: NotRunning,
    4: NotMember,
    5: NoQuorum,
    6: Rejected,
    7: StorageError,
    8: Busy,
}


def code_of(error: ZenmeshError) -> int:
    """Return the CLI exit code for an error, using its closest base class that is listed in `BY_CODE`."""
    codes = {kind: code for code, kind in BY_CODE.items()} | {TaskFailed: 6}
    return next((codes[kind] for kind in type(error).__mro__ if kind in codes), 1)
