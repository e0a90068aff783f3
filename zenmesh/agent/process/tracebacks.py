"""Formats the traceback of a failed task, so that the user's own frames come first.

A task's log keeps only its last 8 KiB, which a framework's frames and chained exceptions can easily fill. So the
error that failed the task precedes its causes, and consecutive frames of libraries are reduced to one line.
"""

from __future__ import annotations

import os
import traceback
from collections.abc import Iterator
from itertools import groupby, islice
from pathlib import PurePath
from typing import NamedTuple

from zenmesh.agent.errors import is_group

_MAX_ERRORS = 5  # of a group and a chain together
_MAX_BYTES = 7 * 1024  # later exceptions must not push the first one out of the log
_MAX_MESSAGE = 1000  # characters; the task's error has the whole message
_MAX_PACKAGES = 4  # named in one line


class _Frame(NamedTuple):
    summary: traceback.FrameSummary
    package: str  # the top-level package of its module


class _Raised(NamedTuple):
    heading: str
    error: BaseException
    frames: list[_Frame]


def format_traceback(error: BaseException) -> str:
    """Return a short traceback. If ZENMESH_DEBUG is set, or no frame is the user's, return Python's own."""
    errors = list(islice(_unwind("Traceback", error, [], set()), _MAX_ERRORS + 1))
    frames = errors[0].frames
    # The agent's own package may be installed like a library.
    entry = next((frame.package for frame in frames if not _is_runtime(frame)), None)
    if entry is None or os.environ.get("ZENMESH_DEBUG"):
        return "".join(traceback.format_exception(type(error), error, error.__traceback__))
    del frames[: [frame.package for frame in frames].index(entry)]
    parts = [_format(raised, entry) for raised in errors[:_MAX_ERRORS]]
    while parts[1:] and sum(len(part.encode(errors="backslashreplace")) for part in parts) > _MAX_BYTES:
        parts.pop()
    return "\n".join(parts) + ("\nFurther exceptions are omitted.\n" if errors[len(parts) :] else "")


def _unwind(heading: str, error: BaseException, outer: list[_Frame], seen: set[int]) -> Iterator[_Raised]:
    """Yield an exception and then its causes. A group is replaced by its members, whose frames follow its own."""
    if id(error) in seen:
        return
    seen.add(id(error))
    modules = (str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_tb(error.__traceback__))
    packages = (module.partition(".")[0] for module in modules)
    frames = [*outer, *map(_Frame, traceback.extract_tb(error.__traceback__), packages)]
    if is_group(error):
        for number, member in enumerate(error.exceptions):  # type: ignore[attr-defined]
            yield from _unwind("Also raised" if number else heading, member, frames, seen)
        return
    yield _Raised(heading, error, frames)
    if error.__cause__ is not None:
        yield from _unwind("Caused by", error.__cause__, [], seen)
    elif error.__context__ is not None and not error.__suppress_context__:
        yield from _unwind("Raised while handling", error.__context__, [], seen)


def _is_runtime(frame: _Frame) -> bool:
    """Return True for a frame of zenmesh or of the standard library."""
    file = frame.summary.filename
    is_standard = file.startswith((os.path.dirname(os.__file__) + os.sep, "<frozen ")) and not _is_installed(frame)
    return is_standard or frame.package in ("zenmesh", "trio")


def _is_installed(frame: _Frame) -> bool:
    return not {"site-packages", "dist-packages"}.isdisjoint(PurePath(frame.summary.filename).parts)


def _format(raised: _Raised, own_package: str) -> str:
    """Format one exception. The frame that raised it is always shown."""

    def is_shown(frame: _Frame) -> bool:
        is_library = frame.package != own_package and (_is_runtime(frame) or _is_installed(frame))
        return not is_library or frame is raised.frames[-1]

    lines = [f"{raised.heading} (most recent call last):\n"]
    for shown, group in groupby(raised.frames, is_shown):
        frames = list(group)
        lines += traceback.format_list([frame.summary for frame in frames]) if shown else [_summarize(frames)]
    error = raised.error
    described = traceback.TracebackException(type(error), error, error.__traceback__, lookup_lines=False)
    message = "".join(described.format_exception_only())
    return "".join(lines) + (message if len(message) <= _MAX_MESSAGE else f"{message[:_MAX_MESSAGE]}...\n")


def _summarize(frames: list[_Frame]) -> str:
    packages = list(dict.fromkeys(frame.package for frame in frames))
    names = ", ".join(packages[:_MAX_PACKAGES]) + (" and others" if packages[_MAX_PACKAGES:] else "")
    return f"  [{len(frames)} frame{'s' if frames[1:] else ''} in {names}]\n"
