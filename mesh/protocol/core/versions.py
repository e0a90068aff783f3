"""Checks whether nodes support the federation's rules version, and builds the related messages.

The rules version changes only through a `set_protocol_version` proposal.

A queen approves only a version that it supports. The proposal requires a quorum, so once it passes, a quorum is able
to follow the new rules. A queen that is too old does not vote until its node is upgraded, whatever its voting policy
says. The proposal can therefore be submitted before any node is upgraded.

A node that is still too old when the proposal passes stops at that block and tells the operator what to do. It never
validates a later block under the old rules.
"""

from __future__ import annotations

import json

from consensus.governance.actions import SetProtocolVersion, read_details
from consensus.governance.proposals import ProposalBody
from consensus.governance.state import BOUND_INVITATIONS, RULES_SINCE, unknown_rules
from mesh.protocol.core.context import Context
from wire.ids import PeerId
from zenmesh.common.version import release_number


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


def too_old_for(context: Context, rules: int, *, unknown_too: bool = True) -> list[str]:
    """List the other nodes that may be too old for rules version `rules`, each with its zenmesh version.

    A queen whose version is unknown is listed only if `unknown_too` is true. A backup whose version is unknown is
    never listed, because few members connect to a backup and learn its version.
    """
    versions: dict[str, str | None] = {}
    for member in context.chain.members():
        if member.peer != context.me.peer:
            versions[member.name] = context.dialer.last_version(member.peer)
        for backup in member.backups:
            if version := context.dialer.last_version(PeerId(backup.peer)):
                versions[f"the backup …{backup.peer[-8:]} of {member.name}"] = version
    needed = release_number(RULES_SINCE[rules])
    old = {name: version for name, version in versions.items() if release_number(version or "") < needed}
    return [
        f"{name} ({version or 'version unknown'})" for name, version in sorted(old.items()) if version or unknown_too
    ]


def needs_newer_nodes(context: Context, what: str, rules: int, *, unknown_too: bool = True) -> str:
    """Return a message that lists the nodes too old for rules version `rules`, or "" if there are none.

    `what` describes the feature that requires that version.
    """
    if not (old := too_old_for(context, rules, unknown_too=unknown_too)):
        return ""
    return (
        f"{what} requires rules version {rules}, and therefore zenmesh {RULES_SINCE[rules]} or newer on all nodes."
        f" First upgrade and start these nodes: {', '.join(old)}. To proceed without them, each voter must run"
        " `zenmesh federation upgrade` once"
    )


def old_rules(context: Context) -> str:
    """Return the warning that the federation still uses rules version 1, including how to upgrade."""
    version = {"version": BOUND_INVITATIONS}
    decide = f"FEDERATION_POLICY --action set_protocol_version --details '{json.dumps(version)}' --deadline 7d"
    heavy = [
        f"{member.name} ({member.certified_weight})"
        for member in context.chain.members()
        if member.certified_weight > 1
    ]
    looked = f"; first review the members that claim a weight above 1: {', '.join(heavy)}" if heavy else ""
    return (
        "this federation uses rules version 1, which lets a new member choose its own voting weight. Anyone with a"
        " stolen ticket could therefore take over the federation: upgrade all nodes, then run"
        f" `zenmesh propose {decide}`{looked}"
    )
