"""Prepares a run on the lender's own project, and describes the change that the run proposes."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import astuple, replace

from lending.coding.projects.added_tests import only_adds_tests
from lending.common.threads import in_thread
from lending.protocol.commands.task_commands import ServiceSetting
from lending.protocol.effects.agent_io import (
    MAX_DIFF,
    MAX_TESTS,
    Accepted,
    BasePacked,
    Change,
    Check,
    Pool,
    Project,
    RunTask,
    Start,
)
from lending.storage.chunks import ChunkStore
from wire.errors import UsageError, ZenmeshError
from zenmesh.codes import Code, code_in
from zenmesh.coding.change_requests.commit_packing import CommitPacker, packed_file
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.proposal import Proposal
from zenmesh.coding.change_requests.starting import AcceptedChange, lacking, mergeable, merged
from zenmesh.coding.images.choosing import choose
from zenmesh.coding.images.names import allows, lack_of
from zenmesh.coding.project.project_file import FILE, settings_in
from zenmesh.common.manifest import shown
from zenmesh.common.structs import prepare
from zenmesh.common.test_files import touched_tests
from zenmesh.files import Tell
from zenmesh.files.git.diffing import missing_from, truncation_warning
from zenmesh.files.trees.errors import UnusableChange, some

LOGGER = logging.getLogger("zenmesh.agents")

MAX_WITHHELD = 2000  # the maximum length of the list of withheld paths, in characters
MAX_MISSING = 8  # the most files listed in the borrower's warning about a truncated diff


class OwnProject:
    """The lender's repository that one pool works on. Files under the `hidden` paths never reach an agent."""

    def __init__(self, pool: Pool, store: ChunkStore, hidden: tuple[Path, ...]) -> None:
        self.problem = ""  # why the last copy of the project failed, for the owner
        self._pool, self._store = pool, store
        self._top = Path(os.path.expanduser(pool.works_on))
        self._packer = CommitPacker(self._top, store, hidden)
        self._packing = trio.Lock()

    async def completed(
        self, order: RunTask, on_packed: Callable[[BasePacked], None] = lambda packed: None
    ) -> RunTask:
        """Return the order with the project's files and commands added.

        Raises ZenmeshError, with a message that does not reveal the lender's local paths.
        """
        try:
            if (base := order.files) is None:
                async with self._packing:
                    packed = await in_thread(self._pack, order)
                base = packed.root
            project = project_in(await in_thread(packed_file, base, self._store, FILE), LOGGER.debug)
        except UnusableChange as error:
            self.problem = f"a task of type {self._pool.type} cannot start: {error}"
            raise
        except (OSError, ZenmeshError) as error:
            self.problem = f"agents of type {self._pool.type} failed to copy your project: {error}"
            LOGGER.error("%s", self.problem)
            raise ZenmeshError("failed to copy the lender's project; see the lender's log for details") from error
        self.problem = ""
        if order.files is None:
            on_packed(packed)
        if order.read_only:  # a read-only task needs no setup, and has nothing to check
            return replace(order, files=base, repo=True, project=Project())
        image = packed.start.image if order.files is None else (order.project or Project()).image
        return replace(order, files=base, repo=True, project=replace(project, image=image))

    def _pack(self, order: RunTask) -> BasePacked:
        """Pack the files at the tip of the project's base branch, as the starting point for `order`. This blocks.

        If the order builds on accepted changes that are not in the branch yet, they are merged into the packed files.
        Changes that conflict are skipped.
        """
        repository = OwnRepository(self._top)
        tip = repository.tip(self._pool.start_ref(branch := self._pool.base or repository.default_branch()))
        wanted = lacking(repository, tip, [AcceptedChange(*astuple(one)) for one in order.builds_on])
        changes = mergeable(repository, tip, wanted)
        conflicting = tuple(one.branch for one in wanted if one not in changes)
        root = self._packer.pack_commit(merged(repository, tip, changes), tip)
        withheld = some(list(map(shown, self._packer.withheld)))[:MAX_WITHHELD]
        image = "" if order.read_only else self._image_of(root)
        start = Start(branch, tip, tuple(Accepted(*one) for one in changes), withheld, image, conflicting)
        return BasePacked(run=order.run, root=root, start=start)

    def _image_of(self, base: bytes) -> str:
        """Return the container image configured in the snapshot `base`, pinned to the image's digest. This blocks."""
        read, pool = partial(packed_file, base, self._store), self._pool
        setting = settings_in(read(FILE), FILE, LOGGER.debug).get("image")
        if setting is None and not pool.images:
            return ""
        try:
            image = choose(None if setting is None else str(setting), read, partial(allows, pool.images), LOGGER.info)
        except UsageError as error:
            raise UnusableChange(f"the image of the lender's project cannot be used: {error}") from None
        if why := lack_of(pool.images, image or "", pool.type):
            raise UnusableChange(f"the agent {why}")
        return image or ""


