"""Property A14: the requester and the owner of a change request eventually agree on its state and its cost.

The requester is never charged for more tokens than the owner's agents have spent. Swarms that are Byzantine, or have
a lost or corrupted disk, are exempt.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.replication.convergence import forked
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.coding.lender.project.requests import ReceivedRequests
from lending.protocol.coding.lender.reporting import RequestReporting
from lending.protocol.messages.request_messages import OPEN_STATES
from mesh.protocol.effects import Persist, RecordKind
from wire import cbor
from wire.ids import PeerId


class RequestsAgree(Checker):
    """Compares both sides' records of each change request, and each charge with the agents' actual usage."""

    name = "requests-agree"

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is not RecordKind.TASK or not world.scenario.owners:
            return
        task = cbor.decode_as(record.body, Task)
        owners = world.instances(PeerId(task.lender)) if task.change.is_request and task.lender else []
        if owners and all(is_sound(world, host) for host in (process.host, *owners)):
            spent = sum(sum(host.workspaces.spent.get(task.id, ())) for host in world.hosts.values())
            if task.usage.total > spent:
                yield f"request {task.id[:8]} was charged {task.usage.total} tokens, but its agent spent {spent}"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        yield from disagreements(world, core)


def disagreements(world: World, core: Sequence[Host]) -> list[str]:
    """Return a message for each change request on which two hosts in `core` disagree."""
    if not world.scenario.owners:
        return []
    banned, found = forked(core), []
    hosts = [one for one in core if is_sound(world, one) and world.speaks(one) and one.home.swarm not in banned]
    services = {host.peer: host.process.node.services for host in hosts if host.process is not None}
    for owner in services.values():
        for received in owner.find(ReceivedRequests).all():
            if received.borrower not in services:
                continue
            sent = services[received.borrower].find(SentRequests)
            if not (turns := sent.turns(received.id)):
                continue
            ours, theirs = sent.row(sent.record_of(turns[0]), turns), owner.find(RequestReporting).row(received)
            short = received.id[:8]
            if not turns[-1].ended:  # the owner cannot know of a turn that is still waiting for an agent
                continue
            # Nor does it know how a turn ended that never reached it.
            is_known = theirs["review"] or theirs["state"] in OPEN_STATES or turns[-1].id == received.task
            if is_known and ours["state"] != theirs["state"]:
                found.append(
                    f"request {short} is {ours['state']} for its requester, but {theirs['state']} for its owner"
                )
            if ours["usage"] != theirs["usage"]:
                found.append(
                    f"request {short} cost {ours['usage']} for its requester, but {theirs['usage']} for its owner"
                )
    return found
