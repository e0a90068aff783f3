"""Computes how much voting weight is reachable, and which actions that allows.

A member is reachable if it answered a probe that we sent within the profile's contact window. This node always counts
as reachable. A reachable member that cannot vote, or abstains, adds no weight (`_why_no_vote`). The quorum rule
depends on the epoch, never on reachability, so a partition cannot shrink a federation. `QuorumState` lists the states
and what each allows.

A decision also requires that the members of a quorum can reach each other. So each member reports in its probes
whether it can reach a quorum.

A *resting* link is one that is not pinged. Its member counts as reachable, because other nodes monitor that member
(`mesh.protocol.failover.watchlist`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from consensus.clock import WINDOW_MS
from consensus.membership import SILENT, MemberState
from consensus.takeover import roots
from consensus.validators import ValidatorSet
from mesh.protocol.core.context import Context
from mesh.protocol.peers.relaying import carrier_of
from wire.ids import PeerId, SwarmId
from wire.time import Instant

FEW = 3  # the average number of nodes for which `is_randomly_selected` is True
MUTE = "not currently voting"
REMEDY = "start their nodes or fix the network connection (see `zenmesh peers`)"
REMEDY_FOR_ONE = "start its node or fix the network connection (see `zenmesh peers`)"
ASK_VOTER = "run `zenmesh status` on each voter that is not voting, and follow its advice"
SUSPENDED = (
    "A suspended member regains its vote only after it has been online at the same time as a quorum of the other"
    " voters"
)
LONE = (
    "this node has no record of any other voting member. If there is none, wait until the non-voting members have"
    " been online, then stop this node and run `zenmesh recover --new-term --alone` with the root key"
)
CARRY = (
    "if a node has just started, wait a moment. Otherwise, upgrade the members that have open ports so that they can"
    " relay connections for the others (see `zenmesh peers`)"
)


class QuorumState(StrEnum):
    """How much of the voting weight is reachable."""

    QUORATE = "QUORATE"  # the epoch's quorum
    DEGRADED = "DEGRADED"  # more than half, but no quorum
    MINORITY = "MINORITY"  # half or less

    @property
    def powers(self) -> tuple[Power, ...]:
        """The actions allowed in this state, in descending order of the voting weight that they require."""
        return _POWERS[self]


class Power(StrEnum):
    """A class of actions that requires a certain reachable voting weight."""

    DECIDE = "decide"  # federation decisions: proposals, admissions, departures
    PROMISE = "promise"  # promises to other swarms that need no decision
    OWN = "own"  # own agents, own writes, and receiving shared state


_POWERS = {
    QuorumState.QUORATE: (Power.DECIDE, Power.PROMISE, Power.OWN),
    QuorumState.DEGRADED: (Power.PROMISE, Power.OWN),
    QuorumState.MINORITY: (Power.OWN,),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """The voting weight that this node can currently reach, and the voters that are unreachable."""

    state: QuorumState
    weight: int
    total: int
    needed: int  # the quorum's weight
    silent: tuple[str, ...]  # names of unreachable voters
    votes_away: tuple[str, ...] = ()  # members that count in the total but do not vote, with the reason
    apart: tuple[str, ...] = ()  # reachable members that cannot reach a quorum; set only if this prevents decisions
    fix: str = REMEDY
    able: tuple[SwarmId, ...] = ()  # the reachable voters that can vote
    has_vote: bool = True  # False if this swarm is non-voting; its messages then list members instead of weights

    @property
    def away(self) -> tuple[str, ...]:
        return (*self.silent, *self.votes_away)

    @property
    def reason(self) -> str:
        """The explanation of the state that `status` shows."""
        if not self.has_vote:
            return self._reason_by_names()
        here = f"{self.weight} of {self.total} voting weight is reachable"
        if self.state is QuorumState.QUORATE:
            return f"{here}: decisions can be made"
        if self.apart:
            return (
                f"{here}, but too few voters are connected to each other: {', '.join(self.apart)} cannot reach a"
                " quorum"
            )
        return f"{here}, but a decision requires {self.needed}: waiting for {', '.join(self.away)}"

    def _reason_by_names(self) -> str:
        if self.state is QuorumState.QUORATE:
            return "decisions can be made"
        if self.apart:
            return f"{', '.join(self.apart)} cannot reach enough other members"
        if self.votes_away:
            return f"waiting for {', '.join(self.away)}"
        return f"{', '.join(sorted(self.silent))} {'is' if len(self.silent) == 1 else 'are'} offline"

    @property
    def remedy(self) -> str:
        return "" if self.state is QuorumState.QUORATE else self.fix

    @property
    def refusal(self) -> str:
        """The reason why no decision is possible, or "" if there is a quorum."""
        if Power.DECIDE in self.state.powers:
            return ""
        state = f" ({self.state.value})" if self.has_vote else ""
        refusal = f"{self.reason}{state}; {self.remedy}"
        if self.silent and self.has_vote:
            refusal += ". If voters are permanently lost, run `zenmesh doctor` on a member for recovery steps"
        return refusal


def reach(context: Context, now: Instant) -> Reach:
    """Return the reachable voting weight, evaluated against the epoch's quorum rule."""
    voters = context.chain.validators()
    linked = [v.swarm for v in voters.validators if in_reach(context, v.swarm, now)]
    silent = tuple(context.name_of(v.swarm) for v in voters.validators if v.swarm not in linked)
    mute = {swarm: why for swarm in linked if context.chain.governed and (why := _why_no_vote(context, swarm))}
    heard = [swarm for swarm in linked if swarm not in mute]
    counted = [m for m in context.chain.members() if m.state in SILENT and m.weight]
    return Reach(
        state=_state(voters, heard),
        weight=voters.weight(heard),
        total=voters.total,
        needed=voters.rule.needed(voters.total),
        silent=silent,
        votes_away=(
            *(f"{context.name_of(swarm)} ({why})" for swarm, why in mute.items()),
            *(f"{m.name} ({m.state.name.lower()})" for m in counted),
        ),
        fix=_remedy(context, is_connected=bool(mute) and not silent),
        able=tuple(heard),
        has_vote=not context.chain.against_vote(context.me.swarm),
    )


