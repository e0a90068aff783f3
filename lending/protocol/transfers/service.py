"""Transfers directories between nodes: all task directories, results and checkpoints.

    receiver                                        sender
      │                                               │  offer(root, receiver)
      │ CHUNK_REQUEST(root, [root]) ────────────────► │  on MESH
      │ ◄──────────────────────────────── CHUNK(root) │  on BULK, a separate channel: probes and votes overtake it
      │ CHUNK_REQUEST(root, [missing chunks]) ──────► │  again for each chunk that arrives

The receiver drives the transfer: it requests the chunks that its store is missing, and only as many at a time as keep
the path busy. A lost connection therefore wastes few chunks, and a transfer resumes where it stopped after a
reconnection or restart. Each chunk is checked against its hash before it is stored. Disk access uses orders
(`lending.protocol.effects.chunk_io`).

If the two nodes have exchanged directories before (`bases.py`), the sender replies with DELTA instead of the first
CHUNK. A delta contains the root and the other new chunks, compressed against the chunks that they replace. If only a
few files were edited, the delta completes the transfer.

A peer can fetch only the directories that were offered to it. The sending rate is limited by `PACE`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import msgspec

from lending.protocol.effects.chunk_io import (
    ChunkRead,
    ChunksDeleted,
    ChunkStored,
    DeleteChunks,
    DropChunks,
    FindMissing,
    MissingFound,
    ReadChunk,
    StoreChunk,
    StoreDelta,
)
from lending.protocol.transfers.bases import USED, Bases
from lending.protocol.transfers.files import Arrived
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.messages import MAX_CHUNKS, Chunk, ChunkRequest
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.delta import Delta
from wire.errors import Offence, ProtocolViolation, StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh.common.manifest import CHUNK, MAX_SIZE

PATIENCE = seconds(60)  # a transfer without progress is given up after this
SILENCE = seconds(20)  # a missing chunk is requested again after this, while the pace is unknown
LATE = seconds(2)  # with a known pace: added to the time that all requested chunks should take
CHECK = seconds(1)  # between two checks of a transfer
MIN_WINDOW = 2  # chunks in flight: the one arriving, and the next
# The minimum interval between chunks sent to one peer. Each chunk needs a request, and a peer may send 500 requests a
# second.
PACE = seconds(1) // 400
BURST = seconds(0.1)  # how far a sender may be ahead of its pace
READS = 2  # concurrent chunk reads per peer
MAX_QUEUE = 4 * MAX_CHUNKS  # the most chunks that one peer may have requested
OVERHEAD = 256 * CHUNK  # bytes that a directory may use beyond its limit: pages, and unused parts of chunks
SWEEP = seconds(15 * 60)  # between two sweeps for unused chunks
SWEEP_BYTES = 1024 * CHUNK  # a sweep comes sooner once this much has arrived, since a peer could fill the disk
DELETE_AGAIN = seconds(0.5)  # the retry delay after a deletion found chunks in use
# This long after a deletion, the store's grace period for chunks without a directory has ended.
DELETE_REST = seconds(3700)
NOT_OFFERED = "no longer offers the directory"  # ends the error if the source says that it lacks a chunk


@dataclass(slots=True)
class _Fetch:
    root: bytes
    sources: list[PeerId]  # the peers that offered it; the first is asked
    done: list[Arrived]
    progress: Instant  # when something last arrived
    limit: int  # the maximum size of its files, in bytes
    received: int = 0  # bytes of chunks
    wanted: deque[bytes] = field(default_factory=deque)
    asked: dict[bytes, Instant] = field(default_factory=dict)
    storing: int = 0
    listing: bool = False  # the disk is being searched for missing chunks
    refused: bool = False  # the source does not have it now; it is asked again at the next check
    takes_delta: bool = True  # only one delta is accepted, because a delta may need a base that has been deleted
    root_from: PeerId | None = None


@dataclass(slots=True)
class _Source:
    """Latency and throughput measurements for the network path from one peer."""

    flying: int = 0  # requested chunks that have not arrived
    owed: int = 0  # like `flying`, plus the abandoned requests: their chunks may still come
    shortest: Instant | None = None  # the shortest time from a request to its answer
    latest: Instant | None = None  # when the last chunk arrived, if more were in flight
    interval: Instant | None = None  # between two large chunks, smoothed

    def window(self) -> int:
        """Return the number of outstanding chunk requests needed to keep the network path busy.

        This is the number of chunks that can arrive during one round trip, plus two: the chunk that is currently
        arriving and the next one.
        """
        if not self.interval or self.shortest is None:
            return MIN_WINDOW
        return min(MAX_CHUNKS, MIN_WINDOW + self.shortest // self.interval)

    def silence(self) -> Instant:
        """Return how long to wait for a chunk before assuming that the request or its answer was lost."""
        return SILENCE if self.interval is None else min(SILENCE, LATE + 2 * MAX_CHUNKS * self.interval)

    def arrived(self, size: int, asked: Instant, now: Instant) -> None:
        """Update the path's measurements with a chunk that has arrived."""
        self.flying -= 1
        self.shortest = now - asked if self.shortest is None else min(self.shortest, now - asked)
        if self.latest is not None and size > CHUNK // 2:
            took = now - self.latest
            self.interval = took if self.interval is None else (3 * self.interval + took) // 4
        self.latest = now if self.flying else None


