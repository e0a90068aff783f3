"""Tracks lenders' offers and recent failures, and chooses the lender for a task.

A lender that fails three tasks in a row is skipped, as long as another lender is completing tasks successfully. After
a pause it receives tasks again, and each further failure doubles the pause. If all lenders are failing, none is
skipped.

Each task counts as at most one failure per lender. If a task also fails at a second lender that has had no recent
failures, the task itself is probably at fault, and its failures are not counted against any lender.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from consensus.membership import Member
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import WARM_S
from lending.protocol.messages.permits import MAX_SWARMS
from lending.protocol.messages.saved_progress import PROGRAM
from lending.protocol.messages.task_messages import TEXT_ONLY, Choices, Offer
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.names import no_member, swarm_named
from mesh.protocol.core.reachability import in_reach
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded, code_in
from zenmesh.coding.images.names import lack_of
from zenmesh.common.policy import access_text, forbidden_text, trust_advice, untrusted_text, withdrawn_text

FAILURES = 3  # in a row
FIRST_PAUSE = seconds(10)
LONGEST_PAUSE = seconds(160)
OFFERS_WITHIN = seconds(3)  # after connecting; a member that lends nothing sends no offers
UNKNOWN_LOAD = 500  # thousandths; ranks a lender with unknown load between an idle and a fully loaded one
NAMED_AT_MOST = 4  # the maximum number of lenders named in one message
NAMED_HAVE_LEFT = "the swarms specified with --to have left the federation"
ONLY_OWN = "this swarm is no longer a member of the federation, so it can use only its own agents"


def too_old_for_files(owner: str) -> Coded:
    return Coded(Code.NODE_TOO_OLD, f"the hosted agents of zenmesh 0.11 cannot receive files: upgrade {owner}")


class Requirements(NamedTuple):
    """The requirements that an agent must meet for a task or a request."""

    name: str  # the task ID; empty if the request is not for a task
    type: str
    budget_milli: int | None = None
    swarm: str | None = None  # the name or ID of the only allowed swarm
    lease: bytes | None = None  # the ID of the only allowed lease
    avoid: str = ""  # a lender that comes last among those with a free agent
    swarms: tuple[bytes, ...] = ()  # the IDs of the allowed swarms; empty allows the trusted ones
    failed: tuple[str, ...] = ()  # lenders that failed the task; others are preferred
    priority: int = 1
    conversation: str = ""
    pinned_lender: str = ""  # the only lender that has this conversation
    coding_agent: str = ""  # the only coding agent that can continue from the task's checkpoint
    choices: Choices | None = None
    prefers: str = ""  # the lender that the task waits for, as long as that lender accepts work
    works_on: bool | None = None  # whether the agent must work on its lender's project; None: either
    image: str = ""  # the lender must allow it
    despite_block: tuple[bytes, ...] = ()  # the blocked swarms that are allowed
    while_trusted: tuple[bytes, ...] = ()  # those of `swarms` that are allowed only if they are trusted
    schema: bytes = b""  # the hash of the schema that the pool must honor
    mismatches: tuple[bytes, ...] = ()  # schemas that the input does not fit; avoided while a pool honors `began`
    began: bytes = b""
    hosted: bool | None = None  # whether the agent must be another swarm's hosted agent; None: either
    owner: bytes = b""  # the swarm whose hosted agent has already been sent the task's key
    caller: bytes = b""  # the swarm that this node's own agents would be working for
    is_resumed: bool = False  # a pool whose quota is used up may run the task, if no other pool can
    needs_current_release: bool = False  # a lender of the previous release cannot replay the task
    has_files: bool = False  # a hosted agent of the previous release would run the task without them
    revision: int = 1  # the lowest that the pool may have
    is_suspect: bool = False  # as `Task.is_suspect`
    is_limited: bool = False  # the lender must be able to enforce a spending limit


@dataclass(slots=True)
class _Record:
    failures: int = 0
    pause: int = FIRST_PAUSE
    suspect: bool = False


class ReceivedOffers:
    """The local and remote pools that this node may borrow from."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        trusts: Callable[[SwarmId | None], bool],
        why_distrusted: Callable[[SwarmId | None], str],
        lent_to_others: Callable[[], list[tuple[PeerId, str]]],
    ) -> None:
        self._context = context
        self._direct = direct
        self.trusts = trusts  # `trusts(None)` means that future members are trusted too
        self.why_distrusted = why_distrusted
        self._lent_to_others = lent_to_others
        self._offers: dict[PeerId, dict[str, Offer]] = {}
        self._away: dict[PeerId, dict[str, Offer]] = {}  # what lenders offered before they disconnected
        self._reconnecting: set[PeerId] = set()  # they have just connected, and may still send offers
        # Returns the types that a member offered before this node started. `KnownPools` sets it.
        self.remembered_types: Callable[[Member], Container[str]] = lambda member: ()
        self._denied: dict[tuple[PeerId, str], str] = {}  # why a lender with free agents refuses this type
        self._records: dict[tuple[PeerId, str], _Record] = {}
        self._standbys: dict[object, PeerId] = {}  # the lenders that were asked to start an agent, by `_kind_of`

    # offers and outcomes

    def update(self, peer: PeerId, offers: Iterable[Offer]) -> None:
        self._offers[peer] = {offer.type: offer for offer in offers}
        self._denied = {row: why for row, why in self._denied.items() if row[0] != peer}

    def expect(self, peer: PeerId, now: Instant) -> None:
        """Treat a lender that has just connected as offline, until it has had time to send its offers."""
        self._reconnecting.add(peer)
        self._context.timers.set(
            ("offers expected", peer), now + OFFERS_WITHIN, lambda then, out: self._reconnecting.discard(peer)
        )

    def is_reconnecting(self, peer: PeerId) -> bool:
        return peer in self._reconnecting and peer not in self._offers

    def _is_away(self, peer: PeerId) -> bool:
        return not self._direct.reaches(peer) or self.is_reconnecting(peer)

    def unlinked(self, peer: PeerId) -> None:
        if peer in self._offers:
            self._away[peer] = self._offers.pop(peer)

    def is_back(self, peer: PeerId) -> None:
        """Discard the offers that were remembered from before `peer` disconnected.

        Call this after the lender has reconnected and has had time to send new offers.
        """
        self._away.pop(peer, None)

    def refused(self, peer: PeerId, type_: str, why: str) -> None:
        """Record that the lender refused a request for this agent type.

        `why` is empty if all agents were busy.
        """
        if (offer := self.of(peer, type_)) is not None:
            self.adjust(peer, type_, -offer.total)
        if why:
            self._denied[peer, type_] = why

    def adjust(self, peer: PeerId, type_: str, change: int) -> None:
        """Adjust the local count of a lender's free agents by `change`.

        The lender's next offers overwrite the count.
        """
        offer = self.of(peer, type_)
        if offer is not None:
            name = "free" if offer.free_to_resume is None else "free_to_resume"
            free = max(0, min(offer.total, getattr(offer, name) + change))
            self._offers[peer][type_] = replace(offer, **{name: free})

    def succeeded(self, peer: PeerId, type_: str) -> None:
        self._records[peer, type_] = _Record()

    def attempt_failed(self, task: Task, peer: PeerId, now: Instant) -> None:
        """Count a failed attempt against the lender, unless the task itself is the likely cause.

        The attempt must already be recorded in `task.attempts`.
        """
        failed_at = Counter(PeerId(attempt.lender) for attempt in task.attempts if attempt.failed)
        if failed_at.pop(peer, 0) > 1:
            return
        record = self._records.get((peer, task.type))
        if not failed_at or record is None or record.failures:
            self.failed(peer, task.type, now)
            return
        for other in filter(None, (self._records.get((lender, task.type)) for lender in failed_at)):
            other.failures = max(0, other.failures - 1)
            other.suspect &= other.failures >= FAILURES

    def failed(self, peer: PeerId, type_: str, now: Instant) -> None:
        record = self._records.setdefault((peer, type_), _Record())
        record.failures += 1
        if record.failures < FAILURES or record.suspect:
            return

        def try_again(then: Instant, out: Outbox) -> None:
            record.suspect = False

        self._context.timers.set(("passed over", peer, type_), now + record.pause, try_again)
        record.suspect, record.pause = True, min(2 * record.pause, LONGEST_PAUSE)

    # choosing a lender

    def __iter__(self) -> Iterator[tuple[PeerId, Offer]]:
        return ((peer, offer) for peer, offers in self._offers.items() for offer in offers.values())

    def of(self, peer: PeerId, type_: str) -> Offer | None:
        return self._offers.get(peer, {}).get(type_)

    def current(self, peer: PeerId) -> Mapping[str, Offer]:
        """Return a connected lender's offers by type."""
        return self._offers.get(peer, {})

    def last(self, peer: PeerId) -> Mapping[str, Offer] | None:
        """Return a lender's latest offers, even if it has disconnected, or None if it has sent none."""
        return self._offers.get(peer, self._away.get(peer))

    def allowed_types(self) -> tuple[str, ...] | None:
        """Return the agent types that federation policy lets this swarm borrow, or None if all are allowed."""
        return self._context.chain.standing.policy_of(self._context.me.swarm).allowed_types

    def is_forbidden(self, type_: str) -> bool:
        allowed = self.allowed_types()
        return allowed is not None and type_ not in allowed

    def without_access(self) -> list[tuple[str, str]]:
        """Return (lender name, agent type) for each pool that is lent only to other swarms.

        Agent types that the federation's policy forbids this swarm to borrow are omitted.
        """
        pools = (one for one in self._lent_to_others() if not (self.is_forbidden(one[1]) or self.of(*one)))
        return sorted({(self._context.name_of_peer(peer), type_) for peer, type_ in pools})

    def denies(self, peer: PeerId, type_: str) -> bool:
        """Return True if the lender refused a request for this agent type for a reason other than being busy."""
        return (peer, type_) in self._denied

    def allows(self, want: Requirements, peer: PeerId, cost_milli: int) -> bool:
        """Return True if this lender's agents meet every requirement. This is checked before any task is sent."""
        return (
            self._may_choose(want, peer)
            and (want.budget_milli is None or cost_milli <= want.budget_milli)
            and want.coding_agent in ("", self.coding_agent(peer, want.type) or PROGRAM)
            and not self._unmet(want, peer)
            and want.works_on in (None, self.works_on(peer, want.type))
            and want.hosted in (None, self.is_hosted(peer, want.type))
            and self._fits_schema(want, peer)
            and not (want.is_limited and self.ignores_limits(peer, want.type))
            and not (self._needs_current_release(want, peer) and self._context.links.runs_previous_release(peer))
            and want.revision <= self.revision_of(peer, want.type)
        )

    def _needs_current_release(self, want: Requirements, peer: PeerId) -> bool:
        return want.needs_current_release or (want.has_files and self.is_hosted(peer, want.type))

    def ignores_limits(self, peer: PeerId, type_: str) -> bool:
        """Return True if nothing would stop this pool's agents from exceeding a task's spending limit.

        Another team's hosted agent spends its owner's money, so it is exempt.
        """
        offer, context = self.of(peer, type_), self._context
        if offer is None or not offer.unmetered or offer.hosts == ():  # 0.11 sets it without a network, too
            return False
        return not self.is_hosted(peer, type_) or context.is_in_fleet(context.swarm_of(peer))

    def _why_unenforced(self, want: Requirements) -> str:
        """Return an explanation if only the task's spending limit rules out the offered agents."""
        want = want._replace(budget_milli=None)
        if not want.is_limited or self.matching(want) or self._away_with(want):
            return ""
        names = self._names(peer for peer, _ in self.matching(want._replace(is_limited=False))[:NAMED_AT_MOST])
        why = (
            f"the spending limit cannot be enforced, because {want.type} has network access and no model gateway at"
            f" {names}. Remove the limit, or ask the lender to run `zenmesh lend {want.type}` with --model-api, or"
            " with --no-model (uses_model = false) if the agent calls no model"
        )
        return names and Coded(Code.LIMIT_UNENFORCED, why)

    def _fits_schema(self, want: Requirements, peer: PeerId) -> bool:
        if want.schema:
            return (offer := self.of(peer, want.type)) is not None and offer.honors(want.schema)
        return not (
            want.mismatches
            and self.schema_of(peer, want.type) in want.mismatches
            and self.has_schema(want, want.began)
        )

    def schema_of(self, peer: PeerId, type_: str) -> bytes:
        """Return the hash of a pool's schema. It is empty if the pool has none, or if it is not known."""
        offer = self.of(peer, type_)
        return (offer and offer.schema) or b""

    def revision_of(self, peer: PeerId, type_: str) -> int:
        offer = self.of(peer, type_)
        return 1 if offer is None else offer.revision

    def has_schema(self, want: Requirements, schema: bytes) -> bool:
        """Return True if an allowed lender honors a schema or is still starting. It may be offline or draining."""
        last = {peer: offers.get(want.type) for peer, offers in (self._away | self._offers).items()}
        return any(
            (offer.schema is None or offer.honors(schema))
            and self._context.swarm_of(peer)
            and self._may_choose(want, peer)
            for peer, offer in last.items()
            if offer is not None
        )

    def why_no_schema(self, want: Requirements) -> str:
        """If the type is offered, but no lender can be expected to honor the required schema, explain that."""
        if not want.schema or self.has_schema(want, want.schema):
            return ""
        others = self.matching(want._replace(schema=b"", budget_milli=None))[:NAMED_AT_MOST]
        if not others or any(self.last(peer) is None for peer in self._away_with(want)):
            return ""
        offered = (f"{self._names([peer])} has {(offer.schema or b'').hex() or 'none'}" for peer, offer in others)
        why = f"no agent of type {want.type} has the schema {want.schema.hex()}, or a compatible one"
        return Coded(Code.SCHEMA_MISMATCH, f"{why} ({', '.join(offered)}): see `zenmesh agents {want.type}`")

    def is_hosted(self, peer: PeerId, type_: str) -> bool:
        """Return True if the pool takes requests instead of leases. A node leases its own hosted agents."""
        return peer != self._context.me.peer and (offer := self.of(peer, type_)) is not None and offer.hosted

    def has_hosted(self, type_: str) -> bool:
        return any(self.is_hosted(peer, type_) for peer in self._offers)

    def works_on(self, peer: PeerId, type_: str) -> bool:
        """Return True if the lender's agents of this type work on the lender's own project."""
        offer = self.of(peer, type_)
        return offer is not None and offer.works_on

    def _unmet(self, want: Requirements, peer: PeerId) -> str:
        """Describe the task options or the image that this lender's agents do not support."""
        if want.choices is None and not want.image:
            return ""
        offer = self.of(peer, want.type) or Offer(want.type, 0, 0, 0, 0)
        unmet = want.choices.unmet(offer.abilities, offer.models, offer.efforts) if want.choices else ""
        return unmet or ("" if "..." in offer.images else lack_of(offer.images, want.image, want.type))

    def why_unmet(self, want: Requirements) -> str:
        """Explain why none of the offered agents of this type supports the task's options.

        Return an empty string if an agent supports them, or if the type is not offered at all.
        """
        if unenforced := self._why_unenforced(want):
            return unenforced
        free = want._replace(budget_milli=None)
        if (want.hosted is False or want.has_files) and not (self.matching(free) or self._away_with(want)):
            hosted = self.matching(free._replace(hosted=True, works_on=None, has_files=False, choices=None))
            older = [peer for peer, _ in hosted if self._context.links.runs_previous_release(peer)]
            if older and want.has_files:
                return too_old_for_files(self._names(older))
            if hosted and want.hosted is False:
                why = "takes 1 MB of input and --dir, but no --attach, lease or earlier tasks, and returns no files"
                return f"the {want.type} agent of {self._names(peer for peer, _ in hosted)} is hosted: it {why}"
        if want.works_on is False and not self.matching(want._replace(budget_milli=None)):
            others = self.matching(want._replace(works_on=True, choices=None, image="", budget_milli=None))
            if others and not self._away_with(want):
                return f"the {want.type} agent of {self._names(peer for peer, _ in others)} {TEXT_ONLY}"
        if want.works_on and self.matching(want._replace(works_on=False)):
            return f"this conversation's {want.type} agent is no longer configured to work on the lender's project"
        if (
            not (want.choices or want.image)
            or self.matching(want._replace(budget_milli=None))
            or self._away_with(want)
        ):
            return ""
        others = self.matching(want._replace(choices=None, image="", budget_milli=None))[:NAMED_AT_MOST]
        lacks = ((self._names([peer]), self._unmet(want, peer)) for peer, _ in others)
        return "; ".join(f"the {want.type} agent of {name} {lack}" for name, lack in lacks if lack)

    def coding_agent(self, peer: PeerId, type_: str) -> str:
        """Return the name of the coding agent that a lender offers under this type, or "" for any other agent."""
        offer = self.of(peer, type_)
        return "" if offer is None else offer.coding_agent

    def _may_choose(self, want: Requirements, peer: PeerId) -> bool:
        """Return True if the user has chosen this lender, either for this task or by trusting it."""
        swarm = self._context.swarm_of(peer)
        is_explicit = bool(want.swarms or want.swarm or want.lease) and swarm not in want.while_trusted
        is_own = peer == self._context.me.peer  # `swarm_of` does not know a non-member
        return self._is_named(want, peer) and (is_explicit or is_own or self.trusts(swarm))

    def is_chosen(self, task: Task, swarm: SwarmId | None) -> bool:
        """Return True if the task names this swarm, or names none and the swarm is trusted. Blocks are separate."""
        needs_trust = not task.swarms or swarm in task.terms.while_trusted
        return (not task.swarms or swarm in task.swarms) and (not needs_trust or self.trusts(swarm))

    def _is_named(self, want: Requirements, peer: PeerId) -> bool:
        context, swarm = self._context, self._context.swarm_of(peer)
        return (
            want.pinned_lender in ("", peer)
            and want.owner in (b"", swarm)
            and (want.swarm is None or swarm_named(context.chain, want.swarm) == swarm)
            and (not want.swarms or swarm in want.swarms)
            and (peer == context.me.peer or not context.is_out())
            and not self._why_unnamed(want, peer)
        )

    def _why_unnamed(self, want: Requirements, peer: PeerId) -> str:
        """Return why `peer` must not be selected automatically, or "" if it may be.

        A distrusted lender is used only if the user specifies it explicitly.
        """
        swarm = self._context.swarm_of(peer)
        return "" if want.swarm or swarm in want.despite_block else self.why_distrusted(swarm)

    def why_blocked(self, task: Task, swarm: SwarmId | None) -> str:
        """If `swarm` is blocked from receiving this task's messages and files, return the reason; otherwise ""."""
        return "" if swarm in task.despite_block else self.why_distrusted(swarm)

    def block_warning(self, task: Task) -> str:
        """Return a warning for a task that was explicitly submitted to blocked swarms."""
        reasons = (self.why_distrusted(SwarmId(swarm)) for swarm in task.despite_block)
        text = "; ".join(
            f"{why}, but may receive this task because it was specified with --to" for why in reasons if why
        )
        return Coded(Code.BLOCKED_LENDER, text)

    def permitted(self, task: Task) -> tuple[bytes, ...]:
        """Return the swarms to which a running task may migrate. An empty tuple allows all swarms.

        `FLEET_SWARM` stands for the fleet's machines, including those that join while the task is running.
        """
        context = self._context
        wanted = [SwarmId(swarm) for swarm in task.swarms] or [context.me.swarm, *context.others()]
        allowed = [swarm for swarm in wanted if self.is_chosen(task, swarm) and not self.why_blocked(task, swarm)]
        if allowed == wanted and (task.swarms or self.trusts(None)):
            return task.swarms
        if not task.swarms and context.fleet_machines and not any(map(self.why_distrusted, context.fleet_machines)):
            allowed = [FLEET_SWARM, *sorted(allowed, key=context.is_in_fleet)]
        swarms = context.swarm_of(PeerId(task.lender)), *allowed
        return tuple(dict.fromkeys(filter(None, swarms)))[:MAX_SWARMS]

    def matching(self, want: Requirements) -> list[tuple[PeerId, Offer]]:
        """Return the pools that meet the requirements, whether or not they have a free agent.

        Pools that work on their lender's own project (`works_on`) are returned only if no other pool matches.
        """
        found = [
            (peer, offers[want.type])
            for peer, offers in self._offers.items()
            if want.type in offers and self.allows(want, peer, offers[want.type].cost_milli)
        ]
        return [row for row in found if not row[1].works_on] or found

    def candidates(self, want: Requirements) -> dict[PeerId, Offer]:
        """Return the matching pools that have agents and are not paused.

        Lenders that have been failing are left out if a better lender is available.
        """
        matching = [(peer, offer) for peer, offer in self.matching(want) if offer.total]
        found = {peer: offer for peer, offer in matching if not offer.paused}
        if want.is_resumed and not found:
            found = {
                peer: replace(offer, free=offer.free_to_resume)
                for peer, offer in matching
                if offer.free_to_resume is not None
            }
        if len(found) < 2:  # the remaining rules only choose between lenders
            return found
        found = {peer: offer for peer, offer in found.items() if peer not in want.failed} or found
        found = {peer: offer for peer, offer in found.items() if peer == want.prefers} or found
        records = {peer: self._records[peer, want.type] for peer in found if (peer, want.type) in self._records}
        if all(record.failures for record in records.values()):
            return found
        return {peer: offer for peer, offer in found.items() if peer not in records or not records[peer].suspect}

    def prefer(self, peer: PeerId, want: Requirements, now: Instant) -> None:
        """Temporarily prefer `peer` for tasks with the requirements `want`, because it has pre-started an agent.

        A cheaper lender with a free agent still takes precedence.
        """
        kind = _kind_of(want)

        def forget(then: Instant, out: Outbox) -> None:
            del self._standbys[kind]

        self._standbys[kind] = peer
        self._context.timers.set(("standby", kind), now + seconds(WARM_S), forget)

    def choose(self, want: Requirements, without: PeerId | None = None) -> PeerId | None:
        """Choose a lender with a free agent, or return None.

        This node is preferred, followed by a lender that has pre-started an agent for such tasks. Otherwise two
        lenders are picked at random, and the one with the better `terms` wins.
        """
        found = [peer for peer, offer in self.candidates(want).items() if offer.free and peer != without]
        found = [peer for peer in found if not self.is_hosted(peer, want.type)]
        found = [peer for peer in found if peer != want.avoid] or found
        if self._context.me.peer in found or not found:
            return self._context.me.peer if found else None
        if (ready := self._standbys.get(_kind_of(want))) and ready in found and not self.has_better(want, ready):
            return ready
        two = self._context.rng.sample(found, min(2, len(found)))
        return min(two, key=lambda peer: self.terms(peer, want.type))

    def has_better(self, want: Requirements, lender: PeerId) -> bool:
        """Return True if a task with the requirements `want` should use a different lender than `lender`.

        This is the case if `lender` is not a suitable candidate, or if this node or a cheaper lender has a free
        agent.
        """
        me, candidates = self._context.me.peer, self.candidates(want)
        ranks = {peer: (peer != me, offer.cost_milli) for peer, offer in candidates.items()}
        return lender not in ranks or any(candidates[peer].free and ranks[peer] < ranks[lender] for peer in ranks)

    def terms(self, peer: PeerId, type_: str) -> tuple[int, int, int, int]:
        """Return a sort key for a lender: cost, fraction of busy agents, machine load and round-trip time."""
        offer, link = self._offers[peer][type_], self._context.links.get(peer)
        busy = 1000 - 1000 * offer.free // max(1, offer.total)
        load = 0 if link is None or link.swarm is None else self._context.loads.get(link.swarm)
        return offer.cost_milli, busy, UNKNOWN_LOAD if load is None else load, 0 if link is None else link.rtt or 0

    # messages for the user

    def why_paused_indefinitely(self, want: Requirements) -> str:
        """If every matching pool is paused until a lender fixes a problem, return the reasons. Otherwise ""."""
        matching = self.matching(want)
        if not matching or any(not offer.paused or offer.resumes_ms for _, offer in matching):
            return ""
        pending = [peer for peer, types in self._away.items() if want.type in types and peer not in self._offers]
        if self._away_with(want) or any(map(self._direct.reaches, pending)):
            return ""  # another lender is offline, or has reconnected and not sent its offers yet
        reasons = [f"{self._context.name_of_peer(peer)}: {offer.paused}" for peer, offer in matching[:NAMED_AT_MOST]]
        return self.suggest_trust(f"no agent of type {want.type} can run this task: {'; '.join(reasons)}", want)

    def why_waiting(self, want: Requirements) -> str:
        """Explain why no agent is available."""
        matching, candidates = dict(self.matching(want)), self.candidates(want)
        if want.owner:
            return f"it waits for {self.name_of(want.owner)}, whose hosted agent has its key or its session"
        if not matching:
            return self._why_none(want)
        if want.lease is not None:
            return "the specified lease is in use by another task"
        stated = [
            f"{self._context.name_of_peer(peer)}: {said}"
            for peer, offer in matching.items()
            if (said := offer.paused or self._denied.get((peer, want.type)))
        ][:NAMED_AT_MOST]
        if stated and all(self.denies(peer, want.type) for peer in candidates):
            return f"no agent of type {want.type} is available now: {'; '.join(stated)}"
        if not candidates:
            return f"the task's possible lenders of {want.type} agents are draining: {self._names(matching)}"
        total = sum(offer.total for offer in candidates.values())
        why = [f"no agent of type {want.type} is free: all are busy or have not started ({total} in total)", *stated]
        if assigned := {peer: offer.assigned for peer, offer in candidates.items() if offer.assigned}:
            why[0] = (
                f"no agent of type {want.type} is free: {sum(assigned.values())} of {total} are in processes at"
                f" {self._names(assigned)} that are assigned to another borrower: this task waits for its turn"
            )
        if failing := {peer: offer.failing for peer, offer in candidates.items() if offer.failing}:
            why[0] = (
                f"no agent of type {want.type} is free: {sum(failing.values())} of {total} have crashed or cannot"
                f" start at {self._names(failing)}"
            )
        if want.prefers in candidates:
            return (
                f"the task is waiting for {self._names(candidates)}, so that each attempt runs on a different lender"
            )
        if skipped := [peer for peer, offer in matching.items() if offer.free and peer not in candidates]:
            why.append(f"skipped after repeated failures: {self._names(skipped)}")
        return "; ".join(why)

    def _why_forbidden(self, want: Requirements) -> str:
        """Return an explanation if the federation's policy forbids this type and no local agent can run the task."""
        me = self._context.me.peer
        if not self.is_forbidden(want.type) or (self.of(me, want.type) and self._is_named(want, me)):
            return ""
        return "" if self._context.is_out() else forbidden_text(want.type, self.allowed_types() or ())

    def _why_blocked(self, want: Requirements) -> str:
        """Return an explanation if the requested agent type is offered by a blocked lender.

        Return an empty string if another suitable lender is temporarily offline, because the task can wait for that
        lender to reconnect.
        """
        if self._away_with(want):
            return ""
        for peer, offer in self:
            is_wanted = want.pinned_lender in ("", peer) and (
                not want.swarms or self._context.swarm_of(peer) in want.swarms
            )
            if offer.type == want.type and is_wanted and (why := self._why_unnamed(want, peer)):
                remedies = f"specify --to {self._names([peer])}, or run `zenmesh lent unblock`"
                return f"{why}, so its {want.type} agents are not used: {remedies}"
        return ""

    def _why_untrusted(self, want: Requirements) -> str:
        """Return an explanation if the type is offered only by lenders that the user has not chosen."""
        lenders = [peer for peer, offer in self if offer.type == want.type]
        lenders += [one.peer for one in self._context.chain.members() if want.type in self.remembered_types(one)]
        lenders = [peer for peer in lenders if self._is_named(want, peer)]
        if not lenders or any(self._may_choose(want, peer) for peer in lenders):
            return ""
        names = sorted(set(map(self._context.name_of_peer, lenders)))
        return untrusted_text(want.type, names, is_shared=self._context.me.peer == FLEET_PEER)

    def suggest_trust(self, why: str, want: Requirements) -> str:
        """Return `why`, followed by the command to trust a lender if only untrusted ones can take the task."""
        context, type_ = self._context, want.type
        if want.owner or context.me.peer == FLEET_PEER or self.is_forbidden(type_):
            return why

        def usable(changed: Requirements) -> list[PeerId]:
            found = self.candidates(changed).items()
            return [peer for peer, offer in found if offer.failing < offer.total and not self.denies(peer, type_)]

        named = (peer for peer, offers in self._offers.items() if type_ in offers and self._is_named(want, peer))
        swarms = tuple(filter(None, (context.swarm_of(peer) for peer in named if not self._may_choose(want, peer))))
        if not swarms or usable(want) or self._why_untrusted(want):
            return why
        hosted = False if want.avoid and not want.hosted else want.hosted  # it cannot continue an earlier attempt
        others = usable(want._replace(swarms=swarms, while_trusted=(), hosted=hosted))
        names = sorted(map(context.name_of_peer, others))
        return Coded(code_in(why), f"{why}; {trust_advice(names)}") if names else why

    def _why_not_allowed(self, want: Requirements) -> str:
        return self._why_forbidden(want) or self._why_untrusted(want) or self._why_blocked(want)

    def _why_none(self, want: Requirements) -> str:
        if forbidden := self._why_not_allowed(want):
            return forbidden
        if want.pinned_lender and not self._direct.reaches(PeerId(want.pinned_lender)):
            return f"this conversation is stored at {self._names([PeerId(want.pinned_lender)])}, which is unreachable"
        if (lent := self._offers.get(PeerId(want.pinned_lender))) is not None and want.type not in lent:
            return withdrawn_text(self._names([PeerId(want.pinned_lender)]), want.type)
        if mismatch := self.why_no_schema(want):
            return mismatch
        if away := self._away_with(want):
            return f"the task's possible lenders of {want.type} agents are unreachable: {self._names(away)}"
        if (want.schema or want.mismatches) and self._is_starting(want):
            return f"an agent of type {want.type} is still starting, and the others have a different schema"
        if want.coding_agent and self.matching(want._replace(coding_agent="")):
            if want.coding_agent == PROGRAM:
                return f"the conversation was started with a program, but the {want.type} agents are coding agents"
            return (
                f"the conversation was started with {want.coding_agent}, and no reachable agent of type {want.type}"
                " runs that coding agent"
            )
        if want.revision > 1 and (behind := self.matching(want._replace(revision=1))):
            names = self._names(peer for peer, _ in behind)
            why = f"the task started with revision {want.revision} of {want.type}, but a lower one runs at {names}"
            return f"{why}: deploy revision {want.revision} again, or cancel the task"
        if want.needs_current_release and (older := self.matching(want._replace(needs_current_release=False))):
            names = self._names(peer for peer, _ in older)
            return f"the previous release of zenmesh cannot replay this task: upgrade {names}"
        if over_budget := self.matching(want._replace(budget_milli=None)):
            cheapest = min(offer.cost_milli for _, offer in over_budget) / 1000
            return f"all agents of type {want.type} exceed the budget: the cheapest costs {cheapest:g} an hour"
        there = f"; available types: {', '.join(offered)}" if (offered := self._types(want)) else ""
        if unmet := self.why_unmet(want):
            return unmet
        return f"{self._nobody(want, 'no reachable swarm')} agents of type {want.type}{there}"

    def _is_starting(self, want: Requirements) -> bool:
        return any(offer.schema is None for _, offer in self.matching(want._replace(schema=b"", mismatches=())))

    def _types(self, want: Requirements) -> list[str]:
        return sorted({offer.type for peer, offer in self if self._is_named(want, peer)})

    def are_complete(self, now: Instant) -> bool:
        """Return True once this node has waited long enough after startup for the other members' offers.

        That is the case when every member has either sent its offers or been connected long enough to send them. The
        wait also ends when the profile's `contact_window` has elapsed.
        """
        context = self._context
        if now - context.started >= context.config.profile.contact_window:
            return True
        others = [member.peer for member in context.chain.members() if member.peer != context.me.peer]
        links = [context.links.get(peer) for peer in others if peer not in self._offers]
        return all(
            link and link.established and now - max(link.since, context.started) >= OFFERS_WITHIN for link in links
        )

    def refusal(self, want: Requirements, now: Instant) -> Failure | None:
        """Return a failure if a task with these requirements could never run.

        While offers are still arriving after startup, the node assumes that a suitable lender exists.
        """
        want = want._replace(revision=1)  # a retry waits for its revision to be deployed again
        failure = self._refusal(want, now)
        return failure and Failure(kind=failure.kind, message=self.suggest_trust(failure.message, want))

    def _refusal(self, want: Requirements, now: Instant) -> Failure | None:
        matching = self.matching(want)
        if len(owners := [peer for peer, offer in matching if offer.works_on]) > 1:
            message = (
                f"the {want.type} agents of {self._names(owners)} work on different projects: choose one swarm with"
                " --to"
            )
            return Failure(kind=FailureKind.USAGE, message=message)
        if matching or not self.are_complete(now) or self.matching(want._replace(budget_milli=None)):
            return None
        if forbidden := self._why_not_allowed(want):
            return Failure(kind=FailureKind.REJECTED, message=forbidden)
        if unenforced := self._why_unenforced(want):
            return Failure(kind=FailureKind.USAGE, message=unenforced)
        if mismatch := self.why_no_schema(want):
            return Failure(kind=FailureKind.REJECTED, message=mismatch)
        if self._away_with(want) or (want.schema and self._is_starting(want)):
            return None
        named = [member.peer for member in self._context.chain.members() if self._is_named(want, member.peer)]
        why = self._why_no_member(want, named) or self.why_unmet(want)
        return Failure(kind=FailureKind.REJECTED, message=why or self._why_not_offered(want, named, now))

    def _why_no_member(self, want: Requirements, named: list[PeerId]) -> str:
        """Return an error message if the task cannot run because of federation membership, or "" otherwise.

        The task cannot run if this swarm is not a member, or if it is restricted to swarms that are all non-members.
        """
        late = [peer for peer, swarm in self._context.may_follow.items() if swarm in want.swarms]
        if late and not named:
            return f"{self._names(late)} must join this federation first"
        if self._context.is_out():
            return ONLY_OWN
        if want.swarms and not named:
            return NAMED_HAVE_LEFT
        return ""

    def _why_not_offered(self, want: Requirements, named: list[PeerId], now: Instant) -> str:
        """Explain that the `named` members do not offer this agent type.

        The message also lists the agent types that those members do offer, and explains how to get access.
        """
        if (want.swarm or want.swarms) and not any(map(self._direct.reaches, named)):
            there = (
                "its node is currently unreachable" if len(named) == 1 else "their nodes are currently unreachable"
            )
        else:
            offered = self._types(want)
            there = f"available types: {', '.join(offered)}" if offered else "no agents of any type are offered"
            if offline := self._offline(named, now):  # they may have added pools since
                there += f" ({offline})"
        missing = f"{self._nobody(want, 'nobody')} agents of type {want.type!r}"
        if self._context.me.peer == FLEET_PEER:
            rule = f"a pool that is lent to every member or to {FLEET_NAME}"
            return Coded(Code.UNKNOWN_AGENT_TYPE, f"{missing} for shared tasks; {there}. Shared tasks require {rule}")
        message = f"{missing} to this swarm; {there}"
        if closed := [(swarm, type_) for swarm, type_ in self.without_access() if type_ == want.type]:
            message += f"; {access_text(closed, self._context.me.name)}"
        return Coded(Code.UNKNOWN_AGENT_TYPE, message)

    def unused_rights(self, task: Task, lenders: Iterable[PeerId]) -> str:
        """Return a warning if the task was given permissions that its agent cannot use."""
        warnings = []
        if task.subtask_depth and any(self.coding_agent(peer, task.type) for peer in lenders):
            warnings.append(
                "coding agents cannot submit subtasks: use --ask PROJECT to let the agent ask another project"
            )
        if missing := [name for name in task.askable if not self._offers_project(name)]:
            warnings.append(f"no reachable swarm offers {', '.join(missing)} (specified with --ask)")
        return "; ".join(warnings)

    def _offers_project(self, name: str) -> bool:
        owner, _, project = name.rpartition("/")
        offered = (offer.project for peer, offer in self if owner in ("", self._context.name_of_peer(peer)))
        return any(project in (one, "*") for one in offered if one)

    def _away_with(self, want: Requirements) -> list[PeerId]:
        """Return the members that offered matching agents and are now unreachable, but may reconnect."""
        lenders = [peer for peer, types in self._away.items() if want.type in types]
        lenders += [
            member.peer
            for member in self._context.chain.members()
            if self.last(member.peer) is None
            and self._is_away(member.peer)
            and not self.is_forbidden(want.type)
            and want.type in self.remembered_types(member)
        ]
        return [
            peer
            for peer in lenders
            if self._is_away(peer) and self._context.swarm_of(peer) is not None and self._may_choose(want, peer)
        ]

    def _offline(self, peers: list[PeerId], now: Instant) -> str:
        """Describe which of these members are offline, or return an empty string."""
        context = self._context
        members = (one for one in context.chain.members() if one.peer in peers and one.swarm != context.me.swarm)
        others = (one for one in members if one.peer != context.fleet_host)
        names = sorted(one.name for one in others if not in_reach(context, one.swarm, now))
        if len(names) > NAMED_AT_MOST:
            return f"{len(names)} members are offline"
        if len(names) > 1:
            return f"{', '.join(names[:-1])} and {names[-1]} are offline"
        return f"{names[0]} is offline" if names else ""

    def _nobody(self, want: Requirements, otherwise: str) -> str:
        names = [want.swarm] if want.swarm else [self._context.name_of(SwarmId(swarm)) for swarm in want.swarms]
        names = [self._names([PeerId(want.pinned_lender)])] if want.pinned_lender else names
        return f"{', '.join(names)} {'offers' if len(names) == 1 else 'offer'} no" if names else f"{otherwise} offers"

    def name_of(self, swarm: bytes) -> str:
        return self._context.name_of(SwarmId(swarm))

    def _names(self, peers: Iterable[PeerId]) -> str:
        return ", ".join(sorted(map(self._context.name_of_peer, peers)))


def _kind_of(want: Requirements) -> tuple[object, ...]:
    """Return a lookup key built from the requirements that restrict the choice of lender.

    The key is used to find a lender that has pre-started an agent for the same requirements.
    """
    choices = want.choices or Choices()
    return want.type, want.swarms, want.pinned_lender, choices.model, choices.effort


def unknown_swarm(context: Context, name: str) -> Failure | None:
    """Return a failure if the name or ID matches no member."""
    return no_member(context.chain, name)


def milli(cost: float | None) -> int | None:
    """Convert a cost to thousandths, its unit on the wire."""
    return None if cost is None else round(cost * 1000)
