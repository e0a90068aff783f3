"""What the node needs to save the work of a coding agent after it was killed.

    side/running   the order of the run, and what its directory held at the start
    side/ended     the report of its end, which may not have reached the journal

The files of the run are still in its directories. The agent's place packs them before it takes the next task.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec

from mesh.agents.kept_workspaces import About
from mesh.protocol.agent_io import RunEnded, RunTask
from zenmesh.files import Baseline

RUNNING, ENDED = "running", "ended"


class Running(msgspec.Struct):
    """A run that an agent works on."""

    order: RunTask
    baseline: Baseline
    about: About


def note(side: Path, fact: Running | RunEnded) -> None:
    """Replace what is noted. If that fails, the borrower goes on from its last checkpoint. This blocks."""
    name, other = (RUNNING, ENDED) if isinstance(fact, Running) else (ENDED, RUNNING)
    with suppress(OSError, UnicodeError):
        (side / "note").write_bytes(msgspec.msgpack.encode(fact))
        (side / "note").replace(side / name)
    with suppress(OSError):
        (side / other).unlink()


def noted(side: Path) -> Running | RunEnded | None:
    """Return what the last life of this agent's place noted. This blocks."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / RUNNING).read_bytes(), type=Running)
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((side / ENDED).read_bytes(), type=RunEnded)
    return None


def has_note(side: Path) -> bool:
    """Return True if `noted` may find something."""
    return (side / RUNNING).exists() or (side / ENDED).exists()
