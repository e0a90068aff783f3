"""Recovery notes, which let a node save a coding agent's work after the node was killed.

    side/running   the run's order, and what its directory contained at the start
    side/ended     the run's final report, which may not have reached the journal
    side/planning  exists while the run has no approved plan
    side/left      the workspace that a warm process is still using in place

After a restart, the run's files are still in the agent's directories. They are packed before the agent accepts its
next task.
"""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from pathlib import Path

import msgspec

from lending.protocol.effects.agent_io import RunEnded, RunTask
from lending.workspaces.kept_workspaces import EntryInfo, Key
from zenmesh.codes import plain
from zenmesh.common.structs import prepare
from zenmesh.files import Baseline

RUNNING, ENDED, LEFT, PLANNING = "running", "ended", "left", "planning"


class Running(msgspec.Struct):
    """The state of a run in progress. It is saved on disk so that the agent's work can be recovered after a crash."""

    order: RunTask
    baseline: Baseline
    about: EntryInfo


class KeptPaths(msgspec.Struct):
    """Lists the paths in a finished turn's `task` and `state` directories that should be cached.

    The list is saved on disk, so that the paths can still be cached after a crash.
    """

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
    """Write `fact` to a crash recovery file in the directory `side`, and delete outdated recovery files.

    This blocks. Errors are ignored. If the file is missing after a crash, the borrower falls back to its last
    checkpoint.
    """
    name, *others = _NOTES[type(fact)]
    with suppress(OSError, UnicodeError):
        (side / "note").write_bytes(msgspec.msgpack.encode(fact, enc_hook=plain))
        (side / "note").replace(side / name)
    for other in others:
        with suppress(OSError):
            (side / other).unlink()


def note_planning(side: Path, planning: bool) -> None:
    """Record in the directory `side` whether the run is in plan mode, for use in crash recovery."""
    with suppress(OSError):
        if planning:
            (side / PLANNING).touch()
        else:
            (side / PLANNING).unlink()


def was_planning(side: Path) -> bool:
    """Return the last value recorded by `note_planning`."""
    return (side / PLANNING).exists()


def take_left(side: Path) -> KeptPaths | None:
    """Read and delete the recovery file for a workspace that was left in place between turns. This blocks.

    Return None if there is no such file. The file is deleted before the workspace is moved, so that a half-moved
    workspace is never reused after a crash.
    """
    with suppress(OSError, msgspec.DecodeError):
        text = (side / LEFT).read_bytes()
        (side / LEFT).unlink()
        return msgspec.msgpack.decode(text, type=KeptPaths)
    return None


def noted(side: Path) -> Running | RunEnded | None:
    """Return the recovery note for the agent's last run before the node restarted, if any. This blocks."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / RUNNING).read_bytes(), type=Running)
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / ENDED).read_bytes(), type=RunEnded)
    return None


def forget_ended(side: Path, unless: Container[str]) -> None:
    """Delete the crash recovery file for a finished run, unless the run's ID is in `unless`. This blocks."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        if msgspec.msgpack.decode((side / ENDED).read_bytes(), type=RunEnded).run not in unless:
            (side / ENDED).unlink()


def has_note(side: Path) -> bool:
    """Return True if there is a recovery note about a running or ended run."""
    return (side / RUNNING).exists() or (side / ENDED).exists()


prepare(Running, KeptPaths, RunEnded)
