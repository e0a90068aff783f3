"""Converts an exception to a one-line message and a failure kind."""

from __future__ import annotations

import os
from dataclasses import dataclass

from wire.errors import (
    Busy,
    ConfigError,
    FailureKind,
    NoQuorum,
    NotMember,
    NotRunning,
    Rejected,
    StoreError,
    UsageError,
    ZenmeshError,
)
from zenmesh.codes import Coded
from zenmesh.errors import StorageError, TaskFailed

DEBUG = "ZENMESH_DEBUG"  # if set, an internal error is raised with its traceback
KINDS: tuple[tuple[type[Exception], FailureKind], ...] = (  # the first matching row applies
    (NotMember, FailureKind.NOT_MEMBER),
    (Rejected, FailureKind.REJECTED),
    (UsageError, FailureKind.USAGE),
    (ConfigError, FailureKind.USAGE),
    (NotRunning, FailureKind.NOT_RUNNING),
    (NoQuorum, FailureKind.NO_QUORUM),
    (StoreError, FailureKind.STORAGE),
    (StorageError, FailureKind.STORAGE),
    (TaskFailed, FailureKind.REJECTED),
    (Busy, FailureKind.BUSY),
    (ZenmeshError, FailureKind.FAILED),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureReport:
    """A failure as it is reported to the user."""

    kind: FailureKind
    message: str
    retry_after_s: float | None = None


def failure_report(error: Exception) -> FailureReport:
    """Return the failure report for `error`. If $ZENMESH_DEBUG is set, an unexpected error is re-raised."""
    match error:
        case ConfigError(field=field, value=value, rule=rule) if field.startswith("/"):
            return FailureReport(
                kind=FailureKind.USAGE, message=Coded(error.error_code, f"{field} is {value}: {rule}")
            )
        case ZenmeshError():
            kind = next(kind for known, kind in KINDS if isinstance(error, known))
            return FailureReport(kind=kind, message=error.coded_message, retry_after_s=error.retry_after_s)
        case FileNotFoundError(filename=None) if _cwd_is_removed():
            return FailureReport(
                kind=FailureKind.FAILED, message="the current directory no longer exists: change to another directory"
            )
        case OSError(strerror=str(reason)):
            where = "" if error.filename is None else f"{error.filename}: "
            return FailureReport(kind=FailureKind.FAILED, message=f"{where}{reason}")
    if os.environ.get(DEBUG):
        raise error
    return FailureReport(
        kind=FailureKind.FAILED, message=internal_error_message(error, f"rerun with {DEBUG}=1 to get a traceback")
    )


def _cwd_is_removed() -> bool:
    try:
        os.getcwd()
    except FileNotFoundError:
        return True
    return False


def is_expected_error(error: Exception) -> bool:
    """Return True if `error` is an expected kind of failure. Any other exception indicates a bug in zenmesh."""
    return isinstance(error, ZenmeshError | OSError)


def internal_error_message(error: Exception, where: str) -> str:
    """Return the error message for a bug in zenmesh.

    `where` is a phrase that tells the user how to get the traceback.
    """
    what = f"{type(error).__name__}: {error}".strip(": ")
    return f"unexpected error ({what}); {where}, and report this as a bug"
