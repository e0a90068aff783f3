"""Sends AGENT_OFFERS to each member, and decides which borrower is notified of a free agent first.

Waiting borrowers are ranked by the priority that the queens decided for their swarm, then by their request's
priority. A request gains one priority level whenever another borrower is served before it, so urgent tasks cannot
starve less urgent ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from lending.protocol.commands.task_commands import PRIORITIES
from lending.protocol.effects.agent_io import Pool, abilities_of, efforts_of, models_of
from lending.protocol.lender.availability import Availability
from lending.protocol.lender.entitlement import Entitlement
from lending.protocol.lender.roster import LentLease, Roster
from lending.protocol.messages.task_messages import (
    MAX_ABOUT,
    MAX_ATTACHED,
    AgentOffers,
    LeaseRequest,
    Offer,
    TaskOrder,
)
from lending.protocol.schemas import HASH_BYTES
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.sendable import clipped
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import MILLISECOND, SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.coding.images.names import lack_of

HEAD_START = seconds(0.05)  # offers to a waiting borrower are delayed by this much for each rank ahead of it
OFFERS_PAUSE = seconds(2)  # the minimum interval between free-agent updates to a member that is not waiting
DRIFT_PAUSE = seconds(15)  # replaces OFFERS_PAUSE while a busy pool's free count stays close to the last report
LISTINGS_BYTES = 24 * 1024  # of hosts, tools, models and images, in all offers together
SCHEMAS_BYTES = 4 * 1024  # of the hashes of earlier schemas, in all offers together
ABOUT_BYTES = 6 * 1024  # of the `about` texts, in all offers together
# The polling interval during a pause: the wall clock may change, or the machine may sleep.
LOOK_AT_CLOCK = seconds(60)
PAUSED_AT_OWNER = "the agent is paused after an error, whose details only its owner can see"


class OwnOffers:
    """Tracks the offers sent to each member, and the waiting borrowers."""

    def __init__(
        self, context: Context, direct: Direct, roster: Roster, entitlement: Entitlement, availability: Availability
    ) -> None:
        self._context = context
        self._direct = direct
        self._roster = roster
        self._entitlement = entitlement
        self._availability = availability
        self._last_sent: dict[PeerId, tuple[Instant, AgentOffers]] = {}
        self._waiting: dict[PeerId, dict[str, int]] = {}  # the highest priority of its requests for each type
        self._callers_waiting: dict[tuple[PeerId, str], None] = {}
        # by type: the waiting peers that were notified since the last grant
        self._invited: dict[str, dict[PeerId, None]] = {}
        self._passed_over: Counter[tuple[PeerId, str]] = Counter()
        self._next_counts: Instant = 0  # the earliest time to broadcast changed counts again
        self._described: dict[str, Pool] = {}
        self._descriptions: dict[str, Offer] = {}  # the cached offer for each pool in `_described`

    def of(self, peer: PeerId, now: Instant) -> AgentOffers:
        """Return the pools that `peer` may borrow from."""
        pools = [pool for pool in self._roster.pools.values() if self._entitlement.may_use(peer, pool)]
        pools = [one for one in pools if not self._roster.is_hosted(one) or self._may_call(peer)]
        pools = [] if peer in self._context.successors() else pools  # a replaced queen borrows nothing
        return AgentOffers(offers=tuple(self._offer(peer, pool, now) for pool in pools))

    def _may_call(self, peer: PeerId) -> bool:
        """Return True if `peer` can use this node's hosted agents.

        Requests go to a swarm's queen, so a queen that was offered its backup's agents would send them to itself.
        """
        context = self._context
        return peer == context.me.peer or context.swarm_of(peer) != context.me.swarm

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Send a member the current offers. The fleet expects an answer even if there are none."""
        self._last_sent.pop(peer, None)
        link = self._context.links.get(peer)
        is_expected = peer == FLEET_PEER or (link is not None and MessageType.AGENT_OFFERS in link.declarations.sent)
        if is_expected and not self.of(peer, now).offers:
            self._direct.send(peer, MessageType.AGENT_OFFERS, AgentOffers(offers=()), now, out)  # withdraws them
        self._tell(peer, now, out)

    def unlinked(self, peer: PeerId) -> None:
        """Remove a disconnected member from the waiting borrowers."""
        self._waiting.pop(peer, None)

    def waits(self, peer: PeerId, request: LeaseRequest) -> None:
        """Record that `peer` is waiting for an agent. Called when its lease request finds all agents busy."""
        waiting = self._waiting.setdefault(peer, {})
        waiting[request.type] = max(waiting.get(request.type, 0), min(request.priority, len(PRIORITIES) - 1))

    def caller_waits(self, caller: PeerId, type_: str) -> None:
        """Record that this node is waiting for its own agent, for the caller of a hosted agent."""
        self._callers_waiting[caller, type_] = None

    def served(self, peer: PeerId, type_: str) -> None:
        """Record that `peer` was granted a lease, and move the other waiting borrowers up in the ranking.

        Without this adjustment, the borrower with the lowest network latency would get every agent that becomes free.
        """
        others = self._invited.pop(type_, {}) | dict.fromkeys(self._waiters(type_))
        self._passed_over.update((other, type_) for other in others)
        self._passed_over.pop((peer, type_), None)

    def others_wait(self, peer: PeerId, type_: str) -> bool:
        """Return True if another borrower waits for an agent of this type."""
        callers = (caller for caller, wanted in self._callers_waiting if wanted == type_)
        return any(other != peer for other in (*self._waiters(type_), *callers))

    def is_wanted_back(self, lent: LentLease, now: Instant) -> bool:
        """Return True if another borrower waits for the agent of this lease."""
        roster, agent = self._roster, lent.agent
        if roster.shared.process_of(agent) is not None:
            return roster.shared.is_wanted_back(agent, roster.swarm_key(lent.payer), now)
        return self.others_wait(lent.payer, agent.pool.type)

    def publish(self, now: Instant, out: Outbox) -> None:
        """Send changed offers to the members.

        Waiting borrowers are notified in rank order. Updates to all other members are rate-limited.
        """
        # Rank all peers first: a notified peer is no longer waiting, so the next one would move up.
        ranks = {peer: min(self._behind(peer, type_) for type_ in types) for peer, types in self._waiting.items()}
        fleet = [] if self._context.fleet_host is None else [FLEET_PEER]
        for peer in [self._context.me.peer, *fleet, *(link.peer for link in self._context.links.members())]:
            if behind := ranks.get(peer):
                self._context.timers.set(("offers", peer), now + behind * HEAD_START, partial(self._tell, peer))
            else:
                self._tell(peer, now, out)

    def lease_changed(self, borrower: PeerId, now: Instant, out: Outbox) -> None:
        """Publish offers after a lease began or ended.

        The lease's borrower is updated immediately. For other members only the number of free agents changes, so
        their updates are batched.
        """
        if self._waiting or now >= self._next_counts:
            self._publish_counts(now, out)
            return
        for peer in dict.fromkeys((self._context.me.peer, self._context.successor_of(borrower))):
            if self._direct.reaches(peer):
                self._tell(peer, now, out)  # its run may have used up a quota
        self._context.timers.set("offered counts", self._next_counts, self._publish_counts)

    def explain_refusal(self, peer: PeerId, pool: Pool, now: Instant) -> None:
        """Update the counts soon if they explain a refusal. The start of a drain does not update them."""
        if self._roster.shared.count_assigned(pool, self._roster.swarm_key(peer), now):
            self._context.timers.set("offered counts", max(now, self._next_counts), self._publish_counts)

    def _publish_counts(self, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel("offered counts")
        self._next_counts = _whole_second(now + OFFERS_PAUSE)
        self.publish(now, out)

    def _offer(self, peer: PeerId, pool: Pool, now: Instant) -> Offer:
        total, free, failing, assigned = (
            (0, 0, 0, 0) if self._availability.draining else self._counts(peer, pool, now)
        )
        earlier = SCHEMAS_BYTES // (HASH_BYTES * len(self._roster.pools))
        pause = self._availability.pause(peer, pool, now)
        offer = replace(
            self._description(pool),
            total=total,
            free=0 if pause else free,
            cost_milli=self._entitlement.cost_milli(peer, pool),
            paused=pause.reason if pause else "",
            resumes_ms=pause.resumes_ms if pause else 0,
            commit=self._roster.commit_of(pool),
            schema=self._roster.schema_hash(pool),
            compatible=b"".join(self._roster.schemas.honored(pool.type)[1 : 1 + earlier]),
            failing=failing,
            revision=self._roster.revisions.get(pool.type, 1),
            hosted=self._roster.is_hosted(pool),
            assigned=assigned,
        )
        if offer.hosted and peer != self._context.me.peer:  # a caller must not learn how the agent works
            paused = PAUSED_AT_OWNER if pause and pause.is_upstream else offer.paused
            return replace(offer, paused=paused, hosts=None, tools=(), models=(), images=())
        if pause and self._availability.pause(peer, pool, now, is_resumed=True) is None:
            return replace(offer, free_to_resume=free)
        return offer

    def _counts(self, peer: PeerId, pool: Pool, now: Instant) -> tuple[int, int, int, int]:
        """Return `total`, `free`, `failing` and `assigned` for the offer of a pool to `peer`."""
        if pool.concurrency > 1:
            shared, borrower = self._roster.shared, self._roster.swarm_key(peer)
            return pool.slots, *shared.count(pool.type, borrower, now), shared.count_assigned(pool, borrower, now)
        agents = self._roster.of_type(pool.type)
        return len(agents), sum(agent.free for agent in agents), sum(agent.failing for agent in agents), 0

    def _description(self, pool: Pool) -> Offer:
        """Return the part of a pool's offer that depends only on the configuration.

        It is cached, because every grant rebuilds the offers for every member.
        """
        pools = self._roster.pools
        if pools is not self._described:  # the roster creates a new table for each configuration
            self._described = pools
            self._descriptions = {type_: _describe(one, len(pools)) for type_, one in pools.items()}
        return self._descriptions[pool.type]

    def _waiters(self, type_: str) -> list[PeerId]:
        return [peer for peer, types in self._waiting.items() if type_ in types]

    def _behind(self, peer: PeerId, type_: str) -> int:
        ranks = {
            one: (self._entitlement.priority(one), self._waiting[one][type_] + self._passed_over[one, type_])
            for one in self._waiters(type_)
        }
        return len({rank for rank in ranks.values() if rank > ranks[peer]})

    def _tell(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        offers, again = self.of(peer, now), partial(self._tell, peer)
        if resumes := [offer.resumes_ms for offer in offers.offers if offer.resumes_ms]:
            wait = min(LOOK_AT_CLOCK, (min(resumes) - self._context.wall_ms(now)) * MILLISECOND)
            self._context.timers.set(("offers resume", peer), now + wait, again)
        at, last = self._last_sent.get(peer, (0, AgentOffers(offers=())))
        free = (offer.type for offer in offers.offers if offer.free or offer.free_to_resume)
        awaited = any(type_ in self._waiting.get(peer, ()) for type_ in free)
        if peer == self._context.me.peer and self._callers_waiting:
            awaited, self._callers_waiting = True, {}
        if offers == last and not awaited:
            return
        urgent = awaited or peer == self._context.me.peer or _terms(offers) != _terms(last)
        due = _whole_second(at + (DRIFT_PAUSE if all(map(_is_near, offers.offers, last.offers)) else OFFERS_PAUSE))
        if not urgent and now < due:
            self._context.timers.set(("offers", peer), due, again)
        elif self._direct.send(peer, MessageType.AGENT_OFFERS, offers, now, out):
            self._last_sent[peer] = now, offers
            for type_ in self._waiting.pop(peer, ()):
                self._invited.setdefault(type_, {})[peer] = None


def unmet_by(pool: Pool, order: TaskOrder) -> str:
    """Return why a pool cannot satisfy an order's options, or an empty string."""
    if len(order.attachments) > MAX_ATTACHED:
        return f"a task can have at most {MAX_ATTACHED} attachments"
    lack = order.choices.unmet(abilities_of(pool), models_of(pool), efforts_of(pool)) if order.choices else ""
    lack = lack or lack_of(pool.images, order.image, pool.type)
    return lack and f"the lender's agent of type {pool.type} {lack}"


def _describe(pool: Pool, pools: int) -> Offer:
    """Return a pool's offer without agent counts or a price.

    `pools` is the total number of pools. Lists and descriptions are truncated so that all offers fit in one message.
    """
    room = LISTINGS_BYTES // (4 * pools)
    return Offer(
        type=pool.type,
        total=0,
        free=0,
        cost_milli=0,
        max_duration_s=pool.max_duration_s,
        tags=pool.tags,
        coding_agent=pool.coding_agent,
        hosts=_listing(pool.allow_hosts, room) if pool.confined else ("*",),
        tools=_listing([tool.rpartition("/")[2] for tool in pool.tools], room),
        abilities=abilities_of(pool),
        models=_listing(models_of(pool), room),
        efforts=efforts_of(pool),
        about=clipped(pool.about[:MAX_ABOUT], ABOUT_BYTES // pools),
        works_on=bool(pool.works_on),
        images=_listing(pool.images, room),
        project=pool.project,
        unmetered=pool.uses_model and not pool.model_api and bool(pool.allow_hosts or not pool.confined),
        release=pool.code_version if pool.release else "",
    )


def _listing(names: Sequence[str], room: int) -> tuple[str, ...]:
    """Return as many names as fit in `room` bytes, followed by "..." if the list is truncated."""
    for number, name in enumerate(names):
        room -= len(name.encode()) + 3
        if room < 0 or len(name) > 512:
            return (*names[:number], "...")
    return tuple(names)


def _whole_second(at: Instant) -> Instant:
    """Round a time down to a whole second.

    The node already wakes up once a second, so a timer set for this time causes no extra wakeup.
    """
    return at // SECOND * SECOND


def _terms(offers: AgentOffers) -> list[Offer]:
    return [replace(offer, free=0, failing=0, assigned=0) for offer in offers.offers]


def _is_near(offer: Offer, last_sent: Offer) -> bool:
    """Return True if `offer` is so similar to `last_sent` that the update can be delayed.

    The update is delayed if the number of free agents has changed by less than a factor of two. As an exception, a
    change to or from having all agents free is never delayed, nor is a change in the number of failing agents.
    """
    fewer, more = sorted((offer.free, last_sent.free))
    return offer.failing == last_sent.failing and (fewer == more or more < min(2 * fewer, offer.total))
