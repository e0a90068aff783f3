"""The directories of one agent.

    top/work/        the working directory of a `lines` agent; kept, unless the agent runs borrowers' code
    top/task/        the task's files; the working directory of a plain program
    top/out/         the files that a `lines` agent returns to the borrower
    top/state/       the task's state, kept for a move and for the next turn of its conversation
    side/scratch-…/  one process's /tmp and /dev/shm in a closed sandbox, and the sockets that it may use.
                     The setup and the check have a separate /tmp there
    side/current     names the running task, if its next attempt should get `state` and `out` (`interrupted.py`)
    side/inventory   the files written to `task`, if that directory will be cached (`kept_trees.py`)
    side/kept/       a workspace or an attempt that is being moved into or out of the cache (`cache.py`)
    side/running     with `side/left`, the notes needed to save the run after a crash (`recovery.py`)
    side/host/       the agent's own `work`, set aside while a run that moved to this node uses that path

Everything under `top`, `tmp` and `shm` is untrusted, and so is a checkpoint. While an agent's process is running,
these files are accessed only through `zenmesh.files` and the trash, which never follow symlinks. The `side` directory
itself is never given to an agent. Most methods can be slow, and should run in a thread. They raise OSError and
ZenmeshError.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import copy
from enum import Enum, auto
from pathlib import Path

from lending.storage.chunks import ChunkStore
from lending.workspaces import trees
from lending.workspaces.empty_directories import EmptyDirectories
from lending.workspaces.interrupted import Interrupted, move_contents
from lending.workspaces.recovery import LEFT, RUNNING
from lending.workspaces.trash import Trash
from zenmesh import files
from zenmesh.files.git.ignoring import rule_for
from zenmesh.files.lender.moving import move_into, move_out, rename
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.trees.disk import is_small, opened, parent_of, stamp, write_pieces

Tell = Callable[[str], None]  # receives a message for each skipped file

CURRENT = "current"
_PRIVATE = 0o700
_MAX_BASELINE = 256 << 20  # bytes


class Retention(Enum):
    """Specifies which of an agent's directories are kept between tasks."""

    WORK = auto()  # `work`, and whatever else is in `top`
    TOP = auto()  # the rest of `top` without `work`, because `top` may be a directory of the lender
    NOTHING = auto()  # nothing is kept, because borrowers' code can write to all of `top`


