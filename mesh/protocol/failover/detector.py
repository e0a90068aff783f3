"""The failure detector. It turns local suspicion into accusations, and enough accusations into a confirmed failure.

    suspected (`mesh.protocol.failover.probes`) ──► accused by this node, repeatedly while it stays silent
    accused by more than half of the weight, excluding its own ──► FAILED, on each node that has the accusations

A failure lets a backup take over, but never removes the member's vote. Restoring a vote would require a quorum of the
other voters, so the last member to go offline would become indispensable.

An accusation is a signed statement (`consensus.accusations`). The accused refutes it by persisting a higher
incarnation number and sending that in a HEARTBEAT, which voids all accusations of lower incarnations. An accuser may
miss the refutation, for example during a restart. Any node that has the HEARTBEAT then forwards it to that accuser.
This matters if the accused later really fails, because accusations of different incarnations do not add up.

An accusation is valid in one epoch, and is repeated in the next if the voter is still silent. A node may receive an
accusation just before the block that starts its epoch. The node buffers it until that block arrives, because repeats
are rare and waiting for one would delay a takeover.

A node accuses nobody if the peers that it can reach have too little weight to confirm a failure. In that case it is
more likely that this node is partitioned or overloaded (as in Lifeguard), so an overloaded machine does not accuse
all live members. Once the node can reach enough peers again, it gives the remaining members a full timeout, because
links come back one by one.

Of the silent voters without a backup, at most `MOST_ACCUSED` are accused. The rest are only suspected, because
nothing depends on confirming their failure, and each accusation must be repeated for as long as the voter is offline.

Only voters accuse and are accused, because a member without weight blocks nobody. A non-voting member is suspected
based only on its link, and its own node relies on the voters' accusations. The detector is disabled while the creator
governs.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from consensus.accusations import MAX_ACCUSATION, Accusation, confirmed, confirms, open_accusation, seal_accusation
from consensus.statements import open_statement
from consensus.succession import CLOCKS_APART_MS, FAILOVER_FOR_MS
from consensus.validators import Validator, ValidatorSet
from crdt.ops import Author
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import HeartbeatReceived, PingMissed, Refuted
from mesh.protocol.core.reachability import is_large_mesh, is_randomly_selected
from mesh.protocol.core.service import Gossip, OnNotice, Service
from mesh.protocol.effects import Publish, RecordKind
from mesh.protocol.failover.collectors import collector_of, first_recipients
from mesh.protocol.failover.failure_evidence import Case, FailureEvidence, proof
from mesh.protocol.failover.probes import LOOKS, Probes
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox, pack
from mesh.protocol.peers.links import Link
from mesh.protocol.topics import state_topic
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import RemoteError, Stale
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import Channel, ContentType, MessageType

TIMER = "detector"
MOST_ACCUSED = 8  # silent voters without a backup; each costs every node the signatures of half of the voters
MOST_FORGOTTEN = 1 << 20  # the most refutations that a damaged disk may have lost; limits forged incarnations


class Health(StrEnum):
    """A member's health. The first three states are this node's view; the others come from the chain."""

    ACTIVE = "active"
    SUSPECTED = "suspected"
    FAILED = "failed"
    SUSPENDED = "suspended"
    TAKING_OVER = "taking over"
    QUARANTINED = "quarantined"
    EXPIRED = "expired"


class _Refutation(NamedTuple):
    """A swarm's latest incarnation number, and the signed heartbeat in which the swarm announced it."""

    term: int
    incarnation: int
    heartbeat: bytes  # the signed message