@dataclass(slots=True)
class _Client:
    offered: dict[bytes, int] = field(default_factory=dict)  # how often each root was offered
    served: dict[bytes, int] = field(default_factory=dict)  # bytes of each
    queue: deque[tuple[bytes, bytes]] = field(default_factory=deque)  # (root, name)
    reading: dict[tuple[bytes, bytes], None] = field(default_factory=dict)  # pending disk reads
    paced: Instant = 0  # the time at which the chunks sent so far are due at `PACE`
    takes_delta: set[bytes] = field(default_factory=set)  # for these roots in `queue`


@dataclass(slots=True)
class _Deletion:
    roots: list[bytes] = field(default_factory=list)
    done: list[Call] = field(default_factory=list)


class Transfers(Service):
    """Implements `Files`: fetches directories, and serves those that were offered."""

    name = "transfers"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._fetches: dict[bytes, _Fetch] = {}
        self._sources: dict[PeerId, _Source] = {}
        self._clients: dict[PeerId, _Client] = {}
        self._bases = Bases()
        self._finders: dict[str, Callable[[Instant], Iterable[bytes]]] = {}
        self._arrived = MissingFound(root=b"")  # the last directory that was completed
        self._storing = 0  # chunks that arrived but are not on disk yet
        self._unswept = 0  # bytes received since the last sweep
        self._cached: list[Callable[[], Iterable[bytes]]] = []
        self._deletions: deque[_Deletion] = deque()  # the one in progress, and the next

    def fetch(
        self, root: bytes, peer: PeerId, done: Arrived, now: Instant, out: Outbox, limit: int = MAX_SIZE
    ) -> None:
        if peer == FLEET_PEER:
            peer = self._context.fleet_host or peer
        self._sources.setdefault(peer, _Source())
        fetch = self._fetches.get(root)
        if fetch is not None:
            fetch.done.append(done)
            fetch.limit = max(fetch.limit, limit)
            if peer not in fetch.sources:
                fetch.sources.append(peer)
            return
        fetch = self._fetches[root] = _Fetch(root, [peer], [done], now, limit)
        self._find_missing(fetch, out)
        self._check_later(fetch, now)

    def offer(self, root: bytes, peer: PeerId) -> None:
        offered = self._clients.setdefault(peer, _Client()).offered
        offered[root] = offered.get(root, 0) + 1

    def withdraw(self, root: bytes, peer: PeerId, *, arrived: bool = True) -> None:
        client = self._clients.get(peer)
        if client is None or root not in client.offered:
            return
        client.offered[root] -= 1
        if not client.offered[root]:
            del client.offered[root]
            if not arrived:
                self._drop_base(root)
            client.served.pop(root, None)

    def size(self, root: bytes) -> int:
        return self._arrived.size if self._arrived.root == root else 0

    def permille(self, root: bytes) -> int:
        if (fetch := self._fetches.get(root)) is None:
            return 1000
        return 1000 * fetch.received // (fetch.received + CHUNK * max(1, len(fetch.wanted) + len(fetch.asked)))

    def served(self, root: bytes, peer: PeerId) -> int:
        client = self._clients.get(peer)
        return 0 if client is None else client.served.get(root, 0)

    def keep_found(self, owner: str, find: Callable[[Instant], Iterable[bytes]]) -> None:
        self._finders[owner] = find

    def cache_found(self, find: Callable[[], Iterable[bytes]]) -> None:
        self._cached.append(find)

    def delete(self, roots: Iterable[bytes], done: Call | None, now: Instant, out: Outbox) -> None:
        self._context.timers.set((self.name, "rest"), now + DELETE_REST, partial(self._queue_deletion, (), None))
        self._queue_deletion(roots, done, now, out)

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.CHUNK_REQUEST: Inbound(ChunkRequest, self._on_request),
            MessageType.CHUNK: Inbound(Chunk, self._on_chunk),
            MessageType.DELTA: Inbound(Delta, self._on_delta),
        }

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {
            MissingFound: self._on_missing,
            ChunkStored: self._on_stored,
            ChunkRead: self._on_read,
            ChunksDeleted: self._on_deleted,
            Departed: self._on_departed,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.BASES:
            self._bases.restore(body)
        return kind is RecordKind.BASES

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        under_way = {(peer, root) for peer, client in self._clients.items() for root in client.served}
        return [(RecordKind.BASES, record) for record in self._bases.records(without=under_way)]

    def stop(self, now: Instant, out: Outbox) -> None:
        for kind, body in self.records():
            out.persist(kind, body)

    def begin(self, now: Instant, out: Outbox) -> None:
        self._sweep_later(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Resume the transfers with a peer that has connected.

        The new connection may replace an earlier one whose loss this node never noticed.
        """
        self._cut_off(link.peer)
        self._ask(link.peer, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._cut_off(link.peer)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        """Fail each fetch whose sources have all left the federation."""
        self._bases.forget(departed.peers)
        for fetch in list(self._fetches.values()):
            if all(peer in departed.peers for peer in fetch.sources) and self._fetches.get(fetch.root) is fetch:
                self._finish(
                    fetch, f"this node and {departed.name} are no longer members of the same federation", now, out
                )

    # receiving

    def _find_missing(self, fetch: _Fetch, out: Outbox) -> None:
        fetch.listing = True
        out.add(Instruct(order=FindMissing(root=fetch.root, limit=fetch.limit)))

    def _on_missing(self, found: MissingFound, now: Instant, out: Outbox) -> None:
        fetch = self._fetches.get(found.root)
        if fetch is None:
            return
        fetch.listing = False
        if found.error or not found.names:
            self._arrived = found
            if fetch.root_from is not None and not found.error:
                self._bases.add(fetch.root_from, fetch.root, has_origin=found.has_origin)
            self._finish(fetch, found.error, now, out)
            return
        fetch.wanted.extend(found.names)
        if fetch.sources == [self._context.me.peer]:
            self._finish(fetch, "part of the directory is missing on this node", now, out)
        else:
            self._ask(fetch.sources[0], now, out)

    def _ask(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Request more chunks from `peer`, until the window of outstanding requests is full.

        The requests are divided evenly among the directories that are being fetched from that peer.
        """
        source = self._sources.get(peer)
        if source is None or not self._context.links.is_established(peer):
            return
        fetches = [one for one in self._fetches.values() if one.sources[0] == peer and one.wanted and not one.refused]
        asked: dict[bytes, list[bytes]] = {}
        room = min(source.window(), MAX_CHUNKS - self._storing) - source.flying  # a slow disk slows the sender down
        while fetches and room > 0:
            room -= 1
            fetch = min(fetches, key=lambda one: len(one.asked))
            name = fetch.wanted.popleft()
            fetch.asked[name] = now
            asked.setdefault(fetch.root, []).append(name)
            source.flying += 1
            source.owed += 1
            if not fetch.wanted:
                fetches.remove(fetch)
        for root, names in asked.items():
            takes_delta = root in names and self._fetches[root].takes_delta and bool(self._bases.of(peer))
            out.send(peer, Channel.MESH, MessageType.CHUNK_REQUEST, ChunkRequest(root, tuple(names), takes_delta))

    def _on_chunk(self, link: Link, chunk: Chunk, now: Instant, out: Outbox) -> None:
        if (fetch := self._answered(link, chunk.root, chunk.name, len(chunk.data or b""), now)) is None:
            return
        if chunk.data is None:
            fetch.refused = True
            fetch.wanted.appendleft(chunk.name)
        else:
            order = StoreChunk(peer=link.peer, root=chunk.root, name=chunk.name, data=chunk.data)
            self._store(fetch, order, len(chunk.data), now, out)
        self._ask(link.peer, now, out)

    def _on_delta(self, link: Link, delta: Delta, now: Instant, out: Outbox) -> None:
        if (fetch := self._answered(link, delta.root, delta.root, delta.size, now)) is None:
            return
        if fetch.takes_delta:
            fetch.takes_delta = False
            order = StoreDelta(peer=link.peer, delta=delta, bases=self._bases.of(link.peer), limit=fetch.limit)
            self._store(fetch, order, delta.size, now, out)
        else:  # it may answer a repeated request, but does not count as progress
            fetch.refused = True
            fetch.wanted.appendleft(delta.root)
        self._ask(link.peer, now, out)

    def _answered(self, link: Link, root: bytes, name: bytes, size: int, now: Instant) -> _Fetch | None:
        """Record the arrival of a requested chunk, and return the fetch that is waiting for it, if any.

        Raises ProtocolViolation if the peer sent a chunk that was never requested.
        """
        source = self._sources.get(link.peer)
        if source is None or not source.owed:
            if now < link.since + PATIENCE:  # may be a late answer to a request from before our restart
                self._context.counters["late_chunks"] += 1
                return None
            raise ProtocolViolation("received a chunk that was not requested")
        source.owed -= 1
        fetch = self._fetches.get(root)
        if fetch is None or fetch.sources[0] != link.peer or name not in fetch.asked:
            self._context.counters["late_chunks"] += 1
            return None
        source.arrived(size, fetch.asked.pop(name), now)
        return fetch

    def _store(self, fetch: _Fetch, order: StoreChunk | StoreDelta, size: int, now: Instant, out: Outbox) -> None:
        fetch.progress = now
        fetch.storing += 1
        self._storing += 1
        self._context.counters["chunk_bytes_received"] += size
        out.add(Instruct(order=order))
        self._count(fetch, size, now, out)

    def _count(self, fetch: _Fetch, size: int, now: Instant, out: Outbox) -> None:
        fetch.received += size
        self._unswept += size
        if self._unswept >= SWEEP_BYTES:
            self._sweep(now, out)

    def _on_stored(self, stored: ChunkStored, now: Instant, out: Outbox) -> None:
        self._storing -= 1
        fetch = self._fetches.get(stored.root)
        if fetch is not None:
            fetch.storing -= 1
            self._count(fetch, stored.unpacked, now, out)
            if stored.name == fetch.root:
                fetch.root_from = None if stored.wrong else stored.peer
            if stored.error:
                self._finish(fetch, stored.error, now, out)
            elif stored.wrong:
                self._drop_source(fetch, stored, now, out)
            elif fetch.received > fetch.limit + OVERHEAD:
                self._finish(
                    fetch, "received much more chunk data than the directory's file sizes account for", now, out
                )
            elif not (fetch.wanted or fetch.asked or fetch.storing or fetch.listing):
                self._find_missing(fetch, out)
        for peer in self._sources:
            self._ask(peer, now, out)

    def _drop_source(self, fetch: _Fetch, stored: ChunkStored, now: Instant, out: Outbox) -> None:
        """Stop asking a source that sent something other than the requested chunk."""
        liar = PeerId(stored.peer)
        out.blame(liar, Offence.PROTOCOL, "received a chunk that does not match its hash")
        fetch.wanted.append(stored.name)
        if liar == fetch.sources[0]:
            self._requeue(fetch)
        if len(fetch.sources) > 1 and liar in fetch.sources:
            fetch.sources.remove(liar)
        elif liar in fetch.sources:
            why = f"{self._context.name_of_peer(liar)} sent data that does not match the directory it offered"
            self._finish(fetch, why, now, out)

    def _requeue(self, fetch: _Fetch) -> None:
        """Mark the outstanding chunks to be requested again."""
        self._sources[fetch.sources[0]].flying -= len(fetch.asked)
        fetch.wanted.extendleft(reversed(fetch.asked))
        fetch.asked.clear()

    def _cut_off(self, peer: PeerId) -> None:
        """Treat all chunks in transit from or to `peer` as lost."""
        for fetch in self._fetches.values():
            if fetch.sources[0] == peer:
                self._requeue(fetch)
        if peer in self._sources:
            self._sources[peer].latest = None
        if peer in self._clients:
            self._clients[peer].queue.clear()
            self._clients[peer].takes_delta.clear()
            self._clients[peer].reading.clear()

    def _check_later(self, fetch: _Fetch, now: Instant) -> None:
        self._context.timers.set((self.name, fetch.root), now + CHECK, partial(self._check, fetch))

    def _check(self, fetch: _Fetch, now: Instant, out: Outbox) -> None:
        """Check on a directory transfer and, if needed, repeat its requests, try another source, or give up."""
        busy = fetch.listing or fetch.storing > 0
        if not busy and now >= fetch.progress + PATIENCE:
            self._finish(fetch, self._why_not(fetch), now, out)
            return
        asked = max(fetch.asked.values(), default=now)
        silent = now >= max(asked, fetch.progress) + self._sources[fetch.sources[0]].silence()
        if silent or fetch.refused or not self._context.links.is_established(fetch.sources[0]):
            self._requeue(fetch)
            fetch.refused = False
            fetch.sources.append(fetch.sources.pop(0))
            self._ask(fetch.sources[0], now, out)
        self._check_later(fetch, now)

    def _why_not(self, fetch: _Fetch) -> str:
        peer, seconds_ = fetch.sources[0], PATIENCE // seconds(1)
        if not self._context.links.is_established(peer):
            return f"{self._context.name_of_peer(peer)} could not be reached for {seconds_} s"
        if fetch.refused:
            return f"{self._context.name_of_peer(peer)} {NOT_OFFERED}"
        return f"received no data from {self._context.name_of_peer(peer)} for {seconds_} s"

    def _finish(self, fetch: _Fetch, error: str, now: Instant, out: Outbox) -> None:
        self._requeue(fetch)
        del self._fetches[fetch.root]
        self._context.timers.cancel((self.name, fetch.root))
        self._context.counters["transfers_failed" if error else "transfers_done"] += 1
        for done in fetch.done:
            done(error, now, out)

    # sending

    def _on_request(self, link: Link, request: ChunkRequest, now: Instant, out: Outbox) -> None:
        client = self._clients.setdefault(link.peer, _Client())
        asked = [(request.root, name) for name in request.names]
        new = [one for one in asked if one not in client.queue and one not in client.reading]
        if len(client.queue) + len(new) > MAX_QUEUE:
            raise ProtocolViolation(f"more than {MAX_QUEUE} chunks were requested concurrently")
        client.queue.extend(new)
        if request.takes_delta and (request.root, request.root) in new:
            client.takes_delta.add(request.root)
        self._serve(link.peer, client, now, out)

    def _serve(self, peer: PeerId, client: _Client, now: Instant, out: Outbox) -> None:
        """Read and send the chunks that a peer has requested, subject to the rate limit.

        Short bursts (BURST) are allowed.
        """
        while client.queue and len(client.reading) < READS:
            if client.paced > now + BURST:
                again = client.paced - BURST
                self._context.timers.set((self.name, peer), again, partial(self._serve, peer, client))
                return
            client.paced = max(client.paced, now) + PACE
            root, name = client.queue.popleft()
            bases = self._bases.of(peer, USED) if name == root and root in client.takes_delta else ()
            client.takes_delta.discard(name)
            if self._is_offered(root, peer):
                client.reading[root, name] = None
                out.add(Instruct(order=ReadChunk(peer=peer, root=root, name=name, bases=bases)))
            else:
                out.send(peer, Channel.BULK, MessageType.CHUNK, Chunk(root, name, None).encoded())

    def _is_offered(self, root: bytes, peer: PeerId) -> bool:
        """Return True if the directory `root` is offered to `peer`, or to a borrower that `peer` represents."""
        fleet = [FLEET_PEER] if peer == self._context.fleet_host else []
        clients = map(self._clients.get, (peer, *self._context.speaks_for(peer)[1:], *fleet))
        return any(client is not None and root in client.offered for client in clients)

    def _drop_base(self, root: bytes) -> None:
        """Stop using the directory `root` as a delta base for peers that lost access while fetching it.

        Such a peer may have only part of the directory. A delta based on that directory could reveal the other parts.
        """
        for peer, client in self._clients.items():
            if root in client.served and not self._is_offered(root, peer):
                self._bases.discard(peer, root)

    def _on_read(self, read: ChunkRead, now: Instant, out: Outbox) -> None:
        client = self._clients[read.peer]
        if (read.root, read.name) not in client.reading:
            return  # the requesting connection was lost, and the peer may have restarted since
        del client.reading[read.root, read.name]
        data = read.data if self._is_offered(read.root, read.peer) else None
        delta = None if data is None else read.delta
        if data is not None:
            size = len(data) if delta is None else delta.size
            client.served[read.root] = client.served.get(read.root, 0) + size
            self._context.counters["chunk_bytes_sent"] += size
            if read.name == read.root:
                self._bases.add(read.peer, read.root, has_origin=read.has_origin)
        if delta is None:
            out.send(read.peer, Channel.BULK, MessageType.CHUNK, Chunk(read.root, read.name, data).encoded())
        else:
            out.send(read.peer, Channel.BULK, MessageType.DELTA, delta)
        self._serve(read.peer, client, now, out)

    # garbage collection

    def _sweep_later(self, now: Instant) -> None:
        self._context.timers.set((self.name,), now + SWEEP, self._sweep)

    def _sweep(self, now: Instant, out: Outbox) -> None:
        self._unswept = 0
        with suppress(StoreError):
            out.add(Instruct(order=DropChunks(keep=tuple(sorted(self._needed(now))))))
        self._sweep_later(now)

    def _needed(self, now: Instant) -> set[bytes]:
        """Return the directories that must be kept. Raises StoreError."""
        needed = set(self._fetches) | {root for client in self._clients.values() for root in client.offered}
        return needed | {root for find in self._finders.values() for root in find(now)}

    def _queue_deletion(self, roots: Iterable[bytes], done: Call | None, now: Instant, out: Outbox) -> None:
        if len(self._deletions) < 2:
            self._deletions.append(_Deletion())
        self._deletions[-1].roots += roots
        self._deletions[-1].done += filter(None, [done])
        if len(self._deletions) == 1:
            self._delete(now, out)

    def _delete(self, now: Instant, out: Outbox) -> None:
        try:
            keep = self._needed(now) | {root for find in self._cached for root in find()}
        except StoreError:
            self._on_deleted(ChunksDeleted(done=False), now, out)
        else:
            out.add(Instruct(order=DeleteChunks(roots=tuple(self._deletions[0].roots), keep=tuple(sorted(keep)))))

    def _on_deleted(self, deleted: ChunksDeleted, now: Instant, out: Outbox) -> None:
        if not deleted.done:
            self._context.timers.set((self.name, "delete"), now + DELETE_AGAIN, self._delete)
            return
        finished = self._deletions.popleft()
        if self._deletions:
            self._delete(now, out)
        for done in finished.done:
            done(now, out)
