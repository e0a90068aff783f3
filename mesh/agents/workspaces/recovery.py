"""The notes that let the node save the work of a coding agent after the node was killed.

    side/running   the order of the run, and what its directory held at the start
    side/ended     the report of its end, which may not have reached the journal
    side/planning  exists while that run has no approved plan
    side/left      the workspace that is still in place, under a warm process

The files of the run are still in its directories. The agent packs them before it takes the next task.
"""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from pathlib import Path

import msgspec

from mesh.agents.workspaces.kept_workspaces import EntryInfo, Key
from mesh.protocol.agent_io import RunEnded, RunTask
from zenmesh.codes import plain
from zenmesh.common.structs import prepare
from zenmesh.files import Baseline

RUNNING, ENDED, LEFT, PLANNING = "running", "ended", "left", "planning"


class Running(msgspec.Struct):
    """A run that an agent works on."""

    order: RunTask
    baseline: Baseline
    about: EntryInfo


class KeptPaths(msgspec.Struct):
    """The workspace of an ended turn: these paths of `task` and of `state`."""

    key: Key
    about: EntryInfo
    ignored: list[bytes]
    installed: list[bytes]


_NOTES = {  # the file of each note, then the files that it replaces
    Running: (RUNNING, ENDED, LEFT),
    RunEnded: (ENDED, RUNNING),
    KeptPaths: (LEFT,),
}


def note(side: Path, fact: Running | RunEnded | KeptPaths) -> None:
    """Write a note that replaces earlier ones. If that fails, the borrower uses its last checkpoint. This blocks."""
    name, *others = _NOTES[type(fact)]
    with suppress(OSError, UnicodeError):
        (side / "note").write_bytes(msgspec.msgpack.encode(fact, enc_hook=plain))
        (side / "note").replace(side / name)
    for other in others:
        with suppress(OSError):
            (side / other).unlink()


def note_planning(side: Path, planning: bool) -> None:
    """Record whether the run's changes are awaiting approval."""
    with suppress(OSError):
        if planning:
            (side / PLANNING).touch()
        else:
            (side / PLANNING).unlink()


def was_planning(side: Path) -> bool:
    """Return the last value recorded by `note_planning`."""
    return (side / PLANNING).exists()


def take_left(side: Path) -> KeptPaths | None:
    """Return the noted workspace and delete the note, so a half-moved workspace is never reused. This blocks."""
    with suppress(OSError, msgspec.DecodeError):
        text = (side / LEFT).read_bytes()
        (side / LEFT).unlink()
        return msgspec.msgpack.decode(text, type=KeptPaths)
    return None


def noted(side: Path) -> Running | RunEnded | None:
    """Return the note about the run that this agent had before the restart, if any. This blocks."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / RUNNING).read_bytes(), type=Running)
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / ENDED).read_bytes(), type=RunEnded)
    return None


def forget_ended(side: Path, unless: Container[str]) -> None:
    """Delete the report of an ended run, unless it is one of these. This blocks."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        if msgspec.msgpack.decode((side / ENDED).read_bytes(), type=RunEnded).run not in unless:
            (side / ENDED).unlink()


def has_note(side: Path) -> bool:
    """Return True if `noted` may find something."""
    return (side / RUNNING).exists() or (side / ENDED).exists()


prepare(Running, KeptPaths, RunEnded)