def common_reach(context: Context, now: Instant) -> Reach:
    """Like `reach`, but also check whether each reachable member can itself reach a quorum.

    If too few members can reach a quorum, the result reports that there is no quorum.
    """
    voters, seen = context.chain.validators(), reach(context, now)
    heard = [v.swarm for v in voters.validators if in_reach(context, v.swarm, now)]
    links = ((swarm, context.links.of_swarm(swarm)) for swarm in heard)
    apart = [swarm for swarm, link in links if link is not None and link.quorate is False]
    others = [swarm for swarm in heard if swarm not in apart]
    if seen.state is not QuorumState.QUORATE or voters.is_quorum(others):
        return seen
    if any(voters.is_quorum([context.me.swarm, swarm]) for swarm in apart):  # that swarm and ours would be a quorum
        away = tuple(f"{context.name_of(swarm)} ({MUTE})" for swarm in apart)
        return replace(
            seen, state=_state(voters, others), weight=voters.weight(others), votes_away=away, fix=ASK_VOTER
        )
    return replace(seen, state=QuorumState.DEGRADED, apart=tuple(map(context.name_of, apart)), fix=CARRY)


def failure_tolerance(context: Context, now: Instant) -> int:
    """Return how many more members can fail before this node loses its quorum, or 0 if it is already lost.

    A member that fails also cuts off the voters whose connections it relays. This assumes the worst case, in which
    the failures that cost the most weight come first. A reachable voter counts as failed if it is unable to vote, or
    if it reports that it cannot reach a quorum.
    """
    voters, of_swarm = context.chain.validators(), context.links.of_swarm
    able = [one for one in reach(context, now).able if (link := of_swarm(one)) is None or link.quorate is not False]
    lost_with: dict[PeerId, list[SwarmId]] = {}  # the voters that each node's failure would cut off
    for swarm in able:
        link = of_swarm(swarm) if swarm != context.me.swarm else None
        node = context.me.peer if link is None else _relaying_member(context, swarm) or link.peer
        lost_with.setdefault(node, []).append(swarm)
    groups = sorted(lost_with.values(), key=voters.weight)
    return sum(voters.is_quorum([one for group in groups[:left] for one in group]) for left in range(1, len(groups)))


def relayed_voters(context: Context, now: Instant) -> str:
    """Describe the voters that this node reaches only through another member. Return "" if there are none."""
    relays = ((swarm, _relaying_member(context, swarm)) for swarm in reach(context, now).able)
    paths = [f"{context.name_of(swarm)} only through {context.name_of_peer(peer)}" for swarm, peer in relays if peer]
    return f"this node reaches {', and '.join(paths)}" if paths else ""


def _relaying_member(context: Context, swarm: SwarmId) -> PeerId | None:
    """Return the member's node that relays the link to `swarm`. A standalone relay is not a member."""
    link = context.links.of_swarm(swarm)
    relay = None if link is None else carrier_of(link.address)
    return relay if relay is not None and context.swarm_of(relay) is not None else None


def quorate(context: Context, now: Instant) -> bool:
    """Whether this node can reach a quorum and, if it is a voter, is able to vote."""
    voters = context.chain.validators()
    if (
        context.chain.governed
        and voters.position(context.me.swarm) is not None
        and _why_no_vote(context, context.me.swarm)
    ):
        return False
    return voters.is_quorum(_all_in_reach(context, now))


def _all_in_reach(context: Context, now: Instant) -> list[SwarmId]:
    """Return all swarms for which `in_reach` is true. This uses a single pass, because it runs for every ping."""
    lately = now - context.config.profile.contact_window
    others = [
        link.swarm
        for link in context.links.members()
        if link.queen and link.swarm and (link.resting or link.answered >= lately or now < link.presumed_until)
    ]
    return [context.me.swarm, *others]