class Workspace:
    """An agent's directories below `top`, and the node's private files for it below `side`."""

    def __init__(self, top: Path, side: Path, store: ChunkStore, trash: Trash, keeps: Retention) -> None:
        self.top, self.side = top, side
        self.agent = top.name
        self.work, self.task, self.out, self.state = (top / name for name in ("work", "task", "out", "state"))
        self._use(side / "scratch")
        self.inventory = side / "inventory"
        self.kept = side / "kept"
        self.owner: str | None = None  # whose files are here (`RunTask.owner`). None: unknown until `reset`
        self.has_guest = False  # `work` came with a run that moved here
        self._of_task = (self.task, self.out, self.state)
        self._state_alone = EmptyDirectories((self.state,))
        self._host = side / "host"
        self._next = side / "next"  # the `top` of a standby, while the agent's files move into it
        self._arriving = side / "arriving"
        self._current = f"{side}/{CURRENT}"
        self.suffix = ""  # of the directories' names, in a shared process
        self._baseline_file = side / "baseline"
        self.baseline = files.Baseline()  # what the borrower sent
        discarded = {
            Retention.WORK: self._of_task,
            Retention.TOP: (self.work, *self._of_task),
            Retention.NOTHING: (top,),
        }
        self._discarded = discarded[keeps]
        self._store = store
        self._trash = trash

    def _use(self, scratch: Path) -> None:
        self._scratch = scratch
        self.tmp, self.shm, self.sockets = (scratch / name for name in ("tmp", "shm", "sockets"))
        self._other_tmp = scratch / "other-tmp"
        self._writable = EmptyDirectories((self.top, self.work, self.task, self.out, self.state, self.tmp, self.shm))

    def role_of(self, directory: Path) -> str:
        """Return the name of one of the workspace's directories in a checkpoint, such as "state"."""
        return directory.name

    # while no process runs

    def reset(self) -> None:
        """Clean the directories for the next task, removing anything that an agent or a killed node left behind."""
        for directory in (self.top, self.side):
            directory.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)
        self.top.chmod(_PRIVATE)
        if self._next.exists():
            self._move_in()
        if self._host.exists():
            self._trash.take(self.work)
            self._host.rename(self.work)
        notes = self.side / RUNNING, self.side / LEFT, self._baseline_file, self.inventory
        for path in (*notes, Path(self._current), *self._discarded, self._arriving, self.kept):
            self._trash.take(path)
        self.baseline, self.has_guest = files.Baseline(), False
        self.repair()
        self.owner = ""

    def repair(self) -> None:
        """Recreate missing or replaced directories, and create new temporary ones for the next process."""
        self._trash.take(self._scratch)
        self._use(self.side / f"scratch-{os.urandom(4).hex()}")  # a new name: a standby keeps its own
        for directory in (self.top, self.work, *self._of_task, self._scratch, self.tmp, self.shm, self.sockets):
            make_accessible(directory)

    def adopt(self, standby: Workspace) -> None:
        """Take over a preloaded standby process's directories, and move this agent's files into those directories."""
        self._trash.take(self._scratch)
        self._use(standby._scratch)
        standby._use(standby.side / "scratch")
        standby.top.rename(self._next)
        self._move_in()

    def _move_in(self) -> None:
        """Move this agent's files into the directories taken from a standby process, which completes `adopt`.

        This is idempotent, so it can be repeated after a crash.
        """
        for directory in (self.work, *self._of_task, self.top):
            make_accessible(directory)
            make_accessible(there := self._next / directory.relative_to(self.top))
            for path in directory.iterdir():
                self._trash.take(there / path.name)
                rename(path, there / path.name)
            directory.rmdir()
        self._next.rename(self.top)

    def restore(self, root: bytes, *, with_work: bool) -> None:
        """Restore a checkpoint from another node.

        If `with_work` is true and the checkpoint has a `work` directory, this agent's own `work` directory is moved
        aside to make room for it.
        """
        self.reset()
        make_accessible(self._arriving)
        files.restore(root, self._store, self._arriving)
        if not with_work:
            self._trash.take(self._arriving / self.work.name)
        elif _is(stat.S_ISDIR, self._arriving / self.work.name):
            self.work.rename(self._host)
            self.has_guest = True
        self._take_arrived((self.work, *self._of_task))
        baseline = self._arriving / self._baseline_file.name
        if _is(stat.S_ISREG, baseline) and baseline.stat().st_size <= _MAX_BASELINE:
            baseline.rename(self._baseline_file)
        self._trash.take(self._arriving)
        self.repair()

    def _take_arrived(self, directories: Iterable[Path]) -> None:
        for directory in directories:
            if _is(stat.S_ISDIR, brought := self._arriving / self.role_of(directory)):
                self._trash.take(directory)
                rename(brought, directory)

    def set_aside(self, ignored: list[bytes], installed: list[bytes]) -> None:
        """Move the `ignored` paths from `task/` and the `installed` paths from `state/` into `kept/`."""
        self._trash.take(self.kept)
        move_out(self.task, ignored, self.kept / "task")
        move_out(self.state, installed, self.kept / "home")

    def save_baseline(self) -> None:
        """Save the baseline, which records the files that are unchanged since the borrower sent them.

        The process that resumes the run loads it with `load_baseline`.
        """
        if not self._baseline_file.exists():  # if it exists, no process has run since it was saved
            self._baseline_file.write_bytes(self.baseline.dump(self.task))

    # at any time

    @contextmanager
    def with_empty_tmp(self) -> Iterator[Workspace]:
        """Yield a copy of this workspace with a fresh `tmp` directory, which is removed after the block.

        Only one such block may be open at a time.
        """
        other = copy(self)
        other.tmp = self._other_tmp
        make_accessible(other.tmp)
        try:
            yield other
        finally:
            self._trash.take(other.tmp)

    def load_baseline(self) -> None:
        """Load the baseline that `save_baseline` wrote. If the run migrated, another node wrote the baseline."""
        if self._baseline_file.exists():
            self.baseline = files.Baseline.load(self._baseline_file.read_bytes(), self.task)
            self._baseline_file.unlink()

    def begin_attempt(self, attempt: str) -> None:
        """Record which attempt owns the files, so that they are kept even if the node is killed. This is fast."""
        self._write_current(f"{attempt} {self.suffix}")

    def end_attempt(self) -> None:
        """Mark the attempt as finished, so that its files are not kept for a later attempt. This is fast."""
        with suppress(OSError):
            self._write_current("")

    def _write_current(self, line: str) -> None:
        """Overwrite the file's first line in place, which is much cheaper than creating or truncating a file."""
        handle = os.open(self._current, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(handle, f"{line}\n".encode())
        finally:
            os.close(handle)

    def keep_attempt(self, interrupted: Interrupted) -> None:
        """Move an attempt's saved state to the cache. If that fails, the next attempt starts from scratch."""
        with suppress(OSError, files.DirectoryError):
            attempt, suffix = read_current(Path(self._current))
            if not attempt or suffix != self.suffix:  # the line may name an earlier task that has moved away
                return
            self.end_attempt()
            if self.has_state and not self._next.exists():
                interrupted.keep(self.agent, attempt, (self.state, self.out), self.owner or "", self.role_of)

    def resume_attempt(self, kept: Path) -> None:
        """Restore the `state` and `out` directories that `keep_attempt` saved."""
        self._trash.take(self._arriving)
        kept.rename(self._arriving)
        for directory in (self.state, self.out):
            self._trash.take_contents(directory)
            move_contents(self._arriving / self.role_of(directory), directory)

    def keep_guest(self) -> None:
        """Keep a migrated run's `work` directory as this agent's permanent `work` directory.

        The agent's original `work` directory was moved aside when the run arrived. If the original is not empty, this
        method does nothing, so that its files are not lost.
        """
        with suppress(OSError):
            self._host.rmdir()
            self.has_guest = False

    @property
    def is_clean(self) -> bool:
        """Whether the task directories are usable and empty. This is fast."""
        return self._writable.are_known_empty() or all(map(_is_untouched, self._of_task))

    @property
    def is_small(self) -> bool:
        """Return True if a quick check shows that the workspace is too small to exceed any disk limit.

        If the workspace contains files from the borrower, return False without checking.
        """
        if self.baseline.stamps or os.path.lexists(self._other_tmp):
            return False
        return self._writable.are_known_empty() or is_small((self.top, self.tmp, self.shm))

    @property
    def has_state(self) -> bool:
        """Whether the task may have left anything in the `state` directory. This is fast."""
        return not (self._lacks_state() or _is_untouched(self.state)) and _is(stat.S_ISDIR, self.state)

    def _lacks_state(self) -> bool:
        """Return True if `state` is known to have no files, without listing it."""
        return self._state_alone.are_known_empty()

    def clear(self) -> None:
        """Empty the task's directories without stopping the agent's process.

        Errors are ignored, so check `is_clean` afterwards. If it is False, call `reset`.
        """
        self.baseline = files.Baseline()
        with suppress(OSError, files.DirectoryError):
            for directory in self._of_task:
                with suppress(FileExistsError):
                    directory.mkdir(mode=_PRIVATE)
                self._trash.take_contents(directory)

    def receive(self, sent: bytes | None, state: bytes | None, *, repo: bool) -> None:
        """Populate the `task` directory with the borrower's files, and `state` with the last turn's saved state."""
        if sent is not None and repo:
            self.baseline, _ = trees.write(sent, self._store, self.task)
        elif sent is not None:
            self.baseline = files.receive(sent, self._store, self.task)
        if state is not None:
            self._trash.take_contents(self.state)  # keep the directory: a loaded process uses it as HOME
            files.restore(state, self._store, self.state)

    def receive_to_keep(self, sent: bytes, used: Path | None, was_filtered: bool = False) -> int | None:
        """Write a repository to the `task` directory, along with the inventory needed to cache it afterwards.

        Return the repository's size, or None if it cannot be cached.
        """
        self.baseline, size = trees.write(sent, self._store, self.task, used, self.inventory, was_filtered)
        return size

    def touch(self, paths: Iterable[bytes], times: Mapping[bytes, int] | None = None) -> None:
        """Set the mtimes of the unmodified files in `paths` to `times`, or to the current time.

        The baseline is updated, so that the files still count as unmodified.
        """
        stamps = self.baseline.stamps
        for path in paths:
            file = self.task / os.fsdecode(path)
            if path in stamps and _is(stat.S_ISREG, file) and stamp(file.lstat()) == stamps[path]:
                at = times[path] if times else time.time_ns()
                os.utime(file, ns=(at, at), follow_symlinks=False)
                stamps[path] = stamp(file.lstat())

    def apply(self, changes: bytes, as_new: bool = False) -> None:
        """Apply an earlier attempt's changes to the `task` directory, so that this attempt's result includes them.

        If `as_new` is true, the changed files' mtimes are set to the current time.
        """
        self._trash.take(self._arriving)
        files.restore(changes, self._store, self._arriving)
        for folder, _, names in os.walk(self._arriving) if as_new else ():
            for name in names:
                os.utime(os.path.join(folder, name), follow_symlinks=False)
        for path in files.deleted(changes, self._store):
            if os.fsencode(path) in self.baseline.stamps:  # a sent path cannot lead through a symlink
                self._trash.take(self.task / path)
        move_into(self._arriving, self.task, replace=True)
        self._trash.take(self._arriving)

    def ignore(self, paths: list[bytes]) -> None:
        """Mark these repository paths as ignored, for both the node and the agent's git."""
        paths = [path for path in paths if path not in self.baseline.stamps and path not in self.baseline.made]
        if self.baseline.checkout is None or not paths:
            return
        self.baseline.made.update(paths)
        with suppress(OSError), opened(self.task) as task, parent_of(task, b".git/info/exclude") as (info, name):
            with opened(name, info, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK) as handle:
                write_pieces(handle, [b"\n", *map(rule_for, paths)])

    def checkpoint(self, tell: Tell, caps: files.Caps, *, with_work: bool) -> tuple[bytes, int]:
        """Pack everything that the run needs to resume on another node. Return the root chunk ID and the size."""
        paths = [*self._of_task, self._baseline_file, *([self.work] if with_work else [])]
        parts = {self.role_of(path): path for path in paths if os.path.lexists(path)}
        root = files.snapshot(parts, self._store, tell, caps)
        return root, files.size_of(root, self._store)

    def pack(self, directory: Path, tell: Tell, caps: files.Caps) -> bytes:
        """Pack `directory`, and return its root chunk ID. For the `task` directory, only the changes are packed."""
        if directory == self.task:
            return files.pack_changes(directory, self._store, self.baseline, tell, caps)
        return files.snapshot(directory, self._store, tell, caps)

    def untouched(self) -> Untouched:
        """Return a new `Untouched` object. `disk_usage` uses this object to record the task's unmodified paths."""
        return Untouched(self.baseline.stamps, os.fsencode(self.task.name) + b"/")

    def disk_usage(self, untouched: Untouched | None = None) -> int:
        """Return the disk usage, in bytes, of everything that the agent can write to."""
        size = files.disk_usage(self.top, untouched.see if untouched else None)
        other = [self._other_tmp] if self._other_tmp.exists() else []
        return size + sum(map(files.disk_usage, (self.tmp, self.shm, *other)))

    def without_paths(self, text: str) -> str:
        """Remove this node's local paths from `text`, since the borrower need not know them."""
        for path, name in ((f"{self.task}/", ""), (self.task, "its directory"), (f"{self.top}/", "")):
            text = text.replace(str(path), name)
        return text.replace(f"{self.side}/", "").replace(f"{self.top.parent.parent}/", "")


def read_current(path: Path) -> tuple[str, str]:
    """Return the attempt and the directory suffix that `begin_attempt` has recorded, or two empty strings."""
    try:
        line, newline, _ = path.read_text(errors="replace").partition("\n")
    except FileNotFoundError:
        return "", ""
    attempt, _, suffix = line.rpartition(" ")
    return (attempt, suffix) if newline else ("", "")


def _is(kind: Callable[[int], bool], path: Path) -> bool:
    try:
        return kind(path.lstat().st_mode)
    except OSError:
        return False


def _is_untouched(directory: Path) -> bool:
    """Return True for an empty directory (not a symlink) that its owner can access."""
    if _is(lambda mode: stat.S_ISDIR(mode) and mode & _PRIVATE == _PRIVATE, directory):
        with suppress(OSError), os.scandir(directory) as entries:
            return next(entries, None) is None
    return False


def make_accessible(directory: Path) -> None:
    """Ensure that `directory` exists and is accessible, replacing any symlink or file at its path."""
    if _is(stat.S_ISDIR, directory):
        directory.chmod(_PRIVATE)
    else:
        directory.unlink(missing_ok=True)
        directory.mkdir(mode=_PRIVATE)
