"""Makes sure that this replica has the files of every shared task, by fetching the missing ones from other voters.

A task is accepted once a majority has its files, so every later majority includes a voter that has them. To keep that
true, a replica that `lacks_files` neither becomes a voter nor, after it has lost its disk, counts as reliable again.
Files that no voter has any more are ignored, because waiting would not bring them back.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from lending.protocol.shared.directories import SharedDirectories, roots_in, uncommitted_roots
from lending.protocol.shared.entries import Change, ChangeKind
from lending.protocol.transfers.files import Files
from lending.protocol.transfers.service import NOT_OFFERED
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

MAX_FETCHES = 64  # except on the leader, whose lenders are waiting for the files
TRY_AGAIN = seconds(1)
CHECK_EVERY = seconds(3600)


class FileRepair(Service):
    """Follows the TASK_FILES changes since the log's last but one snapshot."""

    def __init__(self, context: Context, log: SharedLog, files: Files, directories: SharedDirectories) -> None:
        self._context = context
        self._log = log
        self._files = files
        self._directories = directories
        self._recent: dict[bytes, None] = {}
        self._older: dict[bytes, None] = {}
        self._missing: dict[bytes, None] = {}
        self._due: dict[bytes, None] = {}  # to be fetched or verified
        self._fetching: set[bytes] = set()
        self._lost: set[bytes] = set()
        self._error = ""  # of the last transfer that has failed

    @property
    def roots(self) -> list[bytes]:
        return list(self._older | self._recent)

    @property
    def lacks_files(self) -> bool:
        """Whether a task in this node's log, committed or not, has files that are not known to be on its disk."""
        uncommitted = uncommitted_roots(self._log, ChangeKind.TASK_FILES)
        return bool(self._missing) or any(map(self._is_missing, uncommitted))

    def _is_missing(self, root: bytes) -> bool:
        return root not in self._directories.stored and root not in self._lost

    def begin(self, now: Instant, out: Outbox) -> None:
        self._due |= self._older | self._recent
        self.fetch_due(now, out)
        self._context.timers.set("verify task files", now + CHECK_EVERY, self.begin)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if (self._fetching or self._lost) and link.peer in self._log.voters():
            self._log.prove_secret(link.peer, out)
            self.chain_grew(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Look for lost files again, because a new or restored voter may have them."""
        self._due |= dict.fromkeys(sorted(self._lost))
        self.fetch_due(now, out)

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._lost:
            why = f"no voter has the files of {len(self._lost)} shared tasks: submit them again when they fail"
            yield Coded(Code.ARCHIVE_TROUBLE, why)
        if self._missing and self._error:
            why = f"this voter lacks the files of {len(self._missing)} shared tasks ({self._error})"
            yield Coded(
                Code.ARCHIVE_TROUBLE, f"{why}, so adding or replacing a voter waits until those tasks are removed"
            )

    def apply(self, change: Change, now: Instant, out: Outbox) -> None:
        """Take the next committed change."""
        if change.kind == ChangeKind.SNAPSHOT:
            self._older, self._recent = self._recent, {}
            self._missing = {root: None for root in self._missing if root in self._older}
            self._lost.intersection_update(self._older)
        elif change.kind == ChangeKind.TASK_FILES:
            self._recent |= (roots := dict.fromkeys(roots_in(change)))
            new = dict.fromkeys(root for root in roots if self._is_missing(root) and root not in self._missing)
            self._missing |= new
            self._due |= new
            self._context.timers.set("fetch task files", now, self.fetch_due)  # later changes may drop them

    def fetch_due(self, now: Instant, out: Outbox) -> None:
        if not self._due:
            return
        is_linked, me = self._context.links.is_established, self._context.me.peer
        sources = sorted(self._log.other_replicas(), key=lambda peer: not is_linked(peer))
        for peer in sources:
            self._log.prove_secret(peer, out)
        while self._due and (len(self._fetching) < MAX_FETCHES or self._log.is_leading):
            del self._due[root := next(iter(self._due))]
            if root not in self._fetching and (root in self._recent or root in self._older):
                self._fetching.add(root)
                self._files.fetch(root, (*sources, me)[0], partial(self._on_fetched, root), now, out)
                for peer in sources[1:]:
                    self._files.fetch(root, peer, lambda *_: None, now, out)

    def _on_fetched(self, root: bytes, error: str, now: Instant, out: Outbox) -> None:
        self._fetching.remove(root)
        self._missing.pop(root, None)
        self._lost.discard(root)
        if error:
            self._directories.stored.pop(root, None)
        else:
            self._directories.note_stored(root)
        if error and (root in self._recent or root in self._older):
            others, self._error = self._log.other_replicas(), error
            if not others or (error.endswith(NOT_OFFERED) and all(map(self._context.links.is_established, others))):
                self._lost.add(root)
            else:
                self._missing[root] = self._due[root] = None
        self._error = self._error if self._missing else ""
        self._context.timers.set("fetch task files", now + TRY_AGAIN * bool(error), self.fetch_due)
