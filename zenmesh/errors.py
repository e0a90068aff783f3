"""The errors that programs catch. Each class matches one exit code of the command line."""

from __future__ import annotations

from zenmesh.codes import Code, Coded, code_in


class ZenmeshError(Exception):
    """Base of every error that zenmesh raises on purpose. `retry_after_s` says when another try may work."""

    retry_after_s: float | None = None
    faults: dict[str, str] | None = None  # why each named part of the request was refused, such as a plan's steps
    _general_code = Code.FAILED

    @property
    def error_code(self) -> str:
        """The code for programs: that of its message, or else the general one of its class."""
        return code_in(self.args[0] if self.args else "") or self._general_code.value

    @property
    def coded_message(self) -> Coded:
        """Its message with its code, to pass both on."""
        return Coded(self.error_code, str(self))


class OperationFailed(ZenmeshError):
    """The node attempted the operation, and it failed."""


class UsageError(ZenmeshError):
    """The request is wrong. Sending it again changes nothing."""

    _general_code = Code.USAGE


class NotMember(UsageError):
    """This node belongs to no federation (yet)."""

    _general_code = Code.NOT_MEMBER


class Rejected(UsageError):
    """The federation refused the request."""

    _general_code = Code.REJECTED


class Unavailable(ZenmeshError):
    """The operation is not possible now. Trying again after `retry_after_s` may work."""

    def __init__(self, message: str, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class NotRunning(Unavailable):
    """The node cannot be reached."""

    _general_code = Code.NOT_RUNNING


class NoQuorum(Unavailable):
    """Too few members are reachable to do this safely."""

    _general_code = Code.NO_QUORUM


class Busy(Unavailable):
    """Something temporary is in the way, such as another process or too many calls."""

    _general_code = Code.BUSY


class StorageError(ZenmeshError):
    """The node's disk is full or has failed."""

    _general_code = Code.STORAGE


class TaskFailed(ZenmeshError):
    """A task ended without a result. The node still has its output, log and files, under `task_id`."""

    def __init__(self, message: str, task_id: str = "", exit_status: int | None = None) -> None:
        super().__init__(message)
        self.task_id = task_id
        self.exit_status = exit_status


class TaskCancelled(TaskFailed):
    """Somebody cancelled the task."""

    _general_code = Code.CANCELLED


class WaitTimeout(ZenmeshError, TimeoutError):
    """The caller's timeout passed. The task, move or proposal goes on."""

    _general_code = Code.WAIT_TIMEOUT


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
    """Return the exit code of the nearest class in `BY_CODE`."""
    codes = {kind: code for code, kind in BY_CODE.items()} | {TaskFailed: 6}
    return next((codes[kind] for kind in type(error).__mro__ if kind in codes), 1)
