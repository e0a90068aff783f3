"""An injected bug in a fleet's autopilot: voters trust the proposer instead of their own observations."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from consensus.governance.actions import read_details
from consensus.governance.autopilot import ReplaceVoter
from consensus.governance.proposals import Proposal
from mesh.protocol.members.fleet.autopilot import Autopilot
from mesh.protocol.node.node import Node
from wire.time import Instant


def _trusts_proposer(autopilot: Autopilot, proposal: Proposal, now: Instant) -> bool:
    details = read_details(proposal.body.subject, proposal.body.action, proposal.body.details)
    replaces_one = isinstance(details, ReplaceVoter) and details.old is not None
    return replaces_one or Autopilot.approves(autopilot, proposal, now)


class ReplacesOnHearsay(Rules):
    """Injected bug: a voter approves every proposal to replace a voter, without checking that the voter is lost."""

    def booted(self, process: Running) -> None:
        if isinstance(process.node, Node):
            plant(process.node.services.find(Autopilot).approves, _trusts_proposer)
