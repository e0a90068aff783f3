"""Reports a failed command in one sentence (what happened, why, what to do) and an exit code, without a traceback.

| exit | kind | |
|---|---|---|
| 1 | failed | the operation ran and failed |
| 2 | usage | the command line, or a setting or file of the home, is wrong |
| 3 | not_running | no node serves this home |
| 4 | not_member | this home belongs to no federation |
| 5 | no_quorum | too few members are reachable |
| 6 | rejected | the federation refused the operation |
| 7 | storage | the disk failed, or stored data is damaged |
| 8 | busy | a temporary obstacle: another process, or a network that is not up yet |

A person reads the sentence on standard error. With `--json` it is one object on standard output instead, so that a
program that asked for JSON finds exactly one object there, whatever happens:

    {"error": {"kind": "not_running", "code": 3, "message": "…", "retry_after_s": null}}
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass

from frontends.cli.asking import print_json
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
from wire.text import clean
from zenmesh.errors import StorageError, TaskFailed

DEBUG = "ZENMESH_DEBUG"  # if set, an internal error is raised with its traceback

KINDS: tuple[tuple[type[Exception], FailureKind], ...] = (  # the first row that fits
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
class Complaint:
    """A failure as it is reported to the user."""

    kind: FailureKind
    message: str
    retry_after_s: float | None = None


def complaint_of(error: Exception) -> Complaint:
    """Return the report for `error`. An unexpected error is raised again if $ZENMESH_DEBUG is set."""
    match error:
        case ConfigError(field=field, value=value, rule=rule) if field.startswith("/"):
            return Complaint(kind=FailureKind.USAGE, message=f"{field} is {value}: {rule}")
        case ZenmeshError():
            kind = next(kind for known, kind in KINDS if isinstance(error, known))
            return Complaint(kind=kind, message=str(error), retry_after_s=error.retry_after_s)
        case FileNotFoundError(filename=None) if _cwd_is_removed():
            return Complaint(kind=FailureKind.FAILED, message="this directory was removed: change into another one")
        case OSError(strerror=str(reason)):
            where = "" if error.filename is None else f"{error.filename}: "
            return Complaint(kind=FailureKind.FAILED, message=f"{where}{reason}")
    if os.environ.get(DEBUG):
        raise error
    return Complaint(
        kind=FailureKind.FAILED, message=unforeseen(error, f"set {DEBUG}=1 and run it again for a traceback")
    )


def _cwd_is_removed() -> bool:
    try:
        os.getcwd()
    except FileNotFoundError:
        return True
    return False


def is_foreseen(error: Exception) -> bool:
    """Return True if `error` is an expected kind of failure. Any other is a bug in zenmesh."""
    return isinstance(error, ZenmeshError | OSError)


def unforeseen(error: Exception, where: str) -> str:
    """Return the sentence for an internal error; `where` tells how to see more."""
    what = f"{type(error).__name__}: {error}".strip(": ")
    return f"an unexpected error ({what}); {where}, and report it"


def tell(complaint: Complaint, as_json: bool) -> int:
    """Print the failure on the right stream, and return the exit code."""
    if as_json:
        error = {
            "kind": complaint.kind.name.lower(),
            "code": int(complaint.kind),
            "message": complaint.message,
            "retry_after_s": complaint.retry_after_s,
        }
        print_json({"error": error})
    else:
        print(f"zenmesh: {clean(complaint.message)}", file=sys.stderr)
    return int(complaint.kind)
