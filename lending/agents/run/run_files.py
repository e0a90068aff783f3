"""The files of one run: its input, its results, and the workspace that is kept for the next turn.

    task/    the borrower's files, overlaid with an earlier attempt's changes and the cached git-ignored files
    state/   the agent's conversation history, plus the cached packages that were installed there

Unchanged repository files come from `kept_trees.py`, and the rest of the workspace from `kept_workspaces.py`. Both
are only caches. A turn reuses the previous turn's directories in place only if the agent's process was kept alive
between the turns (`warm.py`).

Methods raise OSError and ZenmeshError.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from lending.agents.context import SPARE_DISK, AgentContext
from lending.agents.run.git_steps import GitSteps
from lending.common.threads import in_thread
from lending.gateway.private.tokens import BUNDLE
from lending.protocol.effects.agent_io import MAX_RECORDED, Mode, RunEnded, RunTask
from lending.sandbox.packages import is_installed
from lending.sandbox.program import keeps_process
from lending.workspaces import recovery
from lending.workspaces.kept_trees import Key as TreeKey
from lending.workspaces.kept_workspaces import EntryInfo, Key
from lending.workspaces.warm import Hold
from lending.workspaces.workspace import Tell
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.personal.places import DIRECTORY as PERSONAL
from zenmesh.common.manifest import Kind, ManifestError, hashes_of, read_root, shown
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.lender.inventory import await_tick
from zenmesh.files.lender.moving import move_into
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.lender.updating import changed_files, update
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.disk import opened, parent_of, walk
from zenmesh.files.trees.store import Contents, Entries

NEW_WORKSPACE = (
    "This workspace is new. Your edits are here, but files that git ignores, such as installed packages and build "
    "output, are gone."
)
OTHER_WORKSPACE = (
    "This workspace is reused from another turn. Your edits are here, but files that git ignores, such as installed"
    " packages and build output, may be missing or out of date."
)
OTHER_COMMIT = (
    "The user has committed or switched branches since your last turn, and this repository was updated to match. Its"
    " files, commits and `git status` may differ from what you saw before."
)


class RunFiles:
    """Manages an agent's directories for the duration of one run."""

    def __init__(self, order: RunTask, context: AgentContext) -> None:
        self.about = EntryInfo()
        self.is_warm = False  # True if the run has the workspace of an earlier turn or attempt
        self.hold: Hold | None = None  # set if the run has ended, and its files are still in place
        self.packed: list[bytes] = []  # the roots of the changes and histories stored so far
        self._ended: RunEnded | None = None  # the run's final report, with the roots of its changes and history
        self._left: recovery.KeptPaths | None = None
        self._order, self._context, self._space = order, context, context.workspace
        self._store = context.host.chunks
        self._tree: tuple[TreeKey, int] | None = None  # the key and size of a repository that is kept afterwards
        self.ignored: list[bytes] = []  # the ignored paths in `task`, as of the last packing
        self._installed: list[bytes] = []  # the installed packages in `state`
        self._has_other_commit = False  # the repository is at a different commit than its warm process last saw
        pool = context.pool
        self._has_workspace = bool(order.borrower) and pool.confined and not keeps_process(pool)

    @property
    def caps(self) -> files.Caps:
        """The size limits for packing.

        The disk limit alone is not enough, because a sparse file uses no disk space but may take hours to read.
        """
        most = self._context.pool.disk_mib << 20
        return files.Caps(size=most) if most else files.Caps()

    @property
    def continues_conversation(self) -> bool:
        """Whether this run continues a conversation that has had an earlier turn in zenmesh.

        This is False for the first turn after a conversation is imported, because that history was created outside
        zenmesh.
        """
        order = self._order
        if order.repo and order.changes is None and order.conversation == order.task:
            return False  # the first turn's history was imported
        return order.state is not None or order.changes not in (None, order.after and order.after.changes)

    @property
    def workspace_note(self) -> str:
        """A note that tells the agent how the workspace has changed since its last turn, or "" if it has not."""
        if self._has_other_commit:
            return OTHER_COMMIT
        if not self.is_warm:
            return NEW_WORKSPACE if self.continues_conversation else ""
        return "" if self.about.state in (None, self._order.state) else OTHER_WORKSPACE

    def key(self, *name: object) -> Key:
        """Return the cache key for `name`, scoped to this run's borrower and pool."""
        return Key.of(self._order.borrower, self._context.pool.type, self._context.pool.preset, *name)

    # before the agent

    def check_room(self, *roots: bytes | None) -> None:
        """Raise DirectoryError if the files would exceed the disk limit or the free space. This blocks."""
        most = self._context.pool.disk_mib
        size = sum(files.size_of(root, self._store) for root in roots if root is not None)
        if 0 < most << 20 < size:
            raise files.DirectoryError(f"the task's files exceed the disk limit of {most} MiB")
        if size > shutil.disk_usage(self._space.side).free - SPARE_DISK:
            raise files.DirectoryError(f"the lender does not have enough free disk space for {size >> 20} MiB")

    async def receive(self) -> None:
        """Fill the directories with the borrower's files, the earlier changes and the cached workspace."""
        order, space = self._order, self._space
        if self._has_workspace:
            await self._context.host.warm.recall(self._workspace)
        if order.files is not None or self.continues_conversation:
            await in_thread(self.check_room, order.files, order.state, order.changes)
            await self._receive_sent()
        if order.state is not None and self._has_workspace and not self._context.pool.runs_commands:
            await in_thread(self._drop_installs)
        about = self._context.host.workspaces.take(self._workspace, space.kept) if self._has_workspace else None
        if about is not None:
            self.about, self.is_warm = about, True
            if about.pages:  # otherwise the last turn left no build output that an edit would have to be newer than
                await in_thread(self._date_sources)
        if order.changes is not None:
            await in_thread(space.apply, order.changes, self.is_warm and self.about.changes != order.changes)
        if about is not None:
            await in_thread(self.add_kept)

    async def take_over(self, last: RunFiles, git: GitSteps | None = None) -> bool:
        """Try to reuse the files of `last`, the previous turn, which are still in the agent's directories.

        The files are updated in place, and `git` is used to update the repository. Return False if they cannot be
        reused, for example if this run does not continue from exactly the state in which `last` ended.
        """
        order, ended, hold = self._order, last._ended, last.hold
        if ended is None or ended.files is None or hold is None or hold.is_recalled:
            return False
        if (hold.key, ended.state, last._order.repo) != (self._workspace, order.state, order.repo):
            return False
        if order.state is None or order.checkpoint or last._order.checkpoint or not order.saves:
            return False
        space, old = self._space, last._order.files
        if order.changes is None:
            await in_thread(self.check_room, order.files, order.state)
            found = await in_thread(update, space.task, self._store, space.baseline, old, ended.files, order.files)
            if git is not None and order.files is not None:
                await git.follow(order.files, found)
            elif found.in_git:
                return False
            if not await in_thread(await_tick, space.side):  # this disk's timestamps could hide the agent's changes
                return False
            self._has_other_commit = found.in_head
        elif (order.files, order.changes) != (old, ended.files):
            return False
        # An agent watches its personal files, and drops any commands and skills that disappear even briefly.
        unchanged = {PERSONAL} if order.personal == last._order.personal else set()
        unchanged.add(BUNDLE)  # it is mounted as the system's CA store
        self._context.host.trash.take_contents(space.sockets, unchanged)  # the attachments of the last turn
        self.about, self._tree, self.is_warm = last.about, last._tree, True
        last.release()
        return True

    async def _receive_sent(self) -> None:
        order, context, sent = self._order, self._context, self._order.files
        if sent is not None and (key := await self._tree_key()):
            async with context.shared.trees.take(key, sent) as used:
                size = await in_thread(self._space.receive_to_keep, sent, used, context.shared.trees.is_filtered)
            self._tree, sent = (key, size) if size else None, None
        await context.until_loaded()
        await in_thread(partial(self._space.receive, sent, order.state, repo=order.repo))

    async def _tree_key(self) -> TreeKey | None:
        """Return the cache key for this run's repository, or None if the run must not reuse cached files."""
        order = self._order
        # Never reuse files if the process outlives the task: it could keep a file open and modify it after
        # verification.
        if order.files is None or not (order.repo and order.borrower) or keeps_process(self._context.pool):
            return None
        return order.borrower, read_root(await in_thread(self._store.get, order.files)).origin

    async def reuses_tree_of(self, last: RunFiles) -> bool:
        """Return True if this run can reuse the repository files of `last`, and there is enough disk space."""
        with suppress(OSError, ZenmeshError, ManifestError):  # `receive` reports it
            if last._tree is not None and last._tree[0] == await self._tree_key():
                await in_thread(self.check_room, self._order.files, self._order.state, self._order.changes)
                return True
        return False

    def _drop_installs(self) -> None:
        """Remove installed programs and packages from the agent's restored `state` directory.

        That directory may have come from a malicious node, and the agent would execute any programs in it.
        """
        with opened(self._space.state) as home:
            for found in walk(home):
                found.enter = found.path in (b".local", b".local/share") and found.is_directory
                if is_installed(found.path) or (found.path in (b".local", b".local/share") and not found.enter):
                    self._context.host.trash.take(self._space.state / os.fsdecode(found.path))

    def add_result(self, about: EntryInfo) -> None:
        """Move the cached files of a setup command from the staging directory `kept` into the workspace. This blocks.

        `about` is the metadata of their cache entry.
        """
        self.about = about
        self._date_sources()
        self.add_kept()

    def add_kept(self) -> None:
        """Move cached files from the staging directory `kept` into the workspace. This blocks.

        Files that the borrower sent are not overwritten.
        """
        space = self._space
        for name, directory in (("task", space.task), ("home", space.state)):
            if (space.kept / name).exists():
                move_into(space.kept / name, directory, replace=False)
        space.ignore(self.about.made)
        with opened(space.task) as top:
            for path in self.about.directories:
                with suppress(OSError), parent_of(top, path + b"/", made=[]):
                    pass
        self._context.host.trash.take(space.kept)

    def _date_sources(self) -> None:
        """Set each changed file's mtime to the time when its new contents arrived on this node.

        If the borrower's original mtime were kept, a changed file could look older than the cached build output, and
        build tools would skip the rebuild.
        """
        self._note_times()
        self._space.touch(self.about.times, self.about.times)

    def _note_times(self) -> None:
        """Record the current time for each file that has changed since the last turn."""
        if self._order.files is None:
            return
        about, pages = self.about, hashes_of(read_root(self._store.get(self._order.files)).pages)
        sent = changed_files(about.pages, pages, self._store) if about.pages else ()
        about.times = about.times | dict.fromkeys((*sent, *about.changed), time.time_ns())
        about.pages, about.changed = pages, []

    # during and after the agent's work

    def pack_changes(self, tell: Tell, untouched: Untouched | None = None) -> bytes:
        """Pack the changes in the `task` directory, and return their root chunk ID. This blocks."""
        space, ignored = self._space, list[bytes]()
        root = files.pack_changes(
            space.task, self._store, space.baseline, tell, self.caps, ignored.append, self.about.result, untouched
        )
        self.ignored = ignored
        self.packed.append(root)
        return root

    def changes(self) -> bytes:
        """Pack the changes like `pack_changes`, but without reporting omitted files. This blocks."""
        return self.pack_changes(lambda _: None)

    def edits(self, changes: bytes) -> dict[bytes, Edit] | None:
        """Return the per-file edits in `changes`. This blocks.

        Return None if this node lacks the borrower's original files, for example because the run moved here.
        """
        if self._order.files is not None:
            with suppress(ZenmeshError, ManifestError):
                return edits_of(SentTree(self._order.files, self._store), changes, self._store)
        return None

    def tree(self) -> str | None:
        """Return the tree ID of the files that would be returned, or None if it is unknown. This blocks."""
        with suppress(ZenmeshError, OSError):
            if (edits := self.edits(self.changes())) is not None:
                return tree_id(self._order.files or b"", edits)
        return None

    def edited(self) -> list[bytes]:
        """Return the paths of the files that differ from those that the borrower sent. This blocks."""
        changes, contents = self.changes(), Contents(self._store)
        sent = Entries(self._order.files or b"", self._store)
        return [*map(os.fsencode, files.deleted(changes, self._store))] + [
            entry.path
            for entry in files.entries_of(changes, self._store)
            if Blob.stored(entry, contents) != Blob.stored(sent.get(entry.path), contents)
        ]

    def with_changed_paths(self, ended: RunEnded) -> RunEnded:
        """Return a copy of `ended` that lists the paths changed by this run, but not by earlier turns.

        This blocks.
        """
        before, after = self._versions(self._order.changes), self._versions(ended.files)
        paths = sorted({*before, *after})
        if paths and self._order.files is not None:
            with suppress(ZenmeshError, ManifestError):  # a run that has moved here lacks the sent files
                entries, contents = Entries(self._order.files, self._store), Contents(self._store)
                sent = {path: Blob.stored(entries.get(path), contents) for path in paths}
                paths = [one for one in paths if before.get(one, sent[one]) != after.get(one, sent[one])]
        return replace(ended, changed=tuple(map(shown, paths[:MAX_RECORDED])), changed_count=len(paths))

    def _versions(self, changes: bytes | None) -> dict[bytes, Blob | None]:
        """Map each path in `changes` to its blob, or to None if the file was deleted."""
        versions: dict[bytes, Blob | None] = {}
        if changes is not None:
            with suppress(ZenmeshError, ManifestError):
                contents, entries = Contents(self._store), files.entries_of(changes, self._store)
                versions |= dict.fromkeys(map(os.fsencode, files.deleted(changes, self._store)))
                versions |= {one.path: blob for one in entries if (blob := Blob.stored(one, contents))}
        return versions

    def describe(self) -> EntryInfo:
        """Update the workspace's cache metadata (`about`) from this run's files, and return it. This blocks."""
        self._note_times()
        self.about.made, self.about.owner = sorted(self._space.baseline.made), self._order.owner
        return self.about

    def pack_state(self, tell: Tell) -> bytes | None:
        """Pack the agent's `state` directory, excluding installed packages. This blocks.

        Return its root chunk ID, or None if the directory contains nothing but installed packages. For a coding
        agent, a root chunk ID is returned even then.
        """
        installed: list[bytes] = []

        def stays(path: bytes) -> bool:
            if found := self._has_workspace and is_installed(path):
                installed.append(path)
            return found

        root = files.snapshot(self._space.state, self._store, tell, self.caps, stays)
        self._installed = installed
        self.packed.append(root)
        only_installed = (
            installed and self._context.pool.mode is not Mode.ACP and not files.size_of(root, self._store)
        )
        return None if only_installed else root

    async def keep(self, ended: RunEnded, *, workspace: bool, in_place: bool = False) -> None:
        """Cache the run's files for reuse. Call this after the run's results have been packed.

        If `workspace` is true, the workspace is cached for the conversation's next turn. Unchanged repository files
        are cached for later tasks.

        Set `in_place` if the agent's process is still alive. The files then stay in the agent's directories until
        `take_over` or `put_away` is called.
        """
        if (
            workspace
            and self._has_workspace
            and (self._context.pool.mode is Mode.ACP or self.ignored or self._installed or self.about.setup)
        ):
            with suppress(OSError, ZenmeshError):
                self.about.state, self.about.owner = ended.state, self._order.owner
                if self.ignored or self._installed:
                    await in_thread(self._note_sources, ended.files)
                self._left = recovery.KeptPaths(self._workspace, self.about, self.ignored, self._installed)
        if not in_place:
            await self.put_away()
        elif self._left is not None:
            await in_thread(recovery.note, self._space.side, self._left)
            self._ended, self.hold = (
                ended,
                self._context.host.warm.hold(self._workspace, self._context.changes.notify, self._order.owner),
            )

    async def put_away(self, is_awaited: Callable[[], bool] | None = None) -> None:
        """Move the reusable files from the agent's directories to the cache. The agent's process must have exited.

        The callback `is_awaited` returns True while another run is about to use the cached repository files. They are
        not evicted during that time.
        """
        left, tree, self._left, self._tree = self._left, self._tree, None, None
        if self.hold is not None:
            await in_thread(recovery.take_left, self._space.side)
        if left is not None:
            await keep_workspace(self._context, left)
        if tree is not None:
            await self._context.shared.trees.keep(self._space, *tree, is_awaited)
        self.release()

    def release(self) -> None:
        """Release this run's hold on the conversation's workspace, if it has one."""
        if self.hold is not None:
            self._context.host.warm.release(self.hold)
            self.hold = None

    def _note_sources(self, changes: bytes | None) -> None:
        """Update the workspace's cache metadata with the paths that this turn changed.

        If the next turn starts without these changes, the cached build output will be stale. The recorded paths let
        that turn mark the files as modified, so that build tools rebuild the output.
        """
        entries = () if changes is None else files.entries_of(changes, self._store)
        deleted = () if changes is None else map(os.fsencode, files.deleted(changes, self._store))
        about = self.describe()
        about.changes, about.changed = (
            changes,
            [*(one.path for one in entries if one.kind is not Kind.DIRECTORY), *deleted],
        )

    @property
    def _workspace(self) -> Key:
        order = self._order  # what was built on one image may not run on another
        image = [order.project.image] if order.project and order.project.image else []
        return self.key("conversation", order.conversation or order.task, *image)


async def keep_workspace(context: AgentContext, left: recovery.KeptPaths) -> None:
    """Move a workspace from the agent's directories into the cache. The agent's process must have ended."""
    with suppress(OSError, ZenmeshError):
        await in_thread(context.workspace.set_aside, left.ignored, left.installed)
        context.host.workspaces.keep(left.key, context.workspace.kept, left.about)
