"""The first phase of a term: the new leader finds and copies the log that contains every committed entry.

The leader asks every replica to refuse earlier terms. The *best* log among the responses is the one whose last entry
has the highest term, and then the highest index. Once a majority of that log's voters have promised, no earlier
leader can commit anything, and the best log contains all that they did commit (Raft, section 5.4).
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.core.shared_leader import Leader
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogEntries, LogFetch, LogPrepare, LogPromise, LogVoters
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.replica import LogReplica
from wire.ids import PeerId
from wire.time import Instant


def is_fenced(voters: LogVoters, promises: Mapping[str, LogPromise]) -> bool:
    """Whether `promises` include a reliable majority of `voters`.

    If too many are doubtful, all the voters must respond. Nothing better can then be found by waiting.
    """
    reliable = {peer for peer, promise in promises.items() if not promise.is_doubtful}
    return all(
        LogVoters(one).have_majority(reliable) or (bool(one) and all(voter in promises for voter in one))
        for one in voters.sets
    )


class Recovery:
    """Collects promises for one term, and copies the best log."""

    def __init__(self, leader: Leader, replica: LogReplica, peers: LogPeers) -> None:
        self._leader = leader
        self._replica = replica
        self._peers = peers
        self._promises: dict[str, LogPromise] = {}  # of the other replicas
        self._source: str | None = None  # the replica whose log is being copied
        self._after = 0  # the copy continues after this entry

    @property
    def voters(self) -> LogVoters:
        """The voters of the best log so far."""
        return self._best()[1].voters or LogVoters(self._leader.founders)

    @property
    def missing(self) -> list[str]:
        """The voters that have not given a reliable promise."""
        promises = self._all_promises()
        return [peer for peer in self.voters.everyone if peer not in promises or promises[peer].is_doubtful]

    @property
    def has_majority(self) -> bool:
        return is_fenced(self.voters, self._all_promises())

    @property
    def is_from_intact_peers(self) -> bool:
        """Whether this node is doubtful, but every majority includes a reliable replica that has responded."""
        return self._leader.peer in self.missing and not self._is_majority_missing()

    @property
    def may_be_outdated(self) -> bool:
        """Whether every replica that had a committed entry may have lost it.

        This excludes a sole voter, which is doubtful after any new term, but knows whether its disk lost data.
        """
        return len(self.voters.everyone) > 1 and self._is_majority_missing()

    def _is_majority_missing(self) -> bool:
        return any(LogVoters(one).have_majority(self.missing) for one in self.voters.sets)

    @property
    def is_working(self) -> bool:
        """Whether the recovery only needs time, so that naming another leader would not help."""
        return self.has_majority and not self._replica.fetch_failures

    @property
    def is_complete(self) -> bool:
        return self.has_majority and self._best()[0] == self._leader.peer and self._replica.is_covered

    def ask(self, now: Instant, out: Outbox) -> None:
        """Send, or send again, the requests that the recovery is waiting for."""
        replica, is_working = self._replica, self.is_working
        for peer in sorted({*self.voters.everyone, *self._peers.chain_voters()} - {self._leader.peer}):
            self._peers.send(peer, LogPrepare, self._leader.term, is_working, out=out)
        self._request_entries(out)
        if self._promises and self._source is None:
            others = sorted(self._promises)
            replica.fetch_snapshot(PeerId(others[replica.fetch_failures % len(others)]), None, now, out)

    def forget(self, peer: PeerId) -> None:
        """Drop the promise of a replica that is gone, since its log can no longer be copied."""
        self._promises.pop(peer, None)

    def on_promise(self, peer: PeerId, promise: LogPromise, out: Outbox) -> None:
        if promise.term == self._leader.term:
            self._promises[peer] = promise
            if self._source != self._best()[0]:
                self._request_entries(out)

    def on_entries(self, peer: PeerId, entries: LogEntries, now: Instant, out: Outbox) -> None:
        if entries.term != self._leader.term or peer != self._source or peer != self._chosen_source():
            return
        part, before = entries.part, self._after
        if self._replica.accept(part, out):
            self._after = max(before, part.after + len(part.entries))
        else:
            self._after = self._replica.storage.retry_point(part)
            self._replica.fetch_snapshot(peer, part, now, out)
        if self._after != before:
            self._request_entries(out)

    def _request_entries(self, out: Outbox) -> None:
        source = self._chosen_source()
        if source != self._source:
            self._source, self._after = source, self._replica.storage.last
        if source is not None:
            self._peers.send(source, LogFetch, self._leader.term, self._after, out=out)

    def _chosen_source(self) -> str | None:
        """Return the replica to copy from. Without a majority, copying could replace a committed entry."""
        best = self._best()[0]
        return best if best != self._leader.peer and self.has_majority else None

    def _all_promises(self) -> dict[str, LogPromise]:
        storage = self._replica.storage
        own = LogPromise(
            b"", self._leader.term, *self._replica.position(), storage.voters, storage.header.is_doubtful
        )
        return {self._leader.peer: own, **self._promises}

    def _best(self) -> tuple[str, LogPromise]:
        """Return the replica with the best log. This node wins a tie."""
        return max(self._all_promises().items(), key=lambda item: (item[1].last_term, item[1].last))
