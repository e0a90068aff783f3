"""The orders and notices by which a node checks the results of its own tasks.

A check is an ordinary task for the built-in pool `CHECKER`. Each order is answered by one notice.
"""

from __future__ import annotations

import msgspec

from zenmesh.common.checker import CHECKER as CHECKER


class StartChecker(msgspec.Struct, frozen=True, kw_only=True):
    """Start the built-in pool. Ends with `CheckerStarted`."""


class CheckerStarted(msgspec.Struct, frozen=True, kw_only=True):
    """The built-in pool has started, or `problem` explains why this machine has no closed sandbox."""

    problem: str = ""


class Size(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """The size of a result's changes."""

    files: int = 0
    added: int = 0  # lines
    removed: int = 0
    added_to_tests: int = 0  # a part of `added`
    test_files: int = 0  # tests and their settings: a part of `files`
    deleted_tests: int = 0  # a part of `test_files`
    tests: tuple[str, ...] = ()  # the first few of their paths
    unreadable_files: int = 0  # a part of `files`: a reader cannot judge them by their diff
    unreadable: tuple[str, ...] = ()  # a description of each of the first few


class MeasureResult(msgspec.Struct, frozen=True, kw_only=True):
    """Compare a result with the changes `start` of the files `sent`. Ends with `ResultMeasured`."""

    task: str  # the task that compares the results
    attempt: str
    sent: bytes
    start: bytes | None
    result: bytes | None
    check: str


class ResultMeasured(msgspec.Struct, frozen=True, kw_only=True):
    """The size of a result and the changes to check, or an error. A second root omits any changes to tests."""

    task: str
    attempt: str
    size: Size = Size()
    changes: tuple[bytes, ...] = ()
    error: str = ""
