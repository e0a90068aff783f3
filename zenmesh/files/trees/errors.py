"""The errors of file transfers, and the reports of paths that were left out."""

from __future__ import annotations

import errno
import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from zenmesh.codes import Code, Coded, prefixed
from zenmesh.common.manifest import ManifestError, shown
from zenmesh.common.old_sentences import frozen
from zenmesh.errors import ZenmeshError

Tell = Callable[[str], None]  # gets one sentence, which is safe to print
NAMED = 20  # paths that are named for one cause; the others are counted


class DirectoryError(ZenmeshError):
    """A directory cannot be read, cannot be written, or holds what must not travel. The message is for people."""


class Unusable(DirectoryError):
    """No task can start from an accepted change until the owner acts. The borrower may read the message."""


class Conflict(DirectoryError):
    """A change does not fit the files as they are now. Nothing was written."""

    _general_code = Code.CONFLICT

    def __init__(self, causes: Mapping[bytes, str], verb: str = "applied") -> None:
        self.paths = [os.fsdecode(path) for path in causes]
        named = [f"{shown(path)} ({why})" for path, why in causes.items()]
        super().__init__(f"nothing was {verb}, because of a conflict in {some(named)}")


class Report:
    """Reports paths to the user, without flooding a terminal or a log. Use it in a `with` statement."""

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
                self._tell(prefixed(f"each of {count - NAMED:,} more ", what))


def left_out(what: str, advice: str = "") -> Coded:
    """Say that something was not sent or not taken. A borrower finds such a line in a lender's log by its end."""
    return Coded(Code.LEFT_OUT, frozen("log", Code.LEFT_OUT, what) + advice)


def some(names: list[str]) -> str:
    """Return the first names, and the number of the others."""
    return ", ".join(names[:NAMED]) + (f" and {len(names) - NAMED:,} more" if len(names) > NAMED else "")


@contextmanager
def explained(place: Path | str = "the task's files") -> Iterator[None]:
    """Turn errors of the disk and of manifests into a DirectoryError about `place`."""
    name = shown(os.fsencode(place))
    try:
        yield
    except ManifestError as error:
        raise DirectoryError(f"{name} cannot be copied: {error}") from error
    except OSError as error:
        inner = error.filename2 or error.filename
        if isinstance(inner, bytes):
            name += f": {shown(inner)}"
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise DirectoryError(f"{name}: {'no space left on the disk' if full else error.strerror or error}") from error
