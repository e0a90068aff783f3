"""How much of the federation is in reach, and what may be done with that.

In reach is who answered a probe of ours that was sent within the profile's window; this node itself always is. Who is
in reach and cannot vote, or does not, decides nothing: its weight is missing, with the reason (`_mute`). The
rule belongs to the epoch, never to who is reachable: nobody shrinks a federation by being cut off. The table is
`QuorumState`, each state with what it allows.

That a quorum answers this node is not enough to decide: its members have to hear each other. So each says in its
probes whether a quorum answers it.

A resting link is presumed to be in reach, because others watch its member (`mesh.protocol.failover.watchlist`).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from consensus.clock import WINDOW_MS
from consensus.membership import SILENT
from consensus.takeover import roots
from consensus.validators import ValidatorSet
from mesh.protocol.core.context import Context
from wire.ids import SwarmId
from wire.time import Instant

MUTE = "it does not vote now"
MEND = "start their nodes or mend the network: see `zenmesh peers`"
LONE = (
    "this home knows no other member that votes. If there is none, stop this node and run `zenmesh recover --new-term"
    " --alone` with the root key"
)
CARRY = "update the nodes of members with open ports, so that they carry the links of the others: see `zenmesh peers`"


class QuorumState(StrEnum):
    """What the weight in reach allows."""

    QUORATE = "QUORATE"  # the epoch's quorum
    DEGRADED = "DEGRADED"  # more than half, but no quorum
    MINORITY = "MINORITY"  # half or less

    @property
    def powers(self) -> tuple[Power, ...]:
        """What may be done, in the order in which it is lost."""
        return _POWERS[self]


class Power(StrEnum):
    """Something that a node may do, as long as so much is in reach."""

    DECIDE = "decide"  # what the federation decides: proposals, admissions, departures
    PROMISE = "promise"  # to another swarm, up to what needs no decision
    OWN = "own"  # own agents, own writes, and the shared state as it comes


_POWERS = {
    QuorumState.QUORATE: (Power.DECIDE, Power.PROMISE, Power.OWN),
    QuorumState.DEGRADED: (Power.PROMISE, Power.OWN),
    QuorumState.MINORITY: (Power.OWN,),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """What is in reach now."""

    state: QuorumState
    weight: int
    total: int
    needed: int  # weight that decides
    silent: tuple[str, ...]  # names of voters out of reach
    votes_away: tuple[str, ...] = ()  # who counts in the total and does not vote, with the reason
    apart: tuple[str, ...] = ()  # who is in reach and says that no quorum answers it, where too few others are left
    mend: str = MEND

    @property
    def away(self) -> tuple[str, ...]:
        """Whose weight is missing."""
        return (*self.silent, *self.votes_away)

    @property
    def reason(self) -> str:
        """A sentence for `status`: why."""
        here = f"{self.weight} of {self.total} weight is in reach"
        if self.state is QuorumState.QUORATE:
            return f"{here}: decisions can be made"
        if self.apart:
            return f"{here}, but too few reach each other: {', '.join(self.apart)} cannot reach enough"
        return f"{here} and a decision takes {self.needed}: waiting for {', '.join(self.away)}"

    @property
    def remedy(self) -> str:
        """What would mend it; empty when nothing has to be."""
        return "" if self.state is QuorumState.QUORATE else self.mend

    @property
    def refusal(self) -> str:
        """Why nothing can be decided; empty when it can."""
        if Power.DECIDE in self.state.powers:
            return ""
        return f"{self.reason} ({self.state.value}); {self.remedy}"


def reach(context: Context, now: Instant) -> Reach:
    """Who answered lately, weighed by the rule of the epoch."""
    voters = context.chain.validators()
    linked = [v.swarm for v in voters.validators if in_reach(context, v.swarm, now)]
    silent = tuple(context.name_of(v.swarm) for v in voters.validators if v.swarm not in linked)
    mute = {swarm: why for swarm in linked if context.chain.governed and (why := _mute(context, swarm))}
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
        mend=_mend(context),
    )


def common_reach(context: Context, now: Instant) -> Reach:
    """As `reach`, and no quorum where too few of those who are in reach are reached by one themselves."""
    voters, seen = context.chain.validators(), reach(context, now)
    heard = [v.swarm for v in voters.validators if in_reach(context, v.swarm, now)]
    links = ((swarm, context.links.of_swarm(swarm)) for swarm in heard)
    apart = [swarm for swarm, link in links if link is not None and link.quorate is False]
    others = [swarm for swarm in heard if swarm not in apart]
    if seen.state is not QuorumState.QUORATE or voters.is_quorum(others):
        return seen
    if any(voters.is_quorum([context.me.swarm, swarm]) for swarm in apart):  # it hears us, and that would be enough
        away = tuple(f"{context.name_of(swarm)} ({MUTE})" for swarm in apart)
        return replace(seen, state=_state(voters, others), weight=voters.weight(others), votes_away=away)
    return replace(seen, state=QuorumState.DEGRADED, apart=tuple(map(context.name_of, apart)), mend=CARRY)


def quorate(context: Context, now: Instant) -> bool:
    """A quorum answers this node, and it can vote with them."""
    voters = context.chain.validators()
    if context.chain.governed and voters.position(context.me.swarm) is not None and _mute(context, context.me.swarm):
        return False
    return voters.is_quorum(_all_in_reach(context, now))


def _all_in_reach(context: Context, now: Instant) -> list[SwarmId]:
    """The swarms for which `in_reach` holds, in one pass: every ping asks."""
    lately = now - context.config.profile.contact_window
    others = [
        link.swarm
        for link in context.links.members()
        if link.queen and link.swarm and (link.resting or link.answered >= lately or now < link.presumed_until)
    ]
    return [context.me.swarm, *others]


def _mute(context: Context, swarm: SwarmId) -> str:
    """Why a voter decides nothing though it is in reach; empty for all others."""
    member, link = context.chain.member(swarm), context.links.of_swarm(swarm)
    assert member is not None, "who votes belongs"
    mine = swarm == context.me.swarm
    if not mine and link is not None and abs(sum(link.clock_offsets_ms[-1:])) > WINDOW_MS:
        return "its clock is another than ours"
    term = context.me.term if mine else link.hello.term if link is not None and link.hello is not None else 0
    if term > member.term:
        return f"its term {term} is not confirmed"
    return MUTE if mine and context.abstains else ""


def quorum_loss(context: Context, now: Instant) -> str:
    """Why one more member cannot be afforded now: by the rule of so many, who is in reach would decide no more, not
    even that it votes. Empty when it can, or when nothing can be decided anyway."""
    chain, voters, seen = context.chain, context.chain.validators(), reach(context, now)
    grown = replace(voters.rule, members=max(voters.rule.members, len(chain.members()) + 1))
    if seen.refusal or grown.reached(seen.weight, seen.total):
        return ""
    return (
        f"with one more member a decision takes {grown.needed(seen.total)} of {seen.total} weight, more than is in "
        f"reach: waiting for {', '.join(seen.away)}; start their nodes, or expel who is gone for good"
    )


def _mend(context: Context) -> str:
    """What would bring back a quorum."""
    if not context.chain.governed:
        return await_creator(context)
    return LONE if context.chain.decides_alone(context.me.swarm) else MEND


def await_creator(context: Context) -> str:
    """What would mend it that the creator, which governs alone, is out of reach."""
    members = roots(context.chain)
    needed = members.rule.needed(members.total)
    keys = (
        f"{needed} of {members.total} root keys" if needed < members.total else "all root keys, its own among them,"
    )
    return f"start its node; where it is lost for good, {keys} take over: `zenmesh takeover request`"


def _state(voters: ValidatorSet, heard: list[SwarmId]) -> QuorumState:
    if voters.is_quorum(heard):
        return QuorumState.QUORATE
    return QuorumState.DEGRADED if voters.is_majority(heard) else QuorumState.MINORITY


def in_reach(context: Context, swarm: SwarmId, now: Instant) -> bool:
    """Return True if it answered lately, or if its link rests and nothing speaks against it."""
    link = context.links.of_swarm(swarm)
    if link is not None and (link.resting or now < link.presumed_until):
        return True
    return answered_lately(context, swarm, now)


def answered_lately(context: Context, swarm: SwarmId, now: Instant) -> bool:
    """It answered lately, or is this very node."""
    if swarm == context.me.swarm:
        return True
    link = context.links.of_swarm(swarm)
    return link is not None and now - link.answered <= context.config.profile.contact_window


def is_large(context: Context) -> bool:
    """Return True from the size on at which links rest, and what all members say to all has to be rationed."""
    return context.population() - 1 > context.config.probed_links
