"""The manual's consensus tables: quorum sizes and the state transitions of a member.

The tables come from running the code, so a changed rule changes the document. `tests.support.protocol_doc` writes
them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from consensus.genesis import Params
from consensus.governance.actions import ACTIONS, ActionContext
from consensus.governance.state import GovernanceState
from consensus.membership import Member, Membership, MemberState, Term
from consensus.quorum import QuorumRule, QuorumSetting
from consensus.validators import Validator, ValidatorSet
from tests.support.protocol_tables import aligned
from wire import keys
from wire.errors import RemoteError
from wire.ids import PeerId, PublicKey, SwarmId

_NOWHERE = "–"


def _decided(name: str) -> Callable[[Membership, SwarmId], Membership]:
    """Return a function that applies the approved action `name` to a member."""

    def effect(membership: Membership, swarm: SwarmId) -> Membership:
        scene = ActionContext(
            membership=membership,
            standing=GovernanceState(params=Params()),
            proposal=bytes(16),
            time_ms=0,
            federation=bytes(32),
            creator=SwarmId(bytes(16)),
            verify=keys.verify,
        )
        details = ACTIONS[name].layout(swarm=swarm.hex(), reason="r")
        return ACTIONS[name].effect(scene, details)[0]

    return effect


_MOVES: dict[str, Callable[[Membership, SwarmId], Membership]] = {
    "PROMOTE": lambda membership, swarm: membership.promote(swarm),
    "LEAVE": lambda membership, swarm: membership.leave(swarm),
    "expel": _decided("expel"),
    "reinstate": _decided("reinstate"),
}


def standings() -> str:
    """The table of a member's state after each transaction."""
    rows = []
    for state in MemberState:
        became = [state.name]
        for move in _MOVES.values():
            became.append(_after(state, move))
        became.insert(1, str(int(state)))
        rows.append([*became, "yes" if _votes(state) else "no", "yes" if _counts(state) else "no"])
    return aligned(["state", "number", *_MOVES, "votes", "counts with up to 4 voters"], rows)


def thresholds() -> str:
    """The table of quorums for equal weights."""
    rows = []
    for size in (1, 2, 3, 4, 5, 7, 10, 100):
        rule = QuorumRule(QuorumSetting.AUTO, size)
        one = Validator(swarm=SwarmId(bytes(16)), term=1, key=PublicKey(bytes(32)), weight=1)
        voters = ValidatorSet(epoch=0, validators=(one,) * size, rule=rule)
        faults = [voters.crashes_tolerated, voters.liars_tolerated]
        rows.append([str(size), str(rule.needed(size)), *map(str, faults)])
    return aligned(["members", "votes required", "may be down", "may lie"], rows)


CONSENSUS_TABLES: dict[str, Callable[[], str]] = {
    "consensus-standings": standings,
    "consensus-thresholds": thresholds,
}


def _four(state: MemberState) -> tuple[Membership, SwarmId]:
    """Return a membership of four swarms whose first member is in `state`, and that member's id."""
    everyone = {SwarmId(bytes([n]) * 16): _member(n, MemberState.ACTIVE) for n in range(1, 5)}
    first = SwarmId(bytes([1]) * 16)
    everyone[first] = replace(everyone[first], state=state)
    return Membership(setting=QuorumSetting.AUTO, everyone=everyone).weighed(), first


def _member(number: int, state: MemberState) -> Member:
    key = PublicKey(bytes([number]) * 32)
    return Member(
        swarm=SwarmId(bytes([number]) * 16),
        name=f"m{number}",
        project="p",
        root_key=key,
        state=state,
        weight=1,
        certified_weight=1,
        term=1,
        terms={1: Term(queen_key=key, peer=PeerId(f"peer{number}"))},
        inviter=None,
        not_after_ms=0,
    )


def _after(state: MemberState, move: Callable[[Membership, SwarmId], Membership]) -> str:
    membership, swarm = _four(state)
    try:
        return move(membership, swarm).everyone[swarm].state.name
    except RemoteError:
        return _NOWHERE


def _votes(state: MemberState) -> bool:
    membership, swarm = _four(state)
    return membership.validators(1).validator(swarm) is not None


def _counts(state: MemberState) -> bool:
    membership, _ = _four(state)
    return membership.validators(1).total == len(membership.everyone)
