"""Copies the surviving voters' best log to the node that is about to recover the fleet in a new federation.

    survey ──a majority is intact and has no quorum──► seal ──► copy the best log ──► complete
       └──────────────────────otherwise──────────────────────► copy the best log ──► possibly outdated

This is not an election, and nobody leads the old log afterwards. A *sealed* replica refuses every term permanently.
Once a majority is sealed, the old federation can commit nothing even if its lost voters return, and the best log
among them has everything that it did commit. A replica keeps its first seal, so only one recovery can be complete.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogReport, LogSurvey, LogVoters
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.replica import SLICE_BYTES, LogReplica
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh import results

PATIENCE = seconds(10)  # for a connected voter to respond, and for a node that has just started to connect


@dataclass(slots=True)
class _Attempt:
    """The progress of one salvage."""

    seal: bytes
    since: Instant  # when the current round of the survey began
    polled: Instant
    failures: int  # the replica's count of failed snapshot copies when the source was chosen
    is_sealing: bool = False
    is_verified: bool = False  # this node's snapshot is intact, or no longer counts
    reports: dict[str, LogReport] = field(default_factory=dict)  # the first of each peer in this round
    unusable: set[str] = field(default_factory=set)  # no intact snapshot covers their logs
    source: str | None = None
    after: int = 0  # the copy continues after this entry


class Salvage:
    """Both sides of LOG_SURVEY. The client's repeated requests drive the retries, so there are no timers."""

    def __init__(self, context: Context, replica: LogReplica, peers: LogPeers) -> None:
        self._context = context
        self._replica = replica
        self._storage = replica.storage
        self._peers = peers
        self._attempt: _Attempt | None = None

    # a survivor

    def on_survey(self, peer: PeerId, survey: LogSurvey, now: Instant, out: Outbox) -> None:
        if survey.seals and self._may_seal(now):
            self._storage.seal(survey.seal, out, by_peer=True)
        self._peers.send(peer, LogReport, *self._report(survey, now, out), out=out)

    def _may_seal(self, now: Instant) -> bool:
        return bool(reach(self._context, now).refusal)

    def _report(self, survey: LogSurvey, now: Instant, out: Outbox) -> tuple[object, ...]:
        self._replica.check_disk(out)
        storage, header = self._storage, self._storage.header
        could_seal = not (header.seal or survey.seals) and self._may_seal(now)
        counts = (header.seal == survey.seal or could_seal) and not header.is_doubtful
        part = None if survey.after is None else storage.slice_after(survey.after, SLICE_BYTES)
        return survey.seals, *self._replica.position(), storage.voters, counts, part

    # the node that recovers the fleet

    def poll(self, now: Instant, out: Outbox) -> results.SharedSalvage:
        """Start or continue the salvage, and report its progress."""
        if self._attempt is None or now > self._attempt.polled + PATIENCE:
            header = self._storage.header
            seal = header.seal if header.seal and not header.is_sealed_by_peer else self._context.rng.bytes(16)
            self._attempt = _Attempt(seal, now, now, self._replica.fetch_failures)
        attempt = self._attempt
        attempt.polled = now
        self._replica.check_disk(out)
        is_done = self._peers.secret() is None or self._replica.machine is None or self._advance(attempt, now, out)
        if is_done:
            self._attempt = None
        voters, read = self._voters(attempt), self._all_reports(attempt)
        return results.SharedSalvage(
            done=is_done,
            complete=is_done and attempt.is_sealing and self._has_majority(attempt) and not attempt.unusable,
            read=sorted(self._context.name_of_peer(PeerId(peer)) for peer in read),
            missing=sorted(self._context.name_of_peer(PeerId(peer)) for peer in voters.everyone if peer not in read),
        )

    def on_report(self, peer: PeerId, report: LogReport, now: Instant, out: Outbox) -> None:
        attempt = self._attempt
        if attempt is None or report.seals != attempt.is_sealing:
            return
        part, before = report.part, attempt.after
        if part is None:
            attempt.reports.setdefault(peer, report)
        elif peer == attempt.source == self._best(attempt):
            if self._replica.accept(part, out):
                attempt.after = max(before, part.after + len(part.entries))
            else:
                attempt.after = self._storage.retry_point(part)
                self._replica.fetch_snapshot(self._snapshot_source(attempt), part, now, out)
            if attempt.after != before:
                self._ask(attempt, peer, attempt.after, out)

    def forget(self, peer: PeerId) -> None:
        if self._attempt is not None:
            self._attempt.reports.pop(peer, None)

    def _advance(self, attempt: _Attempt, now: Instant, out: Outbox) -> bool:
        """Send the requests that are due. Return True once this replica has the best log that it can get."""
        if not self._survey(attempt, now, out):
            return False
        best = self._best(attempt)
        if not self._all_reports(attempt)[best].last:
            return True
        self._storage.seal(attempt.seal, out, by_peer=False)  # the copy may replace entries that it has acknowledged
        if not attempt.is_sealing and self._has_majority(attempt):
            attempt.is_sealing, attempt.since, attempt.reports, attempt.source = True, now, {}, None
            return self._advance(attempt, now, out)
        assert self._replica.machine is not None, "a node without a state machine has nothing to salvage"
        attempt.is_verified = attempt.is_verified or self._replica.machine.verify(attempt.since, now, out)
        if not attempt.is_verified:
            return False
        if best != attempt.source:
            attempt.source, attempt.after, attempt.failures = best, self._storage.last, self._replica.fetch_failures
        is_own = best == self._context.me.peer
        if is_own and self._replica.is_covered:
            return True
        if self._replica.fetch_failures - attempt.failures >= len(attempt.reports):
            attempt.unusable.add(best)
            return is_own
        if is_own:
            self._replica.fetch_snapshot(self._snapshot_source(attempt), None, now, out)
        else:
            self._ask(attempt, best, attempt.after, out)
        return False

    def _survey(self, attempt: _Attempt, now: Instant, out: Outbox) -> bool:
        """Ask the voters that have not responded. Return True once no more responses are expected."""
        voters = dict.fromkeys([*self._voters(attempt).everyone, *self._peers.chain_voters()])
        silent = [peer for peer in voters if peer not in self._all_reports(attempt)]
        asked = [peer for peer in silent if self._peers.is_linked(peer)]
        for peer in asked:
            self._ask(attempt, peer, None, out)
        return not silent or now >= (attempt.since if asked else self._context.started) + PATIENCE

    def _ask(self, attempt: _Attempt, peer: str, after: int | None, out: Outbox) -> None:
        self._peers.send(peer, LogSurvey, attempt.seal, attempt.is_sealing, after, out=out)

    def _snapshot_source(self, attempt: _Attempt) -> PeerId:
        """Try each peer in turn, starting with the best log."""
        peers = sorted(attempt.reports, key=lambda peer: (peer != attempt.source, peer))
        return PeerId(peers[(self._replica.fetch_failures - attempt.failures) % len(peers)])

    def _all_reports(self, attempt: _Attempt) -> Mapping[str, LogReport]:
        header = self._storage.header
        counts = not header.is_doubtful and not header.is_sealed_by_peer
        own = LogReport(b"", attempt.is_sealing, *self._replica.position(), self._storage.voters, counts)
        return {self._context.me.peer: own, **attempt.reports}

    def _best(self, attempt: _Attempt) -> str:
        """Return the replica with the best usable log. This node wins a tie."""
        reports, me = self._all_reports(attempt), self._context.me.peer
        usable = (peer for peer in reports if peer == me or peer not in attempt.unusable)
        return max(usable, key=lambda peer: (reports[peer].last_term, reports[peer].last))

    def _voters(self, attempt: _Attempt) -> LogVoters:
        return self._all_reports(attempt)[self._best(attempt)].voters or LogVoters(self._peers.chain_voters())

    def _has_majority(self, attempt: _Attempt) -> bool:
        return self._voters(attempt).have_majority({p for p, one in self._all_reports(attempt).items() if one.counts})
