"""Warns when the federation would lose its quorum if one more voter went offline.

The warning must come in advance, because every remedy itself requires a quorum.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from consensus.governance.state import AUTOPILOT
from consensus.quorum import SMALL_FEDERATION, QuorumName, QuorumSetting
from consensus.validators import ValidatorSet
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import ASK_VOTER, common_reach, failure_tolerance, relayed_voters
from mesh.protocol.core.service import Service
from mesh.protocol.governance.expiry import WARNING_MS
from wire.ids import SwarmId
from wire.time import SECOND, Instant
from zenmesh.codes import Code, Coded

_STOPS = "losing one more voter would block all decisions"
_RELAX = (
    "zenmesh propose FEDERATION_POLICY --action set_parameter"
    """ --details '{"name": "quorum", "value": "auto"}'"""
)


class Margin(Service):
    """Adds the low quorum margin warning to `status`."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def warnings(self, now: Instant) -> Iterator[str]:
        return warnings(self._context, now)


def warnings(context: Context, now: Instant) -> Iterator[str]:
    """Yield the low-margin warning, with its cause and remedy, if it applies.

    Federations with one or two voters get no warning, because they can never tolerate losing a voter. Nor does a
    backup, which cannot count its queen's vote.
    """
    membership, voters = context.chain.state.membership, context.chain.validators()
    seen = common_reach(context, now)
    if seen.refusal or seen.total < SMALL_FEDERATION or context.backup() is not None:
        return
    takes = f"{_STOPS}: a decision requires {seen.needed} of {seen.total} voting weight"
    could_relax = membership.electorate == SMALL_FEDERATION and membership.setting is QuorumSetting.AUTO
    if _survives_a_loss(voters, seen.able):
        if (relayed := relayed_voters(context, now)) and not failure_tolerance(context, now):
            yield Coded(
                Code.NO_MARGIN,
                f"losing one more member could block all decisions: {relayed}. Allow direct connections between the"
                " voters (see `zenmesh peers`)",
            )
        soon_ms = context.chain_ms(now) + WARNING_MS
        ending = {m.swarm: m.name for m in membership.members() if m.swarm in seen.able and m.not_after_ms <= soon_ms}
        if not _survives_a_loss(voters, (swarm for swarm in seen.able if swarm not in ending)):
            yield Coded(
                Code.NO_MARGIN,
                f"{_STOPS} once the certificates of {', '.join(sorted(ending.values()))} expire: run `zenmesh renew`"
                " on those nodes",
            )
    elif seen.away and context.abstains and not seen.silent:
        yield Coded(Code.NO_MARGIN, f"{takes}, without {', '.join(seen.away)}: {ASK_VOTER}")
    elif seen.away:
        config, remedy = context.config, "add a voting member"
        if config.autopilot and config.expect and context.chain.standing.protocol_version >= AUTOPILOT:
            remedy = (
                f"let autopilot replace them with standby machines after {config.replace_voter_after / SECOND:g} s"
            )
        yield Coded(
            Code.NO_MARGIN,
            f"{takes}, and these voters are unavailable: {', '.join(seen.away)}. Bring them back online, or {remedy}",
        )
    elif could_relax and voters.rule.name is QuorumName.TWO_THIRDS:
        yield Coded(
            Code.NO_MARGIN,
            f"{takes}, because the federation used to be larger and its quorum rule has not changed."
            f" To let two voters decide, run `{_RELAX}{context.config.home_option}` and have all voters approve it",
        )
    else:
        yield Coded(Code.NO_MARGIN, f"{takes}. Add a voting member")


def _survives_a_loss(voters: ValidatorSet, swarms: Iterable[SwarmId]) -> bool:
    """Whether `swarms` would still form a quorum after losing the swarm with the highest voting weight."""
    return voters.is_quorum(sorted(swarms, key=lambda swarm: voters.weight([swarm]))[:-1])
