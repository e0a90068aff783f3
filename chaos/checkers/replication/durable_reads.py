"""Properties S3, S4: a node builds only on durable data, and signs nothing while its own log may be incomplete.

This guards against two problems at startup:

- After a failed sync, or a kill between a write and its sync, the data that a node reads may exist only in the page
  cache. A power cut would lose that data and everything that depends on it.
- A damaged disk may have lost batches that the node signed. Such a node must sign nothing new until its peers have
  confirmed where its log ends.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.batch import parse
from crdt.ops import Author
from crdt.replica import Row
from mesh.protocol.effects import Effect, Persist, RecordKind, Subscribe
from mesh.protocol.replication.own_log_check import OwnLogCheck

_NEEDED = (".log", ".snap")  # the suffixes of the files that a node's state depends on


class DurableReads(Checker):
    """Checks that a node signs no new batch while its disk may be missing batches that it signed earlier.

    The check runs at the end of each step. It cannot run earlier, because within one step a node may both confirm
    that its log is complete and sign its first new batch.
    """

    name = "footing"
    judges = (Subscribe,)  # marks the start of a process

    def __init__(self) -> None:
        self._signed: dict[Author, dict[int, bytes]] = {}  # the hashes seen, by sequence number
        self._in_doubt: dict[str, list[int]] = {}  # by host: the batches that it signed in this step

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        context = process.node.context
        self._in_doubt.pop(process.host.name, None)
        head = context.replica.head(context.me.author)
        if head is not None:
            self._sees(context.me.author, head.seq, head.hash)
        self._sees(context.me.author, process.node.services.find(OwnLogCheck).beyond, b"")
        for name in process.host.disk.volatile():
            if name.endswith(_NEEDED):
                yield f"the node started from data that is not durable: {name}"

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        if record.kind is RecordKind.BATCH:
            signed = parse(record.body).signed
            author, seq = process.node.context.me.author, signed.header.seq
            if signed.author == author and self._sees(author, seq, signed.hash) and process.in_doubt:
                self._in_doubt.setdefault(process.host.name, []).append(seq)

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        signed = self._in_doubt.pop(process.host.name, [])
        if process.store.doubt and process.host.honest:
            for seq in signed:
                yield (
                    f"the node signed batch {seq}, although its disk may have lost an earlier batch with that number"
                )

    def _sees(self, author: Author, seq: int, digest: bytes) -> bool:
        """Record a batch, and return True if it is newly signed.

        A batch is newly signed if it extends the log or conflicts with a known batch.
        """
        signed = self._signed.setdefault(author, {})
        known = signed.get(seq, b"")
        is_news = seq > max(signed, default=0) or (known != b"" and known != digest)
        signed[seq] = digest or known
        return is_news
