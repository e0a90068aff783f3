"""File transfer errors, and reporting of skipped paths."""

from __future__ import annotations

import errno
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from zenmesh.codes import Code, Coded, prefixed
from zenmesh.common.log_notes import LEFT_OUT
from zenmesh.common.manifest import ManifestError, shown
from zenmesh.errors import WaitTimeout, ZenmeshError

Tell = Callable[[str], None]  # called with one message that is safe to print
NAMED = 20  # maximum number of paths listed per cause; the rest are counted


class DirectoryError(ZenmeshError):
    """A directory cannot be read or written, or contains something that must not be sent."""


class UnusableChange(DirectoryError):
    """A task cannot start from an accepted change.

    Either the project's owner must merge the change first, or the owner has deleted its branch. The error message is
    safe to show to the borrower.
    """


class Conflict(DirectoryError):
    """A change conflicts with your current files, so nothing was written.

    `paths` lists the conflicting files. To write conflict markers instead, repeat the call with `conflicts=True`.
    """

    _general_code = Code.CONFLICT

    def __init__(self, causes: Mapping[bytes, str], verb: str = "applied") -> None:
        self.paths = [os.fsdecode(path) for path in causes]
        named = [f"{shown(path)} ({why})" for path, why in causes.items()]
        super().__init__(f"nothing was {verb} because of a conflict in {some(named)}")


class Report:
    """Reports problems with individual paths, naming at most `NAMED` paths for each kind of problem.

    Use it in a `with` statement. On exit, it reports how many more paths had each problem.
    """

    def __init__(self, tell: Tell) -> None:
        self._tell = tell
        self._counts: Counter[str] = Counter()

    def __call__(self, path: bytes, what: str) -> None:
        self._counts[what] += 1
        if self._counts[what] <= NAMED:
            self._tell(prefixed(f"{shown(path)} ", what))

    def __enter__(self) -> Report:
        return self

    def __exit__(self, *_error: object) -> None:
        for what, count in self._counts.items():
            if count > NAMED:
                self._tell(prefixed(f"each of {count - NAMED:,} more paths ", what))


def left_out(what: str, advice: str = "") -> Coded:
    """Return a message saying that `what` was not sent or not applied.

    The message has a fixed suffix, which lets borrowers recognize such lines in a lender's log.
    """
    return Coded(Code.LEFT_OUT, what + LEFT_OUT + advice)


def some(names: list[str]) -> str:
    """Join the first few names, followed by a count of the rest."""
    return ", ".join(names[:NAMED]) + (f" and {len(names) - NAMED:,} more" if len(names) > NAMED else "")


def names_of(paths: Iterable[bytes]) -> str:
    """Join the first few paths in sorted order, made safe to print."""
    return some(list(map(shown, sorted(paths))))


@contextmanager
def as_directory_error(place: Path | str = "the task's files") -> Iterator[None]:
    """Convert I/O and manifest errors into a DirectoryError that mentions `place`."""
    name = shown(os.fsencode(place))
    try:
        yield
    except WaitTimeout:  # also an OSError
        raise
    except ManifestError as error:
        raise DirectoryError(f"cannot copy {name}: {error}") from error
    except OSError as error:
        inner = error.filename2 or error.filename
        if isinstance(inner, bytes):
            name += f": {shown(inner)}"
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise DirectoryError(f"{name}: {'no space left on the disk' if full else error.strerror or error}") from error
