"""Legacy functions that are kept because their replacements have different signatures.

`zenmesh._renamed` maps the old names to these functions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, cast

import trio

from frontends.cli.work.task_options import annotation
from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.messages.task_messages import LeaseRefusal
from mesh.protocol.commands import MAX_BLOCK_DIGITS, Operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.versions import old_rules
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.discovery.wall_clock import Clock
from mesh.protocol.events import Command
from mesh.protocol.failover.detector import Detector
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.legacy.handover import Wait
from mesh.protocol.node.node import Node
from mesh.protocol.node.status import Status
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from zenmesh.codes import Code
from zenmesh.common.old_sentences import frozen

if TYPE_CHECKING:
    from chaos.simulator.host import Host
    from chaos.simulator.world import World
    from lending.workspaces.interrupted import Interrupted

VOTES_FILE, BALLOTS_FILE, INCARNATION_FILE = ReplicaDriver.name, Voting.name, Detector.name
WALL_CLOCK_PERIOD_S = ADDRESS_POLL_S = 1.0
RING = 2
WAKE_UPS = 16
MAX_LONG_TEXT = {"block": MAX_BLOCK_DIGITS}

WAITS = frozen("problem", Code.AGENT_STARTING, "").rstrip()
NO_SANDBOX = str(frozen("error", Code.NO_SANDBOX, ""))


class Operations:
    """Executes commands on a node. New code should call `node.handle(Command(…))`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.health = node.services.find(Status).health

    def execute(self, request_id: int, operation: Operation, now: Instant, out: Outbox) -> None:
        out.effects.extend(self._node.handle(Command(request_id=request_id, operation=operation), now))


class User(Protocol):
    """The legacy callback interface that notified `Tasks` of lease changes. The node now uses notices for this."""

    def may_begin(self, now: Instant, out: Outbox) -> None: ...
    def granted(self, loan: BorrowedLease, want: Requirements, now: Instant, out: Outbox) -> None: ...
    def declined(self, want: Requirements, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None: ...
    def lost(self, loan: BorrowedLease, why: str, now: Instant, out: Outbox) -> None: ...
    def moved(self, loan: BorrowedLease, to: PeerId, now: Instant, out: Outbox) -> None: ...


def may_have_agents(world: World, host: Host) -> bool:
    """Return True if the host has agents of its own, or if the federation's policy allows it to borrow agents."""
    assert host.process is not None, "the host is running"
    policy = host.process.node.context.chain.standing.policy_of(host.home.swarm)
    return host.name in world.scenario.agents or policy.max_agents != 0


# Each function returns the `zenmesh status` field of the same name.


def work(node: Node) -> dict[str, int]:
    return node.services.find(Status).work()


def without_vote(context: Context) -> list[dict[str, str]]:
    chain = context.chain
    return [{"swarm": one.name, "reason": why} for one in chain.members() if (why := chain.against_vote(one.swarm))]


def role(context: Context) -> str:
    if context.backup():
        return "backup"
    member = context.chain.member(context.me.swarm)
    return "queen" if member is not None and member.term == context.me.term else "observer"


def version_vector(context: Context) -> dict[str, object]:
    return {
        context.name_of(row.swarm): {"term": row.term, "seq": row.seq, "head": row.hash.hex(), "state": row.flag.name}
        for row in context.replica.rows()
    }


def consensus(context: Context, deciding: ReplicaDriver, handover: Wait | None) -> dict[str, object]:
    return {
        "governed_by": "queens" if context.chain.governed else "creator",
        "handover": handover and {"reason": handover.reason, "remedy": handover.remedy},
        **cast("dict[str, object]", deciding.status(context.started)["consensus"]),
    }


def warnings(context: Context) -> list[str]:
    """Return the `status` warnings about outdated protocol rules, forks and clocks.

    These warnings do not depend on the current time, so the node's start time is used as a placeholder for it.
    """
    chain, now = context.chain, context.started
    rules = [old_rules(context)] if chain.governed and not chain.standing.bounds_invitations else []
    return [*rules, *Handshake(context).warnings(now), *Clock(context).warnings(now)]


async def pause_between_dials() -> None:
    """Sleep for 5 ms. New code paces its dials with `mesh.runtime.dial_queue`."""
    await trio.sleep(0.005)


RepoOption = annotation("repo")
DirOption = annotation("dir")
CheckRoundsOption = annotation("check_rounds")
BeforeAcceptanceOption = annotation("before_acceptance")
AfterOption = annotation("after")
FilesOption = annotation("want_files")
PriorityOption = annotation("priority")
BudgetOption = annotation("budget")
MaxTokensOption = annotation("max_tokens")
RetriesOption = annotation("retries")
DeadlineOption = annotation("deadline_s")
MemoryOption = annotation("memory_prefix")
DepthOption = annotation("subtask_depth")


def expire(attempts: Interrupted, *, everything: bool = False) -> None:
    """Remove the interrupted attempts that have expired. If `everything` is true, remove all interrupted attempts."""
    attempts.load()
    for path in list(attempts._directory.glob("*")) if everything else ():
        if (entry := attempts._cache.get(path)) is not None:
            attempts._cache.drop(entry)
