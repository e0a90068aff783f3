"""Injected bugs in a fleet: two federations are founded, offers are lost, or a healthy voter is replaced."""

from __future__ import annotations

from collections.abc import Mapping

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.founding import founding
from chaos.scenarios.rollout import rollout
from chaos.simulator.fleet_world import FleetProcess
from chaos.simulator.host import Running
from consensus.governance.actions import read_details
from consensus.governance.autopilot import ReplaceVoter
from consensus.governance.proposals import Proposal
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.members.fleet.autopilot import Autopilot
from mesh.protocol.members.fleet.election import Election, Heard
from mesh.protocol.node.dispatch import Dispatch
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel


def _is_silent(election: Election, heard: Mapping[PeerId, Heard]) -> bool:
    """Injected bug: a machine withdraws its support for a candidate founder when the candidate stops responding."""
    pledge = election.chosen.pledge
    is_silent = pledge is not None and not election.stands and pledge.peer not in heard
    return is_silent or Election.is_released(election, heard)


@canary("founded-twice", "a machine supports a second founder when the first is unreachable", swarms=5, base=founding)
def pledge_ends_with_the_link(process: Running) -> None:
    """Injected bug: a machine stops supporting a candidate founder as soon as that candidate becomes unreachable."""
    if isinstance(process, FleetProcess) and process.newcomer is not None:
        plant(process.newcomer.election.is_released, _is_silent)


@canary(
    "offers-sent-once", "offers that arrive before the chain lists their sender are lost", swarms=5, base=founding
)
def offers_sent_once(process: Running) -> None:
    """Injected bug: offers that arrive before the chain lists their sender are discarded, and never sent again."""
    if isinstance(node := process.node, Node):
        plant(node._dispatch.message, _discard_early)
        plant(node.services.find(Handshake)._repair, lambda _, link, probe, now, out: None)


def _discard_early(
    dispatch: Dispatch, peer: PeerId, channel: Channel, message: bytes, now: Instant, out: Outbox
) -> None:
    link = dispatch._context.links.get(peer)
    if link is not None and link.swarm is None:
        link.declarations.received.clear()
    Dispatch.message(dispatch, peer, channel, message, now, out)


def _trusts_proposer(autopilot: Autopilot, proposal: Proposal, now: Instant) -> bool:
    details = read_details(proposal.body.subject, proposal.body.action, proposal.body.details)
    replaces_one = isinstance(details, ReplaceVoter) and details.old is not None
    return replaces_one or Autopilot.approves(autopilot, proposal, now)


@canary(
    "replaced-on-hearsay",
    "a voter approves the replacement of another voter without observing its failure",
    swarms=6,
    base=rollout,
)
def replaces_on_hearsay(process: Running) -> None:
    """Injected bug: a voter approves every proposal to replace a voter, without checking that the voter is lost."""
    if isinstance(process.node, Node):
        plant(process.node.services.find(Autopilot).approves, _trusts_proposer)
