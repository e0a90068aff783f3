"""The directories of one task in a shared process, inside the workspace of that process.

    top/task/NAME/  top/out/NAME/  top/state/NAME/
    side/current-AGENT

NAME is never reused, so a thread that outlives its task cannot write to another task's files. The agent can replace
these directories, as in an ordinary workspace. It cannot replace their parents, which a closed sandbox mounts.

A Python worker creates the directories itself, and only if the task uses them. The node does not rely on the worker
to report that: it checks the three paths when the task ends.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from lending.workspaces.workspace import CURRENT, Workspace, make_accessible, read_current
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.trees.disk import is_small


class TaskWorkspace(Workspace):
    """The files of one run of the slot `agent`. The directories may not exist."""

    def __init__(self, process: Workspace, agent: str, suffix: str = "") -> None:
        vars(self).update(vars(process))  # much cheaper than building all the paths again
        self.agent, self.owner, self.baseline = agent, None, files.Baseline()
        self.suffix = suffix or os.urandom(4).hex()
        self.name = name = f"{agent}.{self.suffix}"
        self._paths = f"{process.task}/{name}", f"{process.out}/{name}", f"{process.state}/{name}"
        self._current = f"{self.side}/{CURRENT}-{agent}"
        self._process_sockets, self._has_sockets = process.sockets, False

    # Most tasks never need these paths, which are slow to build.

    @property
    def task(self) -> Path:  # type: ignore[override]
        return Path(self._paths[0])

    @property
    def out(self) -> Path:  # type: ignore[override]
        return Path(self._paths[1])

    @property
    def state(self) -> Path:  # type: ignore[override]
        return Path(self._paths[2])

    @property
    def sockets(self) -> Path:  # type: ignore[override]
        return self._process_sockets / self.suffix

    @property
    def _of_task(self) -> tuple[Path, Path, Path]:  # type: ignore[override]
        return self.task, self.out, self.state

    @property
    def kept(self) -> Path:  # type: ignore[override]
        return self.side / f"kept-{self.name}"

    @property
    def _arriving(self) -> Path:  # type: ignore[override]
        return self.side / f"arriving-{self.name}"

    @classmethod
    def interrupted_in(cls, process: Workspace) -> Iterator[TaskWorkspace]:
        """Yield the workspaces of the tasks that a shared process was running when the node exited."""
        for path in process.side.glob(f"{CURRENT}-*"):
            if suffix := read_current(path)[1]:
                yield cls(process, path.name.removeprefix(f"{CURRENT}-"), suffix)

    def role_of(self, directory: Path) -> str:
        return directory.parent.name

    def create(self) -> None:
        """Create the task's directories, unless their paths are in use. This is fast."""
        for path in self._paths:
            with suppress(FileExistsError):
                os.mkdir(path, mode=0o700)

    def _existing(self) -> list[Path]:
        """Return the task's paths at which there is anything, even a symlink.

        Their parents are made accessible, because an agent could lock them to hide its files or to keep them.
        """
        existing = []
        for path in self._paths:
            try:
                os.lstat(path)
            except FileNotFoundError:
                continue
            except OSError:
                pass
            with suppress(OSError):
                make_accessible(Path(path).parent)
            if os.path.lexists(path):
                existing.append(Path(path))
        return existing

    def _lacks_state(self) -> bool:
        return not os.path.lexists(self._paths[2])

    def use_sockets(self, parent: Path, *, create: bool) -> None:
        """Put the task's socket and `after` file below `parent`. Most tasks have neither, and need no directory."""
        self._process_sockets, self._has_sockets = parent, create
        if create:
            self.sockets.mkdir(mode=0o700, exist_ok=True)

    def remove(self) -> None:
        """Remove the task's directories. This is fast, and ignores errors."""
        for directory in (*self._existing(), *([self.sockets] if self._has_sockets else ())):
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
            self.create()
            super().resume_attempt(kept)
        finally:
            self._trash.take(self._arriving)

    @property
    def is_small(self) -> bool:
        return not (existing := self._existing()) or is_small(existing)

    def disk_usage(self, untouched: Untouched | None = None) -> int:
        return sum(files.disk_usage(path) for path in self._existing() if path.is_dir() and not path.is_symlink())
