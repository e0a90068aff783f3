"""The directories of one task in a shared process, inside the workspace of that process.

    top/task/NAME/  top/out/NAME/  top/state/NAME/
    side/attempt-NAME

NAME is never reused, so a thread that outlives its task cannot write to another task's files. The agent can replace
these directories, as in an ordinary workspace. It cannot replace their parents, which a closed sandbox mounts.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from lending.workspaces.workspace import Workspace
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.trees.disk import is_small

_ATTEMPT = "attempt-"


class TaskWorkspace(Workspace):
    """The files of one run of the slot `agent`. Nothing exists on disk until `create` is called."""

    def __init__(self, process: Workspace, agent: str, suffix: str = "") -> None:
        vars(self).update(vars(process))  # much cheaper than building all the paths again
        self.agent, self.owner, self.baseline = agent, None, files.Baseline()
        self._suffix = suffix or os.urandom(4).hex()
        self.name = name = f"{agent}.{self._suffix}"
        self.task, self.out, self.state = self._of_task = (self.task / name, self.out / name, self.state / name)
        self._attempt = self.side / f"{_ATTEMPT}{name}"
        self._has_sockets = False

    @property
    def kept(self) -> Path:  # type: ignore[override]
        return self.side / f"kept-{self.name}"

    @property
    def _arriving(self) -> Path:  # type: ignore[override]
        return self.side / f"arriving-{self.name}"

    @classmethod
    def interrupted_in(cls, process: Workspace) -> Iterator[TaskWorkspace]:
        """Yield the workspaces of the tasks that a shared process was running when the node exited."""
        for link in process.side.glob(f"{_ATTEMPT}*"):
            agent, _, suffix = link.name.removeprefix(_ATTEMPT).rpartition(".")
            yield cls(process, agent, suffix)

    def role_of(self, directory: Path) -> str:
        return directory.parent.name

    def create(self) -> None:
        """Create the task's directories. This is fast."""
        for directory in self._of_task:
            directory.mkdir(mode=0o700)

    def use_sockets(self, parent: Path, *, create: bool) -> None:
        """Put the task's socket and `after` file below `parent`. Most tasks have neither, and need no directory."""
        self.sockets, self._has_sockets = parent / self._suffix, create
        if create:
            self.sockets.mkdir(mode=0o700, exist_ok=True)

    def remove(self) -> None:
        """Remove the task's directories. This is fast, and ignores errors."""
        for directory in (*self._of_task, *([self.sockets] if self._has_sockets else ())):
            with suppress(OSError, ZenmeshError):
                self._trash.discard(directory)

    def restore(self, root: bytes, *, with_work: bool) -> None:
        """Restore a checkpoint from another node. The working directory is shared, so it is never replaced."""
        try:
            files.restore(root, self._store, self._arriving)
            self._take_arrived(self._of_task)
        finally:
            self._trash.take(self._arriving)

    def resume_attempt(self, kept: Path) -> None:
        try:
            super().resume_attempt(kept)
        finally:
            self._trash.take(self._arriving)

    @property
    def is_small(self) -> bool:
        return is_small(self._of_task)

    def disk_usage(self, untouched: Untouched | None = None) -> int:
        return sum(map(files.disk_usage, self._of_task))
