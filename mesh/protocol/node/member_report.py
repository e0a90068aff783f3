"""The output of `members`: present and past members, their health and their reachability."""

from __future__ import annotations

from typing import cast

from consensus.membership import Member
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import common_reach, failure_tolerance, in_reach
from mesh.protocol.failover.health import HealthOf
from mesh.protocol.governance import expiry, margin
from mesh.protocol.governance.proofs import name_of
from mesh.protocol.members.terms import backups_of
from wire.time import Instant
from zenmesh import results
from zenmesh.common.coded_rows import warning_fields
from zenmesh.common.version import VERSION


def membership(context: Context, health: HealthOf, now: Instant) -> results.Members:
    """Return the federation's details, with one row for each swarm that it has ever admitted."""
    chain = context.chain
    return {
        "federation_id": context.federation.hex(),
        "federation_name": chain.genesis.name,
        "governed_by": "queens" if chain.governed else "creator",
        "epoch": chain.epoch,
        "height": chain.height,
        "quorum": quorum(context, now),
        "members": [
            _row(context, member, health, now) for _, member in sorted(chain.state.membership.everyone.items())
        ],
        **warning_fields([*expiry.warnings(context, now), *margin.warnings(context, now)]),
    }


def _row(context: Context, member: Member, health: HealthOf, now: Instant) -> results.Member:
    chain = context.chain
    belongs = chain.member(member.swarm) is not None
    row: results.Member = {
        "swarm": member.name,
        "swarm_id": member.swarm.hex(),
        "project": member.project,
        "state": cast(results.MemberState, member.state.name),
        "health": health(member, now),
        "weight": member.weight,
        "certified_weight": member.certified_weight,
        "term": member.term,
        "peer_id": member.peer,
        "queen_key": member.queen_key.hex(),
        "inviter": None if member.inviter is None else name_of(chain, member.inviter),
        "expires_ms": member.not_after_ms,
        "backups": backups_of(context, member, now),
        "in_reach": belongs and in_reach(context, member.swarm, now),
        "version": VERSION if member.peer == context.me.peer else context.dialer.last_version(member.peer),
    }
    if chain.state.membership.has_expired(member.swarm):
        row["may_return"] = True
    return row


def quorum(context: Context, now: Instant) -> results.Quorum:
    """Return the quorum rule, its fault tolerance and the reachable weight."""
    voters = context.chain.validators()
    seen = common_reach(context, now)
    return {
        "state": seen.state.value,
        "reason": seen.reason,
        "can": [power.value for power in seen.state.powers],
        "remedy": seen.remedy or None,
        "weight": seen.weight,
        "needed": seen.needed,
        "total": seen.total,
        "rule": voters.rule.name.value,
        "crash_faults_tolerated": voters.crashes_tolerated,
        "byzantine_faults_tolerated": voters.liars_tolerated,
        "failure_tolerance": failure_tolerance(context, now),
    }
