"""Uses, renews and releases this node's leases on local and remote agents.

A lease expires unless it is renewed. The borrower measures the timeout from when it sent the last acknowledged
renewal. The lease expires 2 s earlier at the borrower than at the lender. If this node was suspended, it checks with
the lender before it drops a lease.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import chain

import msgspec

from consensus.governance.proposals import ProposalId
from lending.protocol.borrower.leases.lease import BorrowedLease, BorrowedState, HeldLease
from lending.protocol.borrower.leases.lease_requests import REQUEST_ENDS, LeaseRequests
from lending.protocol.borrower.leases.negotiation.bookings import HeldBookings
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements, unknown_swarm
from lending.protocol.borrower.notices import AgentsMayBeFree, Granted, LeaseLost, LeaseMoved
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import (
    BOOKING_SLACK_MS,
    LEASE_TTL,
    Lease,
    LeaseGrant,
    LeaseRelease,
    LeaseRenew,
    LeaseState,
)
from mesh.protocol.commands import Failure
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType

RENEW_EVERY = seconds(10)
LEASE_LOST = LEASE_TTL * 99 // 100 - 2 * SECOND  # measured from the sending of the last answered renewal
REUSE = seconds(60)  # older leases are not reused, because their age is deducted from the next task's time limit
REUSE_SHARE = 50  # nor are leases that are older than their duration divided by this
LINGER = seconds(0.025)  # keep a lease this long after its task, if tasks arrive this close together
# With many tasks in flight, a client needs longer to read a result and to submit its next task.
LINGER_PER_LEASE, LONGEST_LINGER = seconds(0.002), seconds(0.25)
SLEPT = RENEW_EVERY + seconds(3)  # a gap this long between renewals means that this node was suspended


class Borrowing(Service):
    """The leases that this node holds."""

    name = "borrowing"

    def __init__(
        self,
        context: Context,
        direct: Direct,
        own_problem: Callable[[str], str],
        offers: ReceivedOffers,
        requests: LeaseRequests,
    ) -> None:
        self._context = context
        self._direct = direct
        self._own_problem = own_problem  # returns why this node's agents of a type cannot work
        self.offers = offers
        self.requests = requests
        self.bookings = HeldBookings(context, direct, requests.forecast)
        self._woke: Instant | None = None
        self._none_overdue_until: Instant = 0  # so that each renewal need not look at every lease
        self._leases: dict[bytes, BorrowedLease] = {}
        self._held: dict[bytes, BorrowedLease] = {}  # those that the user has requested
        self._spare: dict[bytes, BorrowedLease] = {}  # leases that are kept briefly for the next tasks, oldest first
        self._series_until: Instant = 0
        self._limited_until: dict[str, Instant] = {}  # by type. New offers erase a refusal, but the limit remains

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.LEASE_GRANT: Heard(LeaseGrant, self._on_grant),
            MessageType.LEASE_STATE: Heard(LeaseState, self._on_lease_state),
        }
        return self._direct.table(
            guarded(
                self._context,
                heard,
                {Sender.ASKED: self.requests.was_asked, Sender.LEASE_LENDER: self._lends},
                {MessageType.LEASE_GRANT: self._give_back},
            )
        )

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {Departed: self._on_departed}

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        for borrowed in [one for one in self._leases.values() if one.lender in departed.peers]:
            self._lose(borrowed, "the borrower or the lender is no longer a member of the federation", now, out)

    def _lends(self, peer: PeerId, state: LeaseState) -> bool:
        return state.lease in self._leases and self._leases[state.lease].lender == peer

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.LEASE:
            return False
        held = cbor.decode_as(body, HeldLease)
        self._leases.pop(held.lease.id, None)
        self._held.pop(held.lease.id, None)
        if held.ends_ms:
            started = self._context.started
            borrowed = BorrowedLease(held.lease, PeerId(held.lender), held.type, started, started, started, held=held)
            self._leases[held.lease.id] = self._held[held.lease.id] = borrowed
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        held = (borrowed.held for borrowed in self._leases.values())
        return [(RecordKind.LEASE, cbor.encode_struct(one)) for one in held if one is not None]

    def begin(self, now: Instant, out: Outbox) -> None:
        for borrowed in [one for one in self._leases.values() if one.state is None]:
            borrowed.granted = borrowed.renewed = borrowed.asked = now
            borrowed.step(BorrowedState.IDLE, out)
            self._renew(borrowed, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Ask a reconnected lender for the status of all runs, in case messages were lost in the meantime."""
        self._context.timers.cancel(("lender", link.peer))
        for borrowed in self.leases_of(link.peer):
            self._renew(borrowed, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Give the lender some time to reconnect before its runs count as lost."""
        if self.leases_of(link.peer):
            self._await_link(link.peer, now)

    def _await_link(self, peer: PeerId, now: Instant) -> None:
        """Start a timer for `peer` to reconnect. If the contact window elapses first, the peer's runs are lost."""

        def gone(then: Instant, out: Outbox) -> None:
            if self.just_woke(then):  # this node's network may not be up yet
                self._await_link(peer, then)
                return
            for borrowed in self.leases_of(peer):
                if borrowed.run and borrowed.lease.id in self._leases:
                    self._lose(borrowed, "the lender is unreachable", then, out)

        self._context.timers.set(("lender", peer), now + self._context.config.profile.contact_window, gone)

    def leases_of(self, peer: PeerId) -> list[BorrowedLease]:
        return [borrowed for borrowed in self._leases.values() if borrowed.lender == peer]

    def may_be_offered_soon(self, type_: str, now: Instant) -> bool:
        """Return True if nobody has offered this agent type, but the first offers are still arriving."""
        return not (self.offers.are_complete(now) or any(offer.type == type_ for _, offer in self.offers))

    def why_waiting(self, want: Requirements, movable: Requirements | None = None) -> str:
        """Explain why no agent is available, including any problem with a local agent.

        `movable` has the requirements that would apply if the task left its conversation's lender.
        """
        own = self._own_problem(want.type) if self._context.me.peer in self.offers.candidates(want) else ""
        why = "; ".join(filter(None, [self.requests.own_refusal(want) or self.offers.why_waiting(want), own]))
        return self.offers.suggest_trust(why, movable or want)

    def refusal(self, type_: str, swarm: str | None, now: Instant) -> Failure | None:
        """If no lender offers this agent type, return a failure that lists the available types."""
        unknown = None if swarm is None else unknown_swarm(self._context, swarm)
        return unknown or self.offers.refusal(Requirements("", type_, swarm=swarm), now)

    def held(self) -> list[BorrowedLease]:
        """Return the long-lived leases, which this node keeps even while they have no task to run."""
        return list(self._held.values())

    def find_held(self, beginning: str) -> BorrowedLease | None:
        """Return the held lease whose ID starts with `beginning`, or None unless exactly one lease matches."""
        found = [borrowed for borrowed in self.held() if borrowed.lease.id.hex().startswith(beginning)]
        return found[0] if len(found) == 1 else None

    def find(self, lease: bytes | None) -> BorrowedLease | None:
        return None if lease is None else self._leases.get(lease)

    # methods that `Tasks` calls

    def idle(self, want: Requirements) -> BorrowedLease | None:
        """Return a matching idle lease: either a held lease, or a spare lease that was kept after a recent task.

        The newest spare lease is preferred, so that those that are not needed expire.
        """
        held = [borrowed for borrowed in self._held.values() if not borrowed.run]
        spare = (one for one in reversed(self._spare.values()) if not self.offers.has_better(want, one.lender))
        return next((borrowed for borrowed in chain(held, spare) if self.fits(borrowed, want)), None)

    def fits(self, borrowed: BorrowedLease, want: Requirements, *, asked: bool = False) -> bool:
        """Return True if the lease may run a task with the requirements `want`.

        Set `asked` if the lease was requested specifically for this task. The lease is then accepted even if another
        lender would now be preferred.
        """
        if (
            borrowed.type != want.type
            or borrowed.caller != want.caller
            or want.lease not in (None, borrowed.lease.id)
            or not self._direct.reaches(borrowed.lender)
        ):
            return False
        if not self.offers.allows(want, borrowed.lender, borrowed.lease.cost_milli):
            return False
        if asked or want.lease is not None:
            return True
        if want.conversation and (borrowed.held is None or want.avoid):
            return False  # request a new lease: only the lender's answer shows if the conversation has moved
        candidates = self.offers.candidates(want)
        if borrowed.lender not in candidates:
            offer = self.offers.of(borrowed.lender, borrowed.type)
            return borrowed.held is not None and not candidates and not (offer and offer.paused)
        others = any(offer.free for peer, offer in candidates.items() if peer != borrowed.lender)
        return borrowed.lender != want.avoid or not others

    def ask(self, want: Requirements, now: Instant, out: Outbox) -> bool:
        """Request a lease from a lender that has a free agent. Return False if there is no such lender.

        The outcome arrives later as a `Granted` or `Declined` notice. Spare leases of other types are kept, unless
        they may count towards a limit because of which a lender has recently refused this type.
        """
        if any(self.offers.denies(peer, want.type) for peer, _ in self.offers.matching(want)):
            self._limited_until[want.type] = now + REUSE
        is_limited = want.caller or now < self._limited_until.get(want.type, now)
        for spare in list(self._spare.values()):
            if is_limited or spare.type == want.type:
                self.release(spare, now, out)
            if spare.type != want.type and self.offers.denies(spare.lender, want.type):
                self.offers.adjust(spare.lender, want.type, 1)  # ask before the other type uses the room again
        if self._ask_booked(want, now, out) or self.requests.ask(want, now, out):
            return True
        # The preferred lender is busy.
        return bool(want.prefers) and self._ask_booked(want._replace(prefers=""), now, out)

    def _ask_booked(self, want: Requirements, now: Instant, out: Outbox) -> bool:
        booked = self.unused_bookings(want, now).items()
        return any(self.requests.ask_booked(want, lender, unused, now, out) for lender, unused in booked)

    def unused_bookings(self, want: Requirements, now: Instant) -> Counter[PeerId]:
        """Count the unused agents in the open bookings that meet these requirements."""
        wall_ms, bookings = self._context.wall_ms, self.requests.forecast.bookings.values()
        booked = [one for one in bookings if one.type == want.type and one.is_open(wall_ms(now))]
        lenders = self.offers.candidates(want) if booked and want.lease is None else {}
        unused: Counter[PeerId] = Counter()
        for lender in dict.fromkeys(one.lender for one in booked if one.lender in lenders):
            there = [one for one in booked if one.lender == lender]
            since_ms = min(one.starts_ms for one in there) - BOOKING_SLACK_MS  # a lender grants booked agents first
            taken = [
                one for one in self.leases_of(lender) if one.type == want.type and wall_ms(one.granted) >= since_ms
            ]
            unused[lender] = sum(one.count for one in there) - len(taken)
        return +unused

    def start(self, borrowed: BorrowedLease, run: str, out: Outbox) -> None:
        """Assign a run to a lease. If the agent is busy, the run waits behind the earlier runs."""
        if borrowed.run:
            borrowed.ahead.append(run)
            borrowed.returnable.add(run)
            return
        borrowed.run = run
        self._unspare(borrowed)
        borrowed.step(BorrowedState.BUSY, out, task=task_of(run))

    def adopt(self, lease: bytes, lender: PeerId, type_: str, run: str, now: Instant, out: Outbox) -> None:
        """Start tracking an existing run at `lender`, and ask the lender for the run's state.

        This is used after a restart, a lost connection or a migration.
        """
        borrowed = self._leases.get(lease)
        if borrowed is None:
            unknown = Lease(id=lease, agent="-", epoch=0, counter=0, cost_milli=0, duration_s=1)
            borrowed = self._leases[lease] = BorrowedLease(unknown, lender, type_, now, now, now)
            borrowed.step(BorrowedState.IDLE, out)
        if run not in borrowed.runs:
            self.start(borrowed, run, out)
        if borrowed.ahead and borrowed.lender != lender:  # a lease moves with one run, or its ID was reused
            borrowed.drop(run)
            self._lose(borrowed, "the lease belongs to another task", now, out)
            self.adopt(lease, lender, type_, run, now, out)
            return
        if borrowed.lender != lender:
            self._relocate(borrowed, lender, now, out)
        borrowed.adopted, borrowed.renewed = True, now
        self._renew(borrowed, now, out, only=run)

    def _relocate(self, borrowed: BorrowedLease, lender: PeerId, now: Instant, out: Outbox) -> None:
        borrowed.lender, borrowed.yields = lender, False
        if (offer := self.offers.of(lender, borrowed.type)) is not None:
            borrowed.lease = msgspec.structs.replace(borrowed.lease, cost_milli=offer.cost_milli)
        if borrowed.held is not None:
            borrowed.held = msgspec.structs.replace(borrowed.held, lease=borrowed.lease, lender=lender)
            out.persist(RecordKind.LEASE, cbor.encode_struct(borrowed.held))
        if not self._direct.reaches(lender):
            self._await_link(lender, now)

    def done(self, borrowed: BorrowedLease, reuse: bool, now: Instant, out: Outbox, run: str = "") -> bool:
        """Remove a run, by default the oldest, from its lease. Return True if the lease can be reused."""
        borrowed.drop(run or borrowed.run)
        if not borrowed.run:
            borrowed.step(BorrowedState.IDLE, out)
        is_old = now - borrowed.granted > min(REUSE, borrowed.lease.duration_s * SECOND // REUSE_SHARE)
        borrowed.spent |= not reuse or borrowed.adopted or is_old
        return borrowed.held is not None or not borrowed.spent

    def linger(self, borrowed: BorrowedLease, now: Instant, out: Outbox) -> None:
        """Release a lease whose last task has finished, or keep it briefly as a spare.

        The lease is kept for the next task if tasks have been arriving in quick succession.
        """
        until = now + min(LINGER + LINGER_PER_LEASE * (len(self._leases) - 1), LONGEST_LINGER)
        self._series_until = max(self._series_until, until)  # the last of many tasks must not shorten the series
        if borrowed.in_series:
            self._spare[borrowed.lease.id] = borrowed
            self._context.timers.set(("spare", borrowed.lease.id), until, partial(self.release, borrowed))
        else:
            self.release(borrowed, now, out)

    def release_spare(self, now: Instant, out: Outbox) -> None:
        """Release all spare leases, so that they do not count towards a lender's limits."""
        for borrowed in list(self._spare.values()):
            self.release(borrowed, now, out)

    def _unspare(self, borrowed: BorrowedLease) -> None:
        if self._spare.pop(borrowed.lease.id, None) is not None:
            self._context.timers.cancel(("spare", borrowed.lease.id))

    def release(self, borrowed: BorrowedLease, now: Instant, out: Outbox, others_wait: bool = False) -> None:
        """Release a lease, and count its agent as free again in the cached offers.

        If `others_wait` is true, the agent is not counted as free, because other borrowers are queued for it.
        """
        self._forget(borrowed, "released", out)
        self._direct.send(borrowed.lender, MessageType.LEASE_RELEASE, LeaseRelease(lease=borrowed.lease.id), now, out)
        if not (others_wait or borrowed.caller):
            self.offers.adjust(borrowed.lender, borrowed.type, 1)

    # acquiring a lease

    def _on_grant(self, peer: PeerId, grant: LeaseGrant, now: Instant, out: Outbox) -> None:
        request, leases = self.requests.granted(grant), []
        for lease in grant.leases[: request.count]:
            if lease.id in self._leases:
                continue
            borrowed = BorrowedLease(lease, peer, request.want.type, request.sent, request.sent, now)
            self._leases[lease.id], borrowed.in_series = borrowed, request.sent < self._series_until
            borrowed.yields, borrowed.caller = lease.id in grant.yielding, request.want.caller
            borrowed.step(BorrowedState.IDLE, out, swarm=self._context.name_of_peer(peer), agent=lease.agent)
            self._plan_renewal(borrowed, now)
            leases.append(borrowed)
        out.notify(Granted(request, leases))
        if self.requests.were_at_limit or request.want.caller:
            out.notify(AgentsMayBeFree())

    def _give_back(self, peer: PeerId, grant: LeaseGrant, now: Instant, out: Outbox) -> None:
        """Release the leases in a grant that arrived after its request was abandoned or already answered."""
        for lease in grant.leases:
            if lease.id not in self._leases:
                self._direct.send(peer, MessageType.LEASE_RELEASE, LeaseRelease(lease=lease.id), now, out)

    # renewing a lease

    def just_woke(self, now: Instant) -> bool:
        """Return True if this node resumed from a system suspend within the last lease period.

        The node assumes that it was suspended if a lease renewal is long overdue. When this method detects a suspend,
        it restarts the timeouts of all leases.
        """
        if now > self._none_overdue_until:
            oldest = min((borrowed.asked for borrowed in self._leases.values()), default=now)
            self._none_overdue_until = min(oldest, now - REQUEST_ENDS) + SLEPT  # an open request may become a lease
            if now - oldest > SLEPT:
                self._woke = now
                for borrowed in self._leases.values():
                    borrowed.renewed = borrowed.asked = now
        return self._woke is not None and now - self._woke < LEASE_LOST

    def confirm(self, borrowed: BorrowedLease, now: Instant, out: Outbox) -> None:
        """Ask the lender immediately whether the lease is still valid."""
        self._direct.send(
            borrowed.lender, MessageType.LEASE_RENEW, LeaseRenew(borrowed.lease.id, borrowed.run), now, out
        )

    def _plan_renewal(self, borrowed: BorrowedLease, now: Instant) -> None:
        at = max(now + 1, min(now + RENEW_EVERY, borrowed.renewed + LEASE_LOST))
        self._context.timers.set(("renew", borrowed.lease.id), at, lambda then, out: self._renew(borrowed, then, out))

    def _renew(self, borrowed: BorrowedLease, now: Instant, out: Outbox, only: str = "") -> None:
        if borrowed.lease.id not in self._leases:
            return
        if not self.just_woke(now) and now - borrowed.renewed >= LEASE_LOST:
            self._lose(borrowed, "the lender stopped responding", now, out)
            return
        borrowed.asked = now
        for run in [only] if only else [borrowed.run, *borrowed.ahead]:
            self._direct.send(borrowed.lender, MessageType.LEASE_RENEW, LeaseRenew(borrowed.lease.id, run), now, out)
        self._plan_renewal(borrowed, now)

    def _on_lease_state(self, peer: PeerId, state: LeaseState, now: Instant, out: Outbox) -> None:
        borrowed = self._leases[state.lease]
        if state.moved_to not in ("", peer) and not state.alive and borrowed.run:
            if not borrowed.ahead:  # with several runs, only TASK_MOVED shows which one moved
                out.notify(LeaseMoved(borrowed, PeerId(state.moved_to)))
        elif state.alive:
            borrowed.renewed = max(borrowed.renewed, borrowed.asked)
        else:
            self._lose(borrowed, state.reason, now, out)

    def _lose(self, borrowed: BorrowedLease, why: str, now: Instant, out: Outbox) -> None:
        self._forget(borrowed, why, out)
        out.notify(LeaseLost(borrowed, why))

    def _forget(self, borrowed: BorrowedLease, why: str, out: Outbox) -> None:
        borrowed.step(BorrowedState.ENDED, out, why=why)
        self._leases.pop(borrowed.lease.id, None)
        self._unspare(borrowed)
        self._context.timers.cancel(("renew", borrowed.lease.id))
        if borrowed.held is not None:
            out.persist(RecordKind.LEASE, cbor.encode_struct(msgspec.structs.replace(borrowed.held, ends_ms=0)))
            borrowed.held = None
            del self._held[borrowed.lease.id]

    def hold(
        self,
        borrowed: BorrowedLease,
        now: Instant,
        out: Outbox,
        decision: ProposalId | None = None,
        priority: int = 1,
    ) -> None:
        """Keep a lease that the user requested, and persist it so that it survives a restart."""
        self._held[borrowed.lease.id] = borrowed
        ends_ms = self._context.wall_ms(now) + borrowed.lease.duration_s * 1000
        borrowed.held = HeldLease(
            lease=borrowed.lease,
            lender=borrowed.lender,
            type=borrowed.type,
            ends_ms=ends_ms,
            decision=decision,
            priority=priority,
        )
        out.persist(RecordKind.LEASE, cbor.encode_struct(borrowed.held))
