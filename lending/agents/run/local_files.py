"""Tracks *local files*: workspace files that are not returned to the borrower.

These are git-ignored files, and the tools and settings in the agent's home. A fresh checkout would have only the
local files that the setup creates. The workspace therefore records fingerprints of what the setup and the last check
created, and attributes all other local files to the agent. Paths in the home begin with `HOME`.

The agent must not be running while this module is used. All methods block, and raise OSError and ZenmeshError.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from lending.agents.context import AgentContext
from lending.agents.run.run_files import RunFiles
from lending.sandbox.packages import installs_in
from zenmesh.coding.presets import PRESETS
from zenmesh.files.lender.fingerprints import NO_FILES, fingerprints
from zenmesh.files.lender.left_behind import whole_directories
from zenmesh.files.lender.lending import paths_in
from zenmesh.files.lender.moving import move_out
from zenmesh.files.trees.disk import names_in, opened, parent_of
from zenmesh.files.trees.paths import parents

HOME = b"/home/agent/"
_SETTINGS = re.compile(rb"\..*(?:rc|\.(?:cfg|ini|toml|ya?ml))")  # for example .npmrc, which tools read automatically
_CONFIGURED = b"black", b"flake8", b"go/env", b"mypy", b"pip", b"pylintrc", b"ruff", b"uv/uv.toml", b"yamllint"

Fingerprints = dict[bytes, bytes]  # by the outermost path


class LocalFiles:
    """Tracks one run's local files, which are the workspace files that are not returned to the borrower.

    This class does not determine which paths git ignores. It uses the list that `files` recorded when it last packed
    the agent's changes.
    """

    def __init__(self, context: AgentContext, files: RunFiles) -> None:
        self._space, self._trash, self._files = context.workspace, context.host.trash, files
        self._hides_history = bool(context.pool.preset) and PRESETS[context.pool.preset].hides_history

    def now(self) -> Fingerprints:
        """Return the fingerprints of all local files, excluding cache directories."""
        space = self._space
        home = fingerprints(space.state, [*installs_in(space.state), *self._others_in_home()])
        installed = {HOME + path: one for path, one in home.items() if one != NO_FILES}
        return fingerprints(space.task, self._files.ignored) | installed

    def _others_in_home(self) -> list[bytes]:
        """Return the paths of the settings and tools in the agent's home that could affect the project's check.

        The agent's conversation history must never be included, so by default only well-known settings paths are
        returned. If the agent's preset declares that the history is stored only in hidden directories, all non-hidden
        paths are returned too.
        """
        with opened(self._space.state) as top:
            names = [name for name in names_in(top) if name != b"attachments"]  # the user sent these
        chosen = [name for name in names if _SETTINGS.fullmatch(name) or (self._hides_history and name[:1] != b".")]
        return [*chosen, *(b".config/" + name for name in _CONFIGURED)]

    def of_agent(self, found: Fingerprints) -> list[bytes]:
        """Return the paths in `found` that the agent created or changed since the setup or the last check."""
        about = self._files.about
        return [path for path, one in found.items() if one not in (about.result.get(path), about.of_check.get(path))]

    def changed_in_result(self) -> list[bytes]:
        """Return the repository paths that were created by the setup command and later modified by the agent."""
        made = self._space.baseline.made.union(self._files.about.result)
        return self.of_agent(fingerprints(self._space.task, made.intersection(self._files.ignored)))

    # before and after a setup

    def set_aside(self) -> Fingerprints:
        """Move all local files aside, so that the setup sees a fresh checkout. Return their fingerprints."""
        found = self.now()
        self._space.set_aside(*_by_directory(found))
        self._files.about.directories = []
        self._remove_empty(paths_in(self._space.task, self._space.baseline))
        return found

    def put_back(self, paths: Collection[bytes], *, replace: bool) -> list[bytes]:
        """Restore `paths` from the files that `set_aside` moved away, and discard the other files that it moved.

        If a path has been recreated in the meantime, it is overwritten only if `replace` is True. Return the paths
        that had been recreated.
        """
        space = self._space
        taken = {path for path in paths if os.path.lexists(self._place(path))}
        self.remove(taken if replace else ())
        in_task, in_home = _by_directory(path for path in paths if replace or path not in taken)
        move_out(space.kept / "task", in_task, space.task)
        move_out(space.kept / "home", in_home, space.state)
        self._trash.take(space.kept)
        return whole_directories(sorted(taken))

    # before and after a check

    def clear_for_check(self) -> tuple[Fingerprints, set[bytes], list[bytes]]:
        """Prepare the workspace for the project's check, by removing what a fresh checkout would not have.

        This removes Python bytecode, the previous check's output, and empty directories. Return a tuple of:
        - the fingerprints of the remaining local files, which are the files that are not returned to the borrower
        - the remaining paths that git does not ignore
        - the removed empty directories that the agent had created
        """
        space, about, found = self._space, self._files.about, self.now()
        stale = [path for path, one in about.of_check.items() if found.get(path) == one]
        # Python reuses bytecode if the source's size and its modification time in whole seconds are unchanged.
        self.remove([*stale, *(path for path in self._files.ignored if os.path.basename(path) == b"__pycache__")])
        paths = paths_in(space.task, space.baseline)
        empty = self._remove_empty(paths)
        new = empty.difference(space.baseline.stamps, *map(parents, self._files.ignored))
        about.of_check = {}
        remaining = {path: found[path] for path in found.keys() - stale}
        return remaining, paths.keys() - empty, sorted(path for path in new if os.path.dirname(path) not in new)

    def note_check(self, before: Fingerprints) -> None:
        """Record the files that a check has written, so that they are not attributed to the agent."""
        about, agents = self._files.about, set(self.of_agent(before))
        for path, one in self.now().items():
            if path not in agents:
                (about.result if path in before else about.of_check)[path] = one

    def _remove_empty(self, paths: Mapping[bytes, bool]) -> set[bytes]:
        """Remove the empty directories among `paths`, and return the paths that were removed.

        Two kinds of directory are kept: those that the borrower sent empty, and those that the setup command created.
        """
        sent = self._space.baseline.stamps
        emptied = {parent for path in sent.keys() - paths.keys() for parent in parents(path)}
        chosen = {path for path, is_file in paths.items() if not is_file and (path not in sent or path in emptied)}
        removed = set()
        with opened(self._space.task) as top:
            for path in sorted(chosen.difference(self._files.about.directories), reverse=True):
                with suppress(OSError), parent_of(top, path) as (parent, name):
                    os.rmdir(name, dir_fd=parent)
                    removed.add(path)
        return removed

    def remove(self, paths: Iterable[bytes]) -> None:
        """Delete paths without following symlinks.

        Each path is first moved to a directory that agents cannot access.
        """
        space = self._space
        for directory, inner in zip((space.task, space.state), _by_directory(paths), strict=True):
            if inner:
                move_out(directory, inner, space.kept / "removed")
                self._trash.take(space.kept / "removed")
        with suppress(OSError):
            space.kept.rmdir()

    def _place(self, path: bytes) -> Path:
        directory = self._space.state if path.startswith(HOME) else self._space.task
        return directory / os.fsdecode(path.removeprefix(HOME))


def _by_directory(paths: Iterable[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Split `paths` into those in the repository and those in the agent's home."""
    in_task, in_home = list[bytes](), list[bytes]()
    for path in paths:
        (in_home if path.startswith(HOME) else in_task).append(path.removeprefix(HOME))
    return in_task, in_home