def _why_no_vote(context: Context, swarm: SwarmId) -> str:
    """Return why a reachable voter cannot vote; empty if it can."""
    member, link = context.chain.member(swarm), context.links.of_swarm(swarm)
    assert member is not None, "a voter must be a member"
    mine = swarm == context.me.swarm
    if not mine and link is not None and abs(sum(link.clock_offsets_ms[-1:])) > WINDOW_MS:
        return "its clock differs from this node's"
    term = context.me.term if mine else link.hello.term if link is not None and link.hello is not None else 0
    if term > member.term:
        return f"its new term {term} has not been confirmed by the federation"
    return MUTE if mine and context.abstains else ""


def quorum_loss(context: Context, now: Instant) -> str:
    """Return a warning if admitting one more member would leave too little reachable weight for a quorum.

    Return "" if the quorum would survive, or if there is already no quorum.
    """
    chain, voters, seen = context.chain, context.chain.validators(), reach(context, now)
    grown = replace(voters.rule, members=max(voters.rule.members, sum(not m.no_vote for m in chain.members()) + 1))
    if seen.refusal or grown.reached(seen.weight, seen.total):
        return ""
    return (
        f"too few voters are reachable to add one more member (waiting for {', '.join(seen.away)}). Decisions would"
        f" require {grown.needed(seen.total)} of {seen.total} voting weight. Start the missing voters' nodes, or"
        " expel members that are permanently gone"
    )


def remain_a_quorum(context: Context, changes: Mapping[SwarmId, MemberState], now: Instant) -> bool:
    """Whether the online voters would still form a quorum after applying `changes` to the member states.

    The chain's own check counts all voters, because the chain cannot tell which of them are online. A member that is
    not a neighbour of this node is presumed to be online.
    """
    membership, able = context.chain.state.membership, reach(context, now).able
    for swarm, state in changes.items():
        membership = membership.put(swarm, state)
    voters, known = membership.weighed().validators(context.chain.epoch), {context.me.swarm, *context.neighbours()}
    return voters.is_quorum(v.swarm for v in voters.validators if v.swarm in able or v.swarm not in known)


def how_to_vote_again(context: Context) -> str:
    """Return the remedy for a voter that abstains until the next epoch, which a stable federation never begins."""
    voters, home = context.chain.validators(), context.config.home_option
    others = [voter.swarm for voter in voters.validators if voter.swarm != context.me.swarm]
    if voters.is_quorum(others):
        return f"To begin one, run `zenmesh renew{home}` with the root key"
    if len(others) > 1:
        return f"The other voters cannot begin one without this node: run `zenmesh doctor{home}` for recovery steps"
    alone = "" if others else " --alone"
    return f"To begin one, stop this node and run `zenmesh recover --new-term{alone}{home}` with the root key"


def _remedy(context: Context, *, is_connected: bool) -> str:
    if not context.chain.governed:
        return await_creator(context)
    if context.chain.decides_alone(context.me.swarm):
        return LONE
    suspended = any(member.state is MemberState.SUSPENDED for member in context.chain.members())
    if suspended:
        return f"{REMEDY}. {SUSPENDED}"
    if is_connected:
        return ASK_VOTER
    return REMEDY_FOR_ONE if len(context.chain.validators()) == 1 else REMEDY


def await_creator(context: Context) -> str:
    """Return advice for the operator when the creator governs alone and is unreachable."""
    members = roots(context.chain)
    needed = members.rule.needed(members.total)
    keys = (
        f"{needed} of {members.total} root keys"
        if needed < members.total
        else "all root keys, including the creator's"
    )
    return f"start its node; if it is permanently lost, run `zenmesh takeover request` (requires {keys})"


def _state(voters: ValidatorSet, heard: list[SwarmId]) -> QuorumState:
    if voters.is_quorum(heard):
        return QuorumState.QUORATE
    return QuorumState.DEGRADED if voters.is_majority(heard) else QuorumState.MINORITY


def in_reach(context: Context, swarm: SwarmId, now: Instant) -> bool:
    """Return True if `swarm` responded within the contact window, or is presumed to be reachable."""
    link = context.links.of_swarm(swarm)
    if link is not None and (link.resting or now < link.presumed_until):
        return True
    return answered_lately(context, swarm, now)


def answered_lately(context: Context, swarm: SwarmId, now: Instant) -> bool:
    """Return True if `swarm` responded within the contact window, or if it is this node's own swarm."""
    if swarm == context.me.swarm:
        return True
    link = context.links.of_swarm(swarm)
    return link is not None and now - link.answered <= context.config.profile.contact_window


def is_large(context: Context) -> bool:
    """Whether the federation is large enough that most links are not pinged and broadcasts are rate-limited."""
    return context.population() - 1 > context.config.probed_links


def is_large_mesh(context: Context) -> bool:
    """Return True if the federation is large, but still forms a full mesh in which all members are connected."""
    return is_large(context) and context.population() <= context.config.full_mesh


def is_randomly_selected(context: Context) -> bool:
    """Randomly decide whether this node should perform an action that only a few nodes need to perform.

    In a small federation, always return True.
    """
    return not is_large(context) or context.rng.randbelow(context.population()) < FEW
