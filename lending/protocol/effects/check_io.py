"""The messages exchanged with the runtime to check the results of this node's own tasks.

A check is an ordinary task for the built-in pool `CHECKER`. The runtime answers each order in this module with
exactly one notice.
"""

from __future__ import annotations

import msgspec


class StartChecker(msgspec.Struct, frozen=True, kw_only=True):
    """An order to start the built-in pool. It is answered by `CheckerStarted`."""


class CheckerStarted(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `StartChecker`.

    If the pool could not start, `problem` explains why no closed sandbox is available.
    """

    problem: str = ""


class Size(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """The size of a result's changes."""

    files: int = 0
    added: int = 0  # lines
    removed: int = 0
    added_to_tests: int = 0  # included in `added`
    test_files: int = 0  # tests and test configuration; included in `files`
    deleted_tests: int = 0  # included in `test_files`
    tests: tuple[str, ...] = ()  # the paths of the first few test files
    unreadable_files: int = 0  # files that cannot be reviewed from their diff; included in `files`
    unreadable: tuple[str, ...] = ()  # descriptions of the first few unreadable files


class MeasureResult(msgspec.Struct, frozen=True, kw_only=True):
    """An order to measure how a result differs from its starting point. It is answered by `ResultMeasured`.

    The starting point is the files `sent` with the changes `start` applied.
    """

    task: str  # the task that compares the results
    attempt: str
    sent: bytes
    start: bytes | None
    result: bytes | None
    check: str


class ResultMeasured(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `MeasureResult`: the size of the result and the changes to check, or an error.

    `changes` holds up to two root hashes. The first has all of the changes. The second, if present, omits the changes
    to test files.
    """

    task: str
    attempt: str
    size: Size = Size()
    changes: tuple[bytes, ...] = ()
    error: str = ""
