"""The shared log: a sequence of opaque entries that survives the loss of any minority of a fleet's voters.

    follower ──the chain names it──► `Recovery` ──it has the best log──► `Leadership`
        ▲                                                                     │
        └────────────────── a later term, or no majority ─────────────────────┘

This is Raft's replication with the chain in place of Raft's election. `Nomination` asks the chain for a leader, and
`LogReplica` holds the rules that every replica follows. The log tolerates crashes and partitions, but not a voter
that lies.

A node leads only in a term that it proposed since it started, and never returns to a term that it has left. Each term
therefore has one instance of the state machine, and one sequence of entries.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping

from consensus.governance.actions import Expel, SetWeight, read_details
from consensus.governance.proposals import ProposalBody
from consensus.governance.state import CUSTOM_ACTIONS
from consensus.secret import Secret
from mesh.protocol.commands import Outcome, SalvageSharedTasks, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SuccessorMet
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.core.shared_leader import Leader, named_leader
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.voting import Voting
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.shared_log.interface import MAX_ENTRY, LeaderChanged, LogMachine
from mesh.protocol.shared_log.leadership import Leadership
from mesh.protocol.shared_log.messages import (
    LogAck,
    LogAppend,
    LogEntries,
    LogEntry,
    LogFetch,
    LogPrepare,
    LogPromise,
    LogReport,
    LogSurvey,
    LogWanted,
)
from mesh.protocol.shared_log.nomination import Nomination
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.recovery import Recovery
from mesh.protocol.shared_log.replica import LogReplica
from mesh.protocol.shared_log.salvage import Salvage
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded

_TICK, _FLUSH = "shared log", "shared log flush"
_HEARTBEATS_PER_PROBE = 2
_WANTED_FOR = seconds(15)
_LEAVING_FOR = seconds(20)  # a voter that is still on the chain after this time returns to the log
_SEALED = (
    "they were moved to a new federation by `zenmesh federation create --abandon`. Install its recovery secret on"
    " this machine, or repeat that command if it was interrupted"
)
_SUPERSEDED = (
    "they were moved to the federation that the recovery secret is for. Run `zenmesh status` for how to join it"
)


class SharedLog(Service):
    """The shared log's interface to its state machine, and to the services that change the voters."""

    name = "shared-log"
    only_kind = RecordKind.SHARED_LOG

    def __init__(
        self, context: Context, voting: Voting, own_log: OwnLogCheck, secret: Callable[[], Secret | None]
    ) -> None:
        self._context = context
        self._peers = LogPeers(context, secret)
        self._replica = LogReplica(context, own_log, self._peers)
        self._nomination = Nomination(context, voting, self._replica, self._peers)
        self._salvage = Salvage(context, self._replica, self._peers)
        self.storage = self._replica.storage
        self.was_disk_damaged = own_log.was_disk_damaged
        self._files: Mapping[str, bytes] = {}  # only until the log is restored
        self.is_from_intact_peers = False  # see `Recovery`; it applies to the term that this node leads
        self._recovery: Recovery | None = None
        self._leadership: Leadership | None = None
        self._is_serving = False
        self._superseding_secret: Secret | None = None  # its recovered federation has been met
        self._since: Instant = context.started  # when the current phase began
        self._wanted_until: Instant | None = None
        self._asked_at: Instant | None = None
        self._replica.leader = named_leader(context.chain.state)
        self._seen = context.chain.standing.history, context.chain.standing.protocol_version
        voting.is_ready_for = self._is_ready_for

    # for the state machine

    @property
    def machine(self) -> LogMachine | None:
        return self._replica.machine

    @machine.setter
    def machine(self, machine: LogMachine) -> None:
        self._replica.machine = machine

    @property
    def secret(self) -> Secret | None:
        return self._peers.secret()

    @property
    def is_leading(self) -> bool:
        """True from `LogMachine.lead` until `LogMachine.step_down`."""
        return self._is_serving

    @property
    def base(self) -> int:
        return self.storage.base

    @property
    def commit(self) -> int:
        return self.storage.commit

    @property
    def last(self) -> int:
        return self.storage.last

    def entry(self, index: int) -> bytes:
        """Return the data of an entry after `base`. The log's own entries have none."""
        return self.storage.entry(index).data

    def leader(self) -> Leader | None:
        return self._replica.leader

    def voters(self) -> tuple[str, ...]:
        """Return the peer IDs of the federation's voters."""
        return self._peers.chain_voters()

    def is_replica(self, link: Link) -> bool:
        """Whether the peer has proven, in a message of the log on this link, that it knows the current secret."""
        return self._peers.is_proven(link.peer)

    def other_voters(self) -> list[PeerId]:
        return [PeerId(peer) for peer in self._peers.chain_voters() if peer != self._context.me.peer]

    def other_replicas(self) -> list[PeerId]:
        """Return the other voters of the chain and of the log, which differ while the voters are changing."""
        of_log = self.storage.voters.everyone if self.storage.voters else ()
        return [PeerId(peer) for peer in dict.fromkeys((*of_log, *self.voters())) if peer != self._context.me.peer]

    def is_majority(self, peers: Container[str]) -> bool:
        """Whether these nodes could commit an entry."""
        return self.storage.voters is not None and self.storage.voters.have_majority(peers)

    def prove_secret(self, peer: PeerId, out: Outbox) -> None:
        """Make `is_replica` true for this node at another voter. Once there is a log, this has no other effect."""
        self._peers.send(peer, LogWanted, out=out)

    def followers(self) -> list[PeerId]:
        """Return the connected nodes to which this leader replicates the log, including standbys."""
        return list(filter(self._peers.is_proven, self._leadership.followers)) if self._leadership else []

    def want(self, now: Instant, out: Outbox) -> None:
        """Ask the voters for a first leader. Once there has been one, they replace it without being asked."""
        if self._is_in_use or (self._asked_at is not None and now < self._asked_at + self._period):
            return
        self._asked_at = now
        self._on_wanted(self._context.me.peer, LogWanted(b""), now, out)
        for peer in self._peers.chain_voters():
            self._peers.send(peer, LogWanted, out=out)

    def append(self, data: bytes, now: Instant, out: Outbox) -> int:
        """Add an entry to the leader's log, and return its index. It may be lost until a barrier has passed."""
        assert 0 < len(data) <= MAX_ENTRY, "an entry must fit in one message"
        leadership = self._flushed_soon(now)
        return leadership.append(LogEntry(leadership.term, data), out)

    def barrier(self, then: Call, now: Instant, out: Outbox) -> None:
        """Call `then` once all entries so far are committed, and a majority has confirmed that this node still leads.

        Calls are made in order, and never before this method returns. They are dropped if the node steps down.
        """
        self._flushed_soon(now).barrier(then)

    def trim(self, index: int, now: Instant, out: Outbox, *, erase: bool = False) -> None:
        """Allow the entries up to `index` to be discarded. The snapshot and later committed entries must cover them.

        Without `erase`, a tail stays on disk, so that a replica that is slightly behind can continue from it.
        """
        self.storage.trim(index, 0 if erase else self._context.config.shared_log_tail_bytes, out)
        if self._leadership is not None:
            self._leadership.trim(now, out)

    def keep_after(self, peer: PeerId, position: int) -> None:
        """Keep the entries that `peer` will need once it has copied a snapshot at `position`."""
        if self._leadership is not None:
            self._leadership.keep_after(peer, position)

    def obstacle(self, now: Instant) -> str:
        """Return why shared tasks cannot work on this node until an operator acts, or ""."""
        if self.secret is None:
            return "shared tasks require a fleet: start every node with the same --secret-file"
        return "" if self._is_in_use else self._nomination.obstacle()

    def waiting_reason(self, now: Instant) -> str:
        """Explain why no leader may be serving at the moment."""
        if self.storage.header.seal:
            return _SEALED
        if self._is_superseded:
            return _SUPERSEDED
        recovery, own = self._recovery, self.storage.voters
        if not self._is_in_use and (obstacle := self._nomination.obstacle()):
            return obstacle
        if recovery is not None and recovery.has_majority:
            if not self._replica.is_covered:
                return "the leader's archive of shared tasks is damaged, and must be copied from another voter"
            return "the new leader is copying the shared tasks from another voter"
        voters = recovery.voters if recovery else own if self._replica.is_current else None
        peers = voters.everyone if voters else self._peers.chain_voters()
        problems = self._peers.problems(peers, now)
        if recovery is not None and not problems:
            names = ", ".join(self._context.name_of_peer(PeerId(peer)) for peer in recovery.missing)
            problems = [f"waiting for {names}, which must have the same secret and an intact disk"]
        if problems and recovery is None and 2 * len(problems) < len(peers):
            why = reach(self._context, now).refusal or "their secrets and clocks must agree"
            return f"{', '.join(problems)}, and the other voters have not chosen a leader yet: {why}"
        if problems:
            return f"a majority of the voters is required: {', '.join(problems)}"
        choosing = "the voters, which must all have the secret, are choosing a leader"
        return reach(self._context, now).refusal or self._own_obstacle() or choosing

    # for the services that change the voters

    @property
    def has_copy(self) -> bool:
        """Whether this node could take a vote without first having to copy the log."""
        is_current = self._is_serving or self._replica.is_current
        return not self._is_in_use or (is_current and not self._replica.is_incomplete)

    @property
    def is_settled(self) -> bool:
        """Whether the log's voters are the chain's voters, so that another change may begin."""
        return not self._is_in_use or self.storage.settled_voters == self._peers.chain_voters()

    def release(self, peer: PeerId, now: Instant) -> bool:
        """Ask the log to continue without a voter that is about to be removed. Return True once it does."""
        if not self._is_in_use or self._context.me.peer not in (voters := self._peers.chain_voters()):
            return True
        if peer in voters:
            self._replica.mark_leaving(peer, now + _LEAVING_FOR)
        settled = self.storage.settled_voters
        return peer not in voters or (settled is not None and peer not in settled)

    def _is_ready_for(self, body: ProposalBody, now: Instant) -> bool:
        if not self._is_in_use or body.action not in ("expel", "set_weight"):
            return True
        match read_details(body.subject, body.action, body.details):
            case Expel(swarm=swarm) | SetWeight(swarm=swarm, weight=0):
                member = self._context.chain.member(SwarmId(bytes.fromhex(swarm)))
                return member is None or self.release(member.peer, now)
            case _:
                return True

    # the service

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._peers.table(
            {
                LogWanted: self._on_wanted,
                LogPrepare: self._replica.on_prepare,
                LogPromise: self._on_promise,
                LogFetch: self._replica.on_fetch,
                LogEntries: self._on_entries,
                LogAppend: self._replica.on_append,
                LogAck: self._on_ack,
                LogSurvey: self._on_survey,
                LogReport: self._salvage.on_report,
            }
        )

    def commands(self) -> Mapping[type, OnCommand]:
        return {SalvageSharedTasks: reply_immediately(self._poll_salvage)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            LeaderChanged: lambda changed, now, out: self._wake(now),
            SuccessorMet: self._on_successor_met,
        }

    def load_files(self, files: Mapping[str, bytes]) -> None:
        """Take the node's snapshots by name. Call this before `restore`."""
        self._files = files
        self.storage.packs.find(files)

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.SHARED_LOG:
            self.storage.restore(body, self._files)
        return kind is RecordKind.SHARED_LOG

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return self.storage.records()

    def begin(self, now: Instant, out: Outbox) -> None:
        self._files = {}
        if self._is_in_use:
            self._replica.check_disk(out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._recovery is not None or self._leadership is not None:
            self._wake(now)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._peers.forget(link.peer)
        self._salvage.forget(link.peer)
        if self._recovery is not None:
            self._recovery.forget(link.peer)
        if self._leadership is not None:
            self._leadership.forget(link.peer)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        standing = self._context.chain.standing
        (history, rules), self._seen = self._seen, (standing.history, standing.protocol_version)
        if rules < CUSTOM_ACTIONS <= standing.protocol_version:
            self._nomination.rules_changed(now)
        before = self._replica.leader
        if history != standing.history:
            self._replica.leader = named_leader(self._context.chain.state)
        if (before and before.term) != (self._replica.leader and self._replica.leader.term):
            self._step_down("a new term has begun", now, out)
            self._nomination.leader_changed(now)
            out.notify(LeaderChanged())
        if self._has_been_used or self._is_wanted(now) or self._nomination.has_ballots_due():
            self._wake(now)

    def warnings(self, now: Instant) -> Iterator[str]:
        context, leader = self._context, self._replica.leader
        if leader is None or self.secret is None or context.me.peer not in self._peers.chain_voters():
            return
        heard_at = self._replica.heard_at
        if now > max(self._since, heard_at or self._since) + 2 * context.config.profile.contact_window:
            yield Coded(Code.VOTERS_MISSING, f"shared tasks are unavailable: {self.waiting_reason(now)}")
        elif warning := self._failover_warning(leader, now):
            yield Coded(Code.VOTERS_MISSING, warning)

    def _failover_warning(self, leader: Leader, now: Instant) -> str:
        """Warn if new or absent voters would keep the others from replacing a leader that is working."""
        context, seen, voters = self._context, reach(self._context, now), self._peers.chain_voters()
        stored = self.storage.voters_at(self.commit) if self._replica.is_current else None
        if stored and len(voters) > 2 and not stored.have_majority(set(stored.everyone) - {leader.peer}):
            return "shared tasks cannot fail over until the new voters have copied them"
        others = [swarm for swarm in seen.able if swarm != leader.swarm]
        if not seen.away or context.fleet_host is None or context.chain.validators().is_quorum(others):
            return ""
        return (
            f"shared tasks cannot fail over: if {context.name_of(leader.swarm)} stops, too few voters remain to"
            f" choose another leader. Waiting for {', '.join(seen.away)}"
        )

    # steps

    @property
    def _has_been_used(self) -> bool:
        return self._replica.leader is not None or self.storage.last > 0

    @property
    def _is_in_use(self) -> bool:
        return self._has_been_used and self.secret is not None

    @property
    def _is_superseded(self) -> bool:
        return self.secret is not None and self.secret == self._superseding_secret

    @property
    def _period(self) -> int:
        return self._context.config.profile.probe // _HEARTBEATS_PER_PROBE

    def _is_wanted(self, now: Instant) -> bool:
        return self._is_in_use or (self._wanted_until is not None and now < self._wanted_until)

    def _wake(self, now: Instant) -> None:
        self._context.timers.set(_TICK, now, self._tick)

    def _tick(self, now: Instant, out: Outbox) -> None:
        context, leader = self._context, self._replica.leader
        is_replica = context.config.expect or context.me.peer in self._peers.chain_voters()
        if self._leadership is not None or (is_replica and (self._has_been_used or self._is_wanted(now))):
            context.timers.set(_TICK, now + self._period, self._tick)
        if self._is_in_use and is_replica:
            self._replica.check_disk(out)
        if self._leadership is not None:
            self._lead(self._leadership, now, out)
        elif leader is not None and leader.peer == context.me.peer:
            self._recover(leader, now, out)
        elif leader is not None and context.config.expect and (self._replica.heard_at or 0) + 4 * self._period < now:
            self._peers.send(leader.peer, LogWanted, True, out=out)
        is_working = self._leadership is not None or (self._recovery is not None and self._recovery.is_working)
        is_candidate = self._is_wanted(now) and self._recovery is None and not self._own_obstacle()
        self._nomination.act(is_candidate, is_working, now, out)

    def _own_obstacle(self) -> str:
        if self.storage.header.seal:
            return _SEALED
        if self._is_superseded:
            return _SUPERSEDED
        return "" if self.machine is None else self.machine.obstacle()

    def _recover(self, leader: Leader, now: Instant, out: Outbox) -> None:
        is_new = leader.proposal in self._nomination.proposed and leader.term > self.storage.header.promised
        if is_new and self._replica.promise(leader.peer, leader.term, out):
            self._recovery = Recovery(leader, self._replica, self._peers)
        if self._recovery is not None:
            self._recovery.ask(now, out)
            self._finish_recovery(now, out)

    def _finish_recovery(self, now: Instant, out: Outbox) -> None:
        recovery = self._recovery
        if recovery is None or not recovery.is_complete:
            return
        self.is_from_intact_peers = recovery.is_from_intact_peers
        term = self.storage.header.promised
        if recovery.may_be_outdated and self.machine is not None:  # no replica may stop doubting before it has this
            self.storage.append(LogEntry(term, self.machine.outdated_entry()), out)
        self.storage.update(out, is_doubtful=False)
        self._leadership = Leadership(self._context, term, recovery.voters, self._replica, self._peers, out)
        self._recovery, self._since = None, now
        self._leadership.barrier(self._serve)
        self._leadership.heartbeat(now, out)

    def _serve(self, now: Instant, out: Outbox) -> None:
        assert self.machine is not None, "a node without a state machine never leads"
        if self.storage.commit < self.storage.last:  # the recovered log ended in a change of voters
            self.barrier(self._serve, now, out)
            return
        self._is_serving = self._replica.is_current = True
        self._replica.heard_at = now
        out.trace(TraceKind.SHARED_LOG, step="leading", term=self.storage.header.promised)
        self.machine.lead(self.storage.header.promised, now, out)

    def _lead(self, leadership: Leadership, now: Instant, out: Outbox) -> None:
        if self.secret is None:
            self._step_down("this node no longer has the secret", now, out)
        elif obstacle := self._own_obstacle():
            self._step_down(obstacle, now, out)
        elif leadership.hears_majority(now):
            self._since = self._replica.heard_at = now
            leadership.heartbeat(now, out)
        elif now < self._since + 4 * self._period:
            leadership.heartbeat(now, out)
        else:
            self._step_down("a majority of the voters is not responding", now, out)

    def _step_down(self, reason: str, now: Instant, out: Outbox) -> None:
        was_serving, leadership = self._is_serving, self._leadership
        self._recovery, self._leadership, self._is_serving = None, None, False
        if was_serving and leadership is not None and self.machine is not None:
            out.trace(TraceKind.SHARED_LOG, step="stepped_down", term=leadership.term, reason=reason)
            self.machine.step_down(now, out)

    def _flushed_soon(self, now: Instant) -> Leadership:
        """Schedule a flush, which sends what all the steps until then have added."""
        assert self._leadership is not None, "only the leader may append or set a barrier"
        self._context.timers.set(_FLUSH, now, self._flush)
        return self._leadership

    def _flush(self, now: Instant, out: Outbox) -> None:
        if self._leadership is not None:
            self._leadership.flush(now, out)

    def _on_successor_met(self, met: SuccessorMet, now: Instant, out: Outbox) -> None:
        """Stop leading. Unlike a seal, this can be undone, in case the recovery secret was installed by mistake."""
        self._superseding_secret = self.secret
        self._step_down(_SUPERSEDED, now, out)

    def _on_wanted(self, peer: PeerId, wanted: LogWanted, now: Instant, out: Outbox) -> None:
        if wanted.as_standby and self._leadership is not None:
            self._leadership.add_standby(peer)
        elif not wanted.as_standby and not self._is_in_use:
            self._wanted_until = now + _WANTED_FOR
            self._wake(now)

    def _on_survey(self, peer: PeerId, survey: LogSurvey, now: Instant, out: Outbox) -> None:
        self._salvage.on_survey(peer, survey, now, out)
        if self.storage.header.seal:
            self._step_down(_SEALED, now, out)

    def _poll_salvage(self, operation: SalvageSharedTasks, now: Instant, out: Outbox) -> Outcome:
        progress = self._salvage.poll(now, out)
        if self.storage.header.seal:
            self._step_down(_SEALED, now, out)
        return Success(result=progress)

    def _on_promise(self, peer: PeerId, promise: LogPromise, now: Instant, out: Outbox) -> None:
        if self._recovery is not None:
            self._recovery.on_promise(peer, promise, out)
            self._finish_recovery(now, out)

    def _on_entries(self, peer: PeerId, entries: LogEntries, now: Instant, out: Outbox) -> None:
        if self._recovery is not None:
            self._recovery.on_entries(peer, entries, now, out)
            self._finish_recovery(now, out)

    def _on_ack(self, peer: PeerId, ack: LogAck, now: Instant, out: Outbox) -> None:
        if self._leadership is not None:
            self._leadership.on_ack(peer, ack, now, out)