def project_in(text: bytes, warn: Tell) -> Project:
    """Parse the contents of a `.zenmesh.toml`, ignoring its image. Raises UsageError."""
    settings = settings_in(text, FILE, warn) | {"image": ""}
    defaults = msgspec.structs.asdict(Project())
    try:
        services = msgspec.convert(settings.get("services", ()), list[ServiceSetting])
        settings["services"] = list(map(msgspec.structs.astuple, services))
        return msgspec.convert(list((defaults | settings).values()), Project)
    except msgspec.ValidationError:
        raise UsageError(f"{FILE} contains a command or list that is too long") from None


def change_of(
    order: RunTask,
    result: bytes,
    store: ChunkStore,
    tell: Tell,
    ran: Check | None = None,
    unpacked: Sequence[str] = (),
) -> Change | None:
    """Describe the change that `result` makes to the order's files, or return None if it changes nothing.

    `ran` is the outcome of the project's check. `unpacked` contains notes about the agent's files that were left out
    of `result`. This blocks, and raises ZenmeshError.
    """
    assert order.files is not None, "the task order must include the task's files"
    notes, check = list(unpacked), (order.project or Project()).check
    proposal = Proposal(order.files, result, store, notes.append, None if ran is None else ran.passed_on)
    if not (paths := proposal.paths()):
        for note in notes[len(unpacked) :]:  # these notes will not appear in any review
            tell(note)
        return None
    diff, (added, removed) = proposal.diff(MAX_DIFF + 1), proposal.lines()
    tests = [path for path in touched_tests(paths, check) if path != FILE]
    new = {path for path in tests if only_adds_tests(path, proposal.edits[os.fsencode(path)], check)}
    tests.sort(key=new.__contains__)  # so that new tests do not push changed ones out of the list
    start = diff[:MAX_DIFF].decode(errors="replace").encode()[:MAX_DIFF].decode(errors="ignore")
    cut = len(diff.decode(errors="replace").encode()) > MAX_DIFF
    return Change(
        files=len(proposal.changes()),
        diff=start,
        cut=cut,
        added=added,
        removed=removed,
        tests=tuple(shown(os.fsencode(path)) for path in tests[:MAX_TESTS]),
        added_tests=tuple(shown(os.fsencode(path)) for path in tests[:MAX_TESTS] if path in new),
        project_file=any(path.casefold() == FILE for path in paths),
        check=check,
        commits=len(proposal.commits),
        notes=tuple(str(note) for note in (*proposal.unreadable(), *notes) if code_in(note) != Code.UNCHECKED),
        unchecked=next((str(note) for note in notes if code_in(note) == Code.UNCHECKED), ""),
        missing=str(truncation_warning(missing_from(start.encode(), map(os.fsencode, paths)), MAX_MISSING))
        if cut
        else "",
    )


prepare(Project, ServiceSetting)
