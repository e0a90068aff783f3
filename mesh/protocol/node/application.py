"""The extension point through which an application, such as lending, adds its services to a node.

The core never imports an application. The daemon or the simulator passes a `MakeApplication` to `assemble_node`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from mesh.protocol.commands import Operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.failover.eligibility import Eligibility
from mesh.protocol.node.local_calls import OnOutcome
from mesh.protocol.node.status import Status, TypesOf
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from wire.time import Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class Core:
    """The parts of the core that an application's services may call."""

    announcing: Announcing
    memory: Mapping[type, OnCommand]  # the handlers of the shared memory operations, and of publishing
    call: Callable[[Operation, OnOutcome, Instant, Outbox], None]  # executes one of those operations
    writes_are_paused: Callable[[Instant], bool]
    lease_end: Callable[[Instant], Instant | None]  # see `QuorumContact.until`
    eligibility: Eligibility
    log: SharedLog


@dataclass(frozen=True, slots=True, kw_only=True)
class Application:
    """The services that an application adds to a node. The defaults add nothing."""

    services: Sequence[Service] = ()  # they run after membership and failover, and before the log's writer
    gates: Sequence[Service] = ()  # they run after the log's writer, and may hold back the replies of a step
    agent_types: TypesOf = lambda member: []  # shown for each member in `status`
    reporters: Callable[[Status], Sequence[Service]] = lambda status: ()  # builds the services that read the status


MakeApplication = Callable[[Context, Core], Application]
