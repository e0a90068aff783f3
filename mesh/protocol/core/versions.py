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
from consensus.governance.state import AUTOPILOT, unknown_rules
from mesh.protocol.core.context import Context

COMMON_RULES = AUTOPILOT  # the newest rules that every supported release knows, so adopting them stops no member


def is_routine_upgrade(body: ProposalBody) -> bool:
    """Whether a proposal adopts `COMMON_RULES`."""
    is_upgrade = body.subject is Subject.FEDERATION_POLICY and body.action == "set_protocol_version"
    return is_upgrade and read_details(body.subject, body.action, body.details) == SetProtocolVersion(
        version=COMMON_RULES
    )


def outdated(context: Context) -> str:
    """Return why this node is too old for the federation's rules version, or "" if it is not."""
    return unknown_rules(context.chain.standing.protocol_version, context.config.rules)


def unsupported_version_reason(context: Context, body: ProposalBody) -> str:
    """Return why this queen cannot approve a proposal for a newer rules version; empty if it can."""
    details = read_details(body.subject, body.action, body.details)
    version, known = details.version if isinstance(details, SetProtocolVersion) else 0, context.config.rules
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
