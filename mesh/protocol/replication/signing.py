"""Decides whether this node may sign for its swarm, and explains why if it may not.

The node signs when all of these conditions hold:

- The chain lists it as its swarm's queen, with the same term and key.
- The startup check has confirmed its own log (`mesh.protocol.replication.own_log_check`).
- If it took over as a backup, its guard time has passed. A queen that loses contact with a quorum stops by itself
  after a timeout. The guard time is slightly longer than that timeout, in case the old queen's clock ran slow.

To acknowledge a user's write, the node also needs contact with a quorum (`mesh.protocol.replication.quorum_contact`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from consensus.membership import Member, MemberState
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SigningChanged
from mesh.protocol.core.reachability import LONE
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.trace import TraceKind
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh.codes import Code, Coded

_SEVERAL = 2  # the others can confirm a single new term, even without a quorum


class _Gone(NamedTuple):
    """Why a swarm is no longer a member, and what its operator can do."""

    why: str
    then: str


_GONE: dict[MemberState | None, _Gone] = {
    MemberState.LEFT: _Gone(
        "this swarm has left the federation",
        "stop this node (its home remains readable). To rejoin, create a new home with `zenmesh init` and join with"
        " a ticket. To move this home to another federation, run `zenmesh join --switch -`",
    ),
    MemberState.EXPELLED: _Gone(
        "the members have expelled this swarm",
        "a member can propose readmitting it with `zenmesh federation reinstate`",
    ),
}


class Signing(Service):
    """Tracks this node's term on the chain, and keeps `Context.queen` and `Context.signing` up to date."""

    def __init__(self, context: Context, own_log: OwnLogCheck, contact: QuorumContact) -> None:
        self._context = context
        self._own_log = own_log
        self._contact = contact
        self._guard_until: Instant = 0
        self._guarded = 0  # the term of that guard
        self._replaced_in = 0  # the latest term of another queen that was traced

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Update whether this node is its swarm's queen."""
        context = self._context
        member = context.chain.member(context.me.swarm)
        if member is None or not context.chain.anchored:
            context.queen = False
        else:
            self._follow(member, now, out)
            context.queen = (member.term, member.queen_key) == (context.me.term, context.me.queen_key.public)
        self.end_step(now, out)

    def end_step(self, now: Instant, out: Outbox) -> None:
        context = self._context
        signing = context.queen and self._own_log.confirmed and not self.guarding(now)
        if signing != context.signing:
            context.signing = signing
            out.notify(SigningChanged())

    def _follow(self, member: Member, now: Instant, out: Outbox) -> None:
        context = self._context
        me = context.me.on(context.chain)
        if me.term > context.me.term:
            context.me, context.incarnation = me, 0
            out.trace(TraceKind.TAKING_OVER, swarm=me.name, term=me.term)
            self._guard(now)
        elif member.state is MemberState.TAKING_OVER and member.term == me.term != self._guarded:
            self._guard(now)  # after a restart the elapsed guard time is unknown
        if self.replaced() and self._replaced_in != member.term:
            self._replaced_in = member.term
            out.trace(TraceKind.FENCED, swarm=me.name, term=me.term, since=member.term)

    def _guard(self, now: Instant) -> None:
        context = self._context
        self._guarded = context.me.term
        self._guard_until = now + context.config.profile.guard_of(len(context.chain.members()))
        context.timers.set("guard", self._guard_until, self.end_step)

    def status(self, now: Instant) -> Mapping[str, object]:
        context = self._context
        member = context.chain.member(context.me.swarm)
        role = "queen" if member is not None and member.term == context.me.term else "observer"
        return {
            "role": "backup" if context.backup() else role,
            "term": context.me.term,
            "read_only": self.read_only_reason(now) or None,
            **({"needs_recovery": why} if (why := self._unconfirmable()) else {}),
        }

    def warnings(self, now: Instant) -> Iterator[str]:
        if (why := self._unconfirmable()) and why not in self.read_only_reason(now):
            yield Coded(Code.VOTERS_MISSING, why)

    def read_only_reason(self, now: Instant) -> str:
        """Return why this node rejects writes and other commands that sign, or "" if it accepts them."""
        if gone := self.gone():
            return f"read-only: {gone}"
        return self._backup_reason(now) or self._own_log.reason() or self._term_reason() or self._contact.reason(now)

    def is_paused(self, now: Instant) -> bool:
        """Return True if this node cannot write now, but expects to once it has heard from other members."""
        can_resume = self._context.queen and not self._own_log.needs_recovery
        return can_resume and (not self._context.signing or self._contact.closed(now))

    def replaced(self) -> bool:
        """Return True if this node was its swarm's queen and has been replaced."""
        member = self._context.chain.member(self._context.me.swarm)
        return member is not None and member.term > self._context.me.term > 0

    def guarding(self, now: Instant) -> bool:
        """Return True if this node has taken over and the previous queen may not have stopped yet."""
        return now < self._guard_until

    def gone(self) -> str:
        """Return why this swarm is no longer a member and what to do, or "" while it is one."""
        gone = _GONE.get(self._context.chain.member_state(self._context.me.swarm))
        return f"{gone.why}: {gone.then}" if gone is not None and self._context.is_out() else ""

    def _backup_reason(self, now: Instant) -> str:
        """If this node is a backup or has just taken over, explain why it cannot sign. Otherwise return ""."""
        context = self._context
        member = context.chain.member(context.me.swarm)
        if member is None:
            return ""
        if self.guarding(now):
            return f"read-only: taking over as queen of {member.name} in term {member.term}; this takes a few seconds"
        if context.queen and member.eligible.successor is not None:
            return f"read-only: this queen is switching to its backup {member.eligible.successor}"
        if context.backup() is None:
            return ""
        where = ", ".join(f"{address}/p2p/{member.peer}" for address in context.dialer.addresses(member.peer)[:1])
        queen = f"the queen of {member.name} in term {member.term} is {where or member.peer}"
        if not self.replaced():
            return f"NotLeader: this node is a backup; {queen}: send the request there"
        return (
            f"NotLeader: a backup took over from this node, the queen of term {context.me.term};"
            f" {queen}, and this node is now its backup. To make this node the queen again, run `zenmesh backup"
            " switch` on the current queen"
        )

    def _term_reason(self) -> str:
        """Return why this node is not its swarm's current queen; empty if it is."""
        me = self._context.me
        member = self._context.chain.member(me.swarm)
        if self._context.has_expired():
            return "read-only: this swarm's membership expired while it was unreachable; waiting to be readmitted"
        if member is None:
            return "read-only: this node's copy of the chain does not include this swarm yet"
        if not self._context.chain.anchored:
            return "read-only: this node's copy of the chain has not reached the ticket's anchor block yet"
        if member.term > me.term:
            older = f"this swarm is in term {member.term}, but this home is from term {me.term}"
            remedy = (
                "stop this node and keep its home, which may have work that the queen lacks. Or start a newer term on"
                " it by running `zenmesh recover --new-term` with the root key"
            )
            return f"read-only: {older}, so another node is the queen; {remedy}"
        if member.term == me.term and member.queen_key != me.queen_key.public:
            other = f"this home's queen key does not match the federation's record for term {me.term}"
            return f"read-only: {other}: start a newer term by running `zenmesh recover --new-term` with the root key"
        if member.term < me.term:
            waits = f"read-only: waiting for the federation to confirm term {me.term} of this swarm"
            why = LONE if self._context.chain.decides_alone(me.swarm) else self._unconfirmable()
            return f"{waits}: {why}" if why else waits
        return ""

    def _unconfirmable(self) -> str:
        """Return an explanation if the voters' new terms can never be confirmed, otherwise "".

        This happens if several voters are waiting for new terms, and the remaining voters are too few for a quorum.
        """
        context, voters = self._context, self._context.chain.validators()
        waiting = [voter.swarm for voter in voters.validators if self._term_of(voter.swarm) > voter.term]
        left = [voter.swarm for voter in voters.validators if voter.swarm not in waiting]
        if len(waiting) < _SEVERAL or not context.chain.governed or voters.is_quorum(left):
            return ""
        return (
            f"the new terms of {', '.join(sorted(map(context.name_of, waiting)))} cannot be confirmed, because the"
            " other voters have no quorum: create a new federation by running `zenmesh federation create --abandon"
            " --name NAME` on one voter, unless you have already done so"
        )

    def _term_of(self, swarm: SwarmId) -> int:
        """Return the term that a swarm's node is using, or 0 if it is offline or has newer blocks than this node."""
        if swarm == self._context.me.swarm:
            return self._context.me.term
        link = self._context.links.of_swarm(swarm)
        return link.hello.term if link and link.hello and link.height <= self._context.chain.height else 0
