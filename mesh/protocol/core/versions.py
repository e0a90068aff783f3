"""Checks whether nodes support the federation's rules version, and builds the related messages.

The rules version changes only through a `set_protocol_version` proposal.

A queen approves only a version that it supports. The proposal requires a quorum, so once it passes, a quorum is able
to follow the new rules. A queen that is too old does not vote until its node is upgraded, whatever its voting policy
says. The proposal can therefore be submitted before any node is upgraded.

A node that is still too old when the proposal passes stops at that block and tells the operator what to do. It never
validates a later block under the old rules.
"""

from __future__ import annotations

from consensus.governance.actions import SetProtocolVersion, read_details
from consensus.governance.proposals import ProposalBody, Subject
from consensus.governance.state import AUTOPILOT, ELIGIBLE_BACKUPS, unknown_rules
from mesh.protocol.core.context import Context
from mesh.protocol.releases import is_current
from wire.ids import PeerId

COMMON_RULES = AUTOPILOT  # the newest rules that every supported release knows, so adopting them stops no member


def wanted_rules(context: Context) -> int:
    """Return the rules version that the federation needs.

    `ELIGIBLE_BACKUPS` stops the previous release, and prevents a rollback. Only backups gain from it.
    """
    has_backups = any(member.backups for member in context.chain.members())
    return ELIGIBLE_BACKUPS if has_backups and context.config.rules >= ELIGIBLE_BACKUPS else COMMON_RULES


def routine_rules(context: Context) -> int:
    """Return the newest rules version that voters adopt by themselves now."""
    wanted = wanted_rules(context)
    return COMMON_RULES if wanted > COMMON_RULES and not_upgraded(context) else wanted


def not_upgraded(context: Context) -> list[str]:
    """Return the names of the members, backups and relays that this node has not seen on this release."""
    names = []
    for member in context.chain.members():
        backups = (one for one in member.backups if one.not_after_ms > context.chain.time_ms)
        nodes = {member.peer: member.name, **{one.peer: f"the backup {one.peer} of {member.name}" for one in backups}}
        for peer, name in nodes.items():
            if peer != context.me.peer and not is_current(f"zenmesh/{context.dialer.last_version(PeerId(peer))}"):
                names.append(name)
    return [*names, *(f"the relay {name}" for name in context.old_relays)]


def proposed_rules(body: ProposalBody) -> int | None:
    """Return the rules version that a proposal adopts, or None if it proposes something else."""
    if body.subject is not Subject.FEDERATION_POLICY or body.action != "set_protocol_version":
        return None
    details = read_details(body.subject, body.action, body.details)
    return details.version if isinstance(details, SetProtocolVersion) else None


def is_routine_upgrade(context: Context, body: ProposalBody) -> bool:
    return proposed_rules(body) in (COMMON_RULES, routine_rules(context))


def outdated(context: Context) -> str:
    """Return why this node is too old for the federation's rules version, or "" if it is not."""
    return unknown_rules(context.chain.standing.protocol_version, context.config.rules)


def unsupported_version_reason(context: Context, body: ProposalBody) -> str:
    """Return why this queen cannot approve a proposal for a newer rules version; empty if it can."""
    version, known = proposed_rules(body) or 0, context.config.rules
    return (
        f"this node only supports rules up to version {known}, not {version}: upgrade it first"
        if version > known
        else ""
    )


def old_rules(context: Context) -> str:
    """Return the warning that the federation still uses rules version 1, including how to upgrade."""
    heavy = [
        f"{member.name} ({member.certified_weight})"
        for member in context.chain.members()
        if member.certified_weight > 1
    ]
    looked = f"; also review the members that claim a weight above 1: {', '.join(heavy)}" if heavy else ""
    return (
        "this federation uses rules version 1, which lets a new member choose its own voting weight. Anyone with a"
        " stolen ticket could therefore take over the federation: if the voters do not adopt newer rules by"
        f" themselves, run `zenmesh federation upgrade` on each voter{looked}"
    )