class Detector(Service):
    """Accuses silent voters, and refutes accusations against this node."""

    name = "incarnation"
    only_kind = RecordKind.INCARNATION

    def __init__(self, context: Context, driver: ReplicaDriver, probes: Probes) -> None:
        self._context = context
        self._driver = driver
        self._probes = probes
        self._cases: dict[SwarmId, Case] = {}
        self._refutations: dict[SwarmId, _Refutation] = {}
        self._early: dict[tuple[bytes, bytes], bytes] = {}  # accusations of later epochs, by accuser and accused
        self._epoch: int | None = None  # the epoch of the cases; None while the detector is off
        # by swarm: the last time at which this node reached too few peers to confirm that swarm's failure
        self._cut_off: dict[SwarmId, Instant] = {}

    def gossip(self) -> Mapping[MessageType, Gossip]:
        return {MessageType.ACCUSE: Gossip(self.verify, self.on_accusation)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {HeartbeatReceived: self._heartbeat_received, PingMissed: lambda missed, now, out: self._wake(now)}

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._wake(now)

    def _wake(self, now: Instant) -> None:
        """Check the voters' health immediately, unless the next check is due soon anyway.

        In a large federation, routine checks are rare while all voters are responding.
        """
        if self._epoch is not None and self._probes.next_look > now + self._context.config.profile.probe // LOOKS:
            self._context.timers.set(TIMER, now, self.look)

    def _heartbeat_received(self, received: HeartbeatReceived, now: Instant, out: Outbox) -> None:
        beat = received.beat
        self.on_heartbeat(SwarmId(beat.swarm), beat.term, beat.incarnation, received.raw)

    # queries

    def health(self, swarm: SwarmId, now: Instant) -> Health:
        """Return this node's view of a voter's health."""
        return self.condition(swarm, now)[0]

    def condition(self, swarm: SwarmId, now: Instant) -> tuple[Health, Instant | None]:
        """Return a member's health, and the time at which the member went silent or failed.

        The time is None if the member is active.
        """
        voters = self._context.chain.validators()
        if self._me() is None or voters.validator(swarm) is None:
            since = self._probes.unheard_since(swarm, now)
            if since is None:
                return Health.ACTIVE, None
            failed = voters.validator(swarm) is not None and confirmed(swarm, self.accusers(swarm, now), voters)
            return Health.FAILED if failed else Health.SUSPECTED, since
        case = self._cases.get(swarm)
        if case is not None and case.failed_at is not None:
            return Health.FAILED, case.failed_at
        if self._probes.suspected(swarm, now):
            return Health.SUSPECTED, now - self._probes.silence(swarm, now)
        return Health.ACTIVE, None

    def accusers(self, swarm: SwarmId, now: Instant) -> tuple[SwarmId, ...]:
        """Return the swarms that currently have a valid accusation against the voter `swarm`."""
        context, case = self._context, self._cases.get(swarm)
        return () if case is None else tuple(case.against(context.chain.validators(), context.chain_ms(now)))

    def evidence(self, swarm: SwarmId, wall_ms: int) -> FailureEvidence | None:
        """Return evidence of the swarm's failure that is fresh enough for a failover, or None."""
        case = self._cases.get(swarm)
        if case is None or case.failed_at is None:
            return None
        voters = self._context.chain.validators()
        fresh = wall_ms - FAILOVER_FOR_MS + CLOCKS_APART_MS
        against = {who: said for who, said in case.against(voters, wall_ms).items() if said[0].made_ms > fresh}
        if not confirmed(swarm, against, voters):
            return None
        seq = max(body.seq for body, _ in against.values())
        certificate = tuple(raw for _, raw in proof(swarm, against, voters, wall_ms).values())
        return FailureEvidence(since=case.failed_at, seq=seq, accusations=certificate)

    def records(self) -> list[tuple[RecordKind, bytes]]:
        term, incarnation = self._context.me.term, self._context.incarnation
        return [(RecordKind.INCARNATION, cbor.encode([term, incarnation]))] if incarnation else []

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        """Restore the incarnation number from disk. A record from an earlier term is ignored."""
        if kind is not RecordKind.INCARNATION:
            return False
        match cbor.decode(body):
            case [int() as term, int() as incarnation] if term == self._context.me.term:
                self._context.incarnation = max(self._context.incarnation, incarnation)
        return True

    # time

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Start or stop the detector, since this node may have gained or lost its vote."""
        if not self._context.chain.governed or self._me() is None:
            self._epoch = None
            self._context.timers.cancel(TIMER)
        elif self._epoch is None:
            self._context.timers.set(TIMER, now, self.look)

    def look(self, now: Instant, out: Outbox) -> None:
        """Accuse the voters that are silent, and withdraw accusations against voters that are responding again."""
        if self._epoch is None:
            self._cases = {}
            self._probes.reset(now)
        voters = self._context.chain.validators()
        own = None if self._context.backup() else self._context.me.swarm  # a backup also watches its own queen
        others = [voter.swarm for voter in voters.validators if voter.swarm != own]
        self._probes.look(others, now, out)
        self._context.timers.set(TIMER, self._probes.next_look, self.look)
        if self._enter_epoch(voters.epoch, others):
            early, self._early = self._early, {}
            for raw in early.values():
                with suppress(RemoteError):
                    self.on_accusation(raw, now, out)
        silent = frozenset(self._probes.silent(now))
        if not silent and not self._cases:
            return
        deferred = self._deferred(silent)
        mine = self._context.me.swarm
        heard = voters.weight(swarm for swarm in others if swarm not in silent and swarm != mine)
        with_mine = heard + voters.weight([mine])
        for swarm in others:
            if swarm in silent:
                if self._probes.linking or not confirms(heard if swarm == mine else with_mine, swarm, voters):
                    self._cut_off[swarm] = now
                elif swarm not in deferred and self._probes.suspected(swarm, now) and self._in_touch(swarm, now):
                    self._accuse(swarm, voters, now, out)
            elif swarm in self._cases and self._probes.silence(swarm, now) == 0:
                self._answered(swarm, out)
        for swarm, case in self._cases.items():
            self._confirm(swarm, case, voters, now, out)

    def _deferred(self, voters: Iterable[SwarmId]) -> frozenset[SwarmId]:
        """Return the silent `voters` that this node does not accuse, because it accuses at most `MOST_ACCUSED`.

        Voters with a backup do not count towards the limit, and are never in the result. The remaining voters are
        sorted by swarm ID, so that all nodes choose the same ones.
        """
        members = map(self._context.chain.member, sorted(voters))
        return frozenset([member.swarm for member in members if member and not member.backups][MOST_ACCUSED:])

    def _in_touch(self, swarm: SwarmId, now: Instant) -> bool:
        """Whether this node's own connectivity is good enough for it to accuse `swarm` of having failed.

        Throughout the last timeout period, this node must have been in contact with enough voters to confirm a
        failure.
        """
        return now >= self._cut_off.get(swarm, self._context.started) + self._probes.patience

    def _enter_epoch(self, epoch: int, others: list[SwarmId]) -> bool:
        """If `epoch` is a new epoch, clear the recorded accusations and return True.

        `others` lists the voters that this node monitors in the new epoch. The detector forgets every swarm that is
        not in this list. For example, a backup that has just taken over forgets the queen that it replaced.
        """
        if self._epoch == epoch:
            return False
        self._epoch = epoch
        self._cases = {swarm: case for swarm, case in self._cases.items() if swarm in others}
        for case in self._cases.values():
            case.said.clear()
            case.accused_at = case.forwarded_at = None
        return True

    def _answered(self, swarm: SwarmId, out: Outbox) -> None:
        """Withdraw this node's accusation of a voter that is responding again.

        Accusations from other nodes are kept until they expire.
        """
        case = self._cases[swarm]
        if case.accused_at is not None or case.failed_at is not None:
            out.trace(TraceKind.RECOVERED, swarm=self._context.name_of(swarm))
        case.said.pop(self._context.me.swarm, None)
        case.reopen()

    def _me(self) -> Validator | None:
        return self._context.chain.validators().validator(self._context.me.swarm)

    # accusing

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Send this node's accusations on a new link. The peer may be a backup that needs them to take over."""
        deferred = self._deferred(self._probes.silent(now))
        for swarm, case in self._cases.items():
            mine = case.said.get(self._context.me.swarm)
            if mine is not None and swarm not in deferred and not (link.swarm == swarm and link.queen):
                out.send(link.peer, Channel.PRIORITY, MessageType.ACCUSE, mine[1])

    def _accuse(self, swarm: SwarmId, voters: ValidatorSet, now: Instant, out: Outbox) -> None:
        """Accuse a silent voter, and repeat the accusation periodically while it stays silent."""
        context, me = self._context, self._me()
        case = self._cases.setdefault(swarm, Case())
        if case.accused_at is not None and now < case.accused_at + context.config.accuse_again:
            return
        if me is None or self._driver.abstaining:
            return
        # Log only until the failure is confirmed, so that a sleeping laptop does not fill the log.
        if case.failed_at is None:
            silent_ms = self._probes.silence(swarm, now) // 1_000
            out.trace(TraceKind.SUSPECTED, swarm=context.name_of(swarm), silent_ms=silent_ms)
        case.accused_at = now
        accused = voters.validator(swarm)
        assert accused is not None, "the accused swarm must be a voter"
        seq, head = context.replica.tip(Author(swarm, accused.term))
        body = Accusation(
            federation=context.federation,
            epoch=voters.epoch,
            accuser=me.swarm,
            accused=swarm,
            term=accused.term,
            incarnation=self._incarnation(swarm, accused.term),
            seq=seq,
            head=head,
            made_ms=context.chain_ms(now),
        )
        raw = seal_accusation(body, context.me.queen_key)
        case.said[me.swarm] = body, raw
        self._spread(raw, swarm, voters, now, out)

    def _spread(self, raw: bytes, swarm: SwarmId, voters: ValidatorSet, now: Instant, out: Outbox) -> None:
        """Send this node's accusation to all members or, in a large full mesh, to the collector."""
        context = self._context
        if is_large_mesh(context):
            _send(first_recipients(context, swarm, voters), [raw], out)
            context.timers.set((TIMER, swarm), now + self._probes.patience, partial(self._bypass_collector, swarm))
            self._collect(swarm, now, out)
            return
        out.add(Publish(topic=state_topic(context.federation), message=pack(MessageType.ACCUSE, raw)))
        self._driver.tell(Channel.PRIORITY, MessageType.ACCUSE, raw, out)
        backups = [link for link in context.links.members() if link.swarm == swarm and not link.queen]
        _send(backups, [raw], out)  # a backup must be informed as early as the others

    def _collect(self, swarm: SwarmId, now: Instant, out: Outbox) -> None:
        """Forward the accusations to all members, if this node is the collector and the failure is confirmed."""
        context, case = self._context, self._cases[swarm]
        voters, wall_ms = context.chain.validators(), context.chain_ms(now)
        lately = case.forwarded_at is not None and now < case.forwarded_at + context.config.accuse_again
        if lately or collector_of(context, swarm, voters) != context.me.swarm or context.backup() is not None:
            return
        against = case.against(voters, wall_ms)
        if confirmed(swarm, against, voters):
            case.forwarded_at = now
            _send(context.links.members(), [raw for _, raw in proof(swarm, against, voters, wall_ms).values()], out)

    def _bypass_collector(self, swarm: SwarmId, now: Instant, out: Outbox) -> None:
        """Send this node's accusation to all members if the collector has not confirmed the failure in time."""
        context, case = self._context, self._cases.get(swarm, Case())
        voters, mine = context.chain.validators(), case.said.get(context.me.swarm)
        if mine is not None and not confirmed(swarm, case.against(voters, context.chain_ms(now)), voters):
            _send(context.links.members(), [mine[1]], out)

    def verify(self, raw: bytes) -> bool:
        """Return True if an accusation is authentic, or False if it cannot be verified now.

        Raises RemoteError if forged.
        """
        return self._opened(raw) is not None

    def on_accusation(self, raw: bytes, now: Instant, out: Outbox) -> None:
        """Handle an accusation against a voter. Raises RemoteError if it is forged."""
        body = self._opened(raw)
        if body is None:
            return
        swarm, accuser = SwarmId(body.accused), SwarmId(body.accuser)
        if swarm == self._context.me.swarm and self._context.backup() is None:
            self._refute(body, out)
            return
        if body.incarnation < self._incarnation(swarm, body.term):
            self._context.counters["accusations_refuted"] += 1
            self._forward_refutation(swarm, accuser, out)
            return
        self._cases.setdefault(swarm, Case()).hear(body, raw)
        self._probes.heed(swarm, now)
        if is_large_mesh(self._context):
            self._collect(swarm, now, out)

    def _opened(self, raw: bytes) -> Accusation | None:
        """Verify the signed accusation `raw`, and return its body.

        Return None if the accusation is from another epoch, or if the federation is still governed by its creator.
        """
        context = self._context
        if not context.chain.governed:
            return None
        try:
            return open_accusation(raw, context.chain.validators(), context.federation, context.verify)
        except Stale:
            context.counters["accusations_overtaken"] += 1
            self._keep_early(raw)
            return None

    def _keep_early(self, raw: bytes) -> None:
        """Buffer an accusation for an epoch that this node has not reached yet, after checking the signature.

        Only one accusation is kept for each (accuser, accused) pair.
        """
        context = self._context
        body, key = open_statement(
            raw, ContentType.ACCUSE, Accusation, context.federation, MAX_ACCUSATION, context.verify
        )
        accuser, accused = (context.chain.member(SwarmId(swarm)) for swarm in (body.accuser, body.accused))
        if accuser is None or accused is None or body.epoch <= context.chain.epoch:
            return
        if key in (accuser.queen_key, *(backup.key for backup in accuser.backups)):
            self._early[body.accuser, body.accused] = raw

    # confirming

    def _confirm(self, swarm: SwarmId, case: Case, voters: ValidatorSet, now: Instant, out: Outbox) -> None:
        """Mark a voter as failed once its accusers together have enough voting weight.

        The voter must also have missed one of this node's probes. Accusations stay valid for minutes, so without this
        check a recovered voter would be marked as failed again whenever a probe to it is in flight.
        """
        if case.failed_at is not None or not self._probes.watched(swarm, now):
            return
        against = case.against(voters, self._context.chain_ms(now))
        if confirmed(swarm, against, voters):
            case.failed_at = now
            out.trace(TraceKind.FAILED, swarm=self._context.name_of(swarm), accusers=len(against))

    # refuting

    def _refute(self, body: Accusation, out: Outbox) -> None:
        """Refute an accusation against this node by increasing this node's incarnation number."""
        context = self._context
        if body.incarnation < context.incarnation or self._driver.abstaining:
            return
        if body.incarnation > context.incarnation + MOST_FORGOTTEN:
            context.counters["accusations_absurd"] += 1
            return
        context.incarnation = body.incarnation + 1
        out.persist(*self.records()[0])
        out.notify(Refuted())
        out.trace(TraceKind.REFUTED, by=context.name_of(SwarmId(body.accuser)), incarnation=context.incarnation)

    def on_heartbeat(self, swarm: SwarmId, term: int, incarnation: int, raw: bytes) -> None:
        """Record a swarm's new incarnation, and drop the accusations against its earlier incarnations."""
        if (term, incarnation) <= self._refutations.get(swarm, (0, 0))[:2]:
            return
        self._refutations[swarm] = _Refutation(term, incarnation, raw)
        case = self._cases.get(swarm)
        if case is not None:
            case.said = {who: said for who, said in case.said.items() if said[0].incarnation >= incarnation}
            case.reopen()

    def _incarnation(self, swarm: SwarmId, term: int) -> int:
        known = self._refutations.get(swarm)
        return known.incarnation if known is not None and known.term == term else 0

    def _forward_refutation(self, swarm: SwarmId, accuser: SwarmId, out: Outbox) -> None:
        """Send `accuser` the heartbeat in which `swarm` refuted an accusation, because `accuser` missed it.

        Every member that received the accusation could forward the heartbeat. To avoid a flood in a large federation,
        only a few randomly selected members do.
        """
        context = self._context
        link = context.links.of_swarm(accuser)
        if link is not None and is_randomly_selected(context):
            out.send(link.peer, Channel.MESH, MessageType.HEARTBEAT, self._refutations[swarm].heartbeat)


def _send(links: list[Link], accusations: list[bytes], out: Outbox) -> None:
    for link in links:
        for raw in accusations:
            out.send(link.peer, Channel.PRIORITY, MessageType.ACCUSE, raw)
