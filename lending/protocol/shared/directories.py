"""Copies the saved progress of shared tasks to the other voters, and keeps their files (see `task_files.py`).

Saved progress is a directory, which can be too large for the log. The leader logs only its root hash, and each voter
fetches it from the leader. The task keeps its previous progress until the connected voters have the new one.

An agent is never told that its progress is stored, so a leader that lacks a directory lets the task start over.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial

from lending.protocol.shared.entries import Change, ChangeKind, ChangeReader
from lending.protocol.shared.messages import ProgressCopied
from lending.protocol.transfers.files import Arrived, Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh.common.manifest import MAX_SIZE

ROOT_BYTES = 32
WAIT_FOR_VOTERS = seconds(5)
OFFER_EVERY = seconds(2)  # to voters that have connected since
ERASE_AFTER = seconds(2)  # a snapshot is followed by the changes that list what is still needed

Enter = Callable[[Call, Instant, Outbox], None]  # runs a call as a step of the fleet's borrower


class SharedDirectories(Service):
    """Keeps the directories that the log has listed since its last but one snapshot."""

    def __init__(self, context: Context, log: SharedLog, files: Files) -> None:
        self._context = context
        self._log = log
        self._files = files
        self._recent: dict[bytes, None] = {}
        self._older: dict[bytes, None] = {}
        self._erasing = 0  # the number of snapshots that must still delete the directories that they drop
        self._fetching: set[bytes] = set()
        self._offered: dict[PeerId, set[bytes]] = {}
        self._dropped: list[bytes] = []  # to be deleted
        self.stored: dict[bytes, int] = {}  # the sizes of the directories that are known to be complete on this node
        self.on_copied: Callable[[bytes, PeerId, Instant, Outbox], None] = lambda *_: None
        self._awaited: dict[Call, tuple[bytes, set[PeerId]]] = {}  # the voters that have not confirmed a root
        files.keep_found("shared tasks", self._needed)

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.PROGRESS_COPIED: Inbound(ProgressCopied, self._on_copied)}

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._log.base:  # the node may have stopped between the two snapshots of an erasure
            self._erasing = max(self._erasing, 1)

    def apply(self, change: Change, now: Instant, out: Outbox) -> None:
        """Take the next committed change."""
        if change.kind == ChangeKind.SNAPSHOT:
            dropped, self._older, self._recent = self._older, self._recent, {}
            self.stored = {root: size for root, size in self.stored.items() if root in self._older}
            if self._erasing:
                self._erasing -= 1
                self._dropped += dropped
                self._context.timers.set("erase directories", now + ERASE_AFTER, self._erase)
        elif change.kind in (ChangeKind.DIRECTORIES, ChangeKind.TASK_FILES):
            roots = roots_in(change)
            self._recent |= dict.fromkeys(roots)
            if (leader := self._log.leader()) is not None and leader.peer != self._context.me.peer:
                for root in roots if change.kind == ChangeKind.DIRECTORIES else ():
                    self._fetching.add(root)
                    self._files.fetch(root, leader.peer, partial(self._confirm, root, leader.peer), now, out)
            self._offer(now, out)

    def erase_outdated(self) -> bool:
        """Delete the directories that no task needs, by the second snapshot from now. Return True if any are kept."""
        self._erasing = 2
        return bool(self._older or self._recent)

    def _erase(self, now: Instant, out: Outbox) -> None:
        dropped, self._dropped = self._dropped, []
        self._offer(now, out)  # an offered directory cannot be deleted
        self._files.delete(dropped, None, now, out)  # except those that are still needed

    def note_stored(self, root: bytes) -> None:
        """Record that a directory is complete. Its size is known only in the callback of its `fetch`."""
        self.stored[root] = self._files.size(root) or self.stored.get(root, 0)

    def _needed(self, now: Instant) -> Iterator[bytes]:
        """Yield the directories to keep. After a restart, no entry counts as committed until there is a leader."""
        yield from self._older | self._recent
        yield from uncommitted_roots(self._log, ChangeKind.DIRECTORIES, ChangeKind.TASK_FILES)

    def check(self, root: bytes, done: Arrived, now: Instant, out: Outbox) -> None:
        """Call `done` with an error if this node lacks part of the directory."""
        if root in self._fetching:
            done("the previous leader was still sending it", now, out)
        else:
            self._files.fetch(root, self._context.me.peer, done, now, out)

    def offer_new(self, root: bytes, now: Instant, out: Outbox) -> None:
        """Keep and offer a complete directory that this leader is about to log."""
        self._recent[root] = None
        self.note_stored(root)
        self._offer(now, out)

    def await_copies(self, root: bytes, done: Call, now: Instant, out: Outbox) -> None:
        """Call `done` when the connected voters have fetched a new directory."""
        self._awaited[done] = root, (voters := set(self._log.followers()))
        wait = WAIT_FOR_VOTERS if voters else 1
        self._context.timers.set(("progress copies", done), now + wait, partial(self._end_wait, done))

    def _offer(self, now: Instant, out: Outbox) -> None:
        kept = {*self._older, *self._recent}
        wanted = {link.peer: kept for link in self._context.links.members() if self._log.is_replica(link)}
        for peer in self._offered | wanted:
            before, after = self._offered.get(peer, set()), wanted.get(peer, set())
            for root in sorted(before - after):
                self._files.withdraw(root, peer)
            for root in sorted(after - before):
                self._files.offer(root, peer)
        self._offered = wanted
        if kept:
            self._context.timers.set("offer progress", now + OFFER_EVERY, self._offer)

    def _confirm(self, root: bytes, leader: PeerId, error: str, now: Instant, out: Outbox) -> None:
        self._fetching.discard(root)
        if not error:
            self.note_stored(root)
            out.send(leader, Channel.MESH, MessageType.PROGRESS_COPIED, ProgressCopied(root))

    def _on_copied(self, link: Link, copied: ProgressCopied, now: Instant, out: Outbox) -> None:
        self.on_copied(copied.root, link.peer, now, out)
        for done, (root, voters) in list(self._awaited.items()):
            if root == copied.root:
                voters.discard(link.peer)
                if not voters:
                    self._end_wait(done, now, out)

    def _end_wait(self, done: Call, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("progress copies", done))
        del self._awaited[done]
        done(now, out)


class FleetFiles:
    """Implements `Files` for the fleet's borrower. `SharedDirectories` decides how long directories are kept."""

    def __init__(self, files: Files, directories: SharedDirectories, enter: Enter) -> None:
        self._files = files
        self._directories = directories
        self._enter = enter
        self._offered: Counter[tuple[bytes, PeerId]] = Counter()
        self.unlogged: list[bytes] = []  # roots for the next DIRECTORIES change

    def fetch(
        self, root: bytes, peer: PeerId, done: Arrived, now: Instant, out: Outbox, limit: int = MAX_SIZE
    ) -> None:
        def arrived(error: str, then: Instant, late: Outbox) -> None:
            if error:
                done(error, then, late)
            else:
                self.announce(root, then, late)
                self._directories.await_copies(root, partial(self._enter, partial(done, "")), then, late)

        self.fetch_here(root, peer, arrived, now, out, limit)

    def fetch_here(self, root: bytes, peer: PeerId, done: Arrived, now: Instant, out: Outbox, limit: int) -> None:
        """Fetch a directory without copying it to the other voters."""
        self._files.fetch(root, peer, self._as_step(done), now, out, limit)

    def announce(self, root: bytes, now: Instant, out: Outbox) -> None:
        """Make the other voters fetch a directory that this node has."""
        self._directories.offer_new(root, now, out)
        self.unlogged.append(root)

    def total_size(self, roots: Iterable[bytes]) -> int:
        """Return the size of those directories that the voters keep, and that this node has."""
        return sum(self._directories.stored.get(root, 0) for root in roots)

    def check(self, root: bytes, done: Arrived, now: Instant, out: Outbox) -> None:
        self._directories.check(root, self._as_step(done), now, out)

    def _as_step(self, done: Arrived) -> Arrived:
        return lambda error, now, out: self._enter(partial(done, error), now, out)

    def offer(self, root: bytes, peer: PeerId) -> None:
        self._offered[root, peer] += 1
        self._files.offer(root, peer)

    def withdraw(self, root: bytes, peer: PeerId, *, arrived: bool = True) -> None:
        if self._offered[root, peer]:
            self._offered -= Counter([(root, peer)])
            self._files.withdraw(root, peer, arrived=arrived)

    def withdraw_all(self) -> None:
        for root, peer in list(self._offered.elements()):
            self.withdraw(root, peer, arrived=False)

    def size(self, root: bytes) -> int:
        return self._files.size(root)

    def permille(self, root: bytes) -> int:
        return self._files.permille(root)

    def served(self, root: bytes, peer: PeerId) -> int:
        return self._files.served(root, peer)

    def keep_found(self, owner: str, find: Callable[[Instant], Iterable[bytes]]) -> None:
        pass

    def cache_found(self, find: Callable[[], Iterable[bytes]]) -> None:
        pass

    def delete(self, roots: Iterable[bytes], done: Call | None, now: Instant, out: Outbox) -> None:
        if done is not None:
            done(now, out)


def uncommitted_roots(log: SharedLog, *kinds: ChangeKind) -> Iterator[bytes]:
    reader = ChangeReader()
    for index in range(log.commit + 1, log.last + 1):
        if (change := reader.add(index, log.entry(index))) is not None and change.kind in kinds:
            yield from roots_in(change)


def roots_in(change: Change) -> list[bytes]:
    data = change.data
    return [data[at : at + ROOT_BYTES] for at in range(0, len(data), ROOT_BYTES)]
