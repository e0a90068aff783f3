"""Finds the unfinished tasks that a new release of an agent would break.

The node only takes a snapshot. The inputs are checked in a thread, because there may be many thousands.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.directory.known_pools import KnownPools
from lending.protocol.lender.published_schemas import honored_by
from lending.protocol.lender.roster import Roster
from lending.protocol.schemas import hash_schema
from lending.protocol.schemas.inputs import UNCHECKED, input_problems
from mesh.protocol.commands import Outcome, ServiceOperation, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.outbox import Outbox
from wire.time import Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class GetUnfinished(ServiceOperation):
    """The daemon's request for the `Unfinished` of an agent type. It is not part of the API."""

    type: str


class UnfinishedTask(NamedTuple):
    """The parts of a task that a release must be able to handle."""

    id: str
    input: bytes | None  # None if it is in a file
    raw: bool
    schema: bytes  # the hash that it was submitted for; empty if none
    revision: int = 0  # as `Task.code_revision`


class Unfinished(NamedTuple):
    """This node's unfinished tasks that may run in one of its pools, and that pool's schemas."""

    tasks: list[UnfinishedTask]
    serving: bytes  # the schema of the code that is serving
    history: list[bytes]
    requests: int = 0  # how many of the tasks are other swarms' requests, if the pool is hosted
    fleet_releases: tuple[str, ...] = ()  # the releases that the fleet's other machines offer for this type

    def is_compatible_with(self, schema: bytes) -> bool:
        """Return True if code with `schema` accepts whatever the serving code does."""
        return hash_schema(self.serving) in honored_by(schema, self.history)

    def broken_by(self, schema: bytes) -> Iterator[tuple[str, str]]:
        """Yield the ID of each task that fits the serving code but not code with `schema`, and the reason."""
        before, after = honored_by(self.serving, self.history), honored_by(schema, self.history)
        is_compatible = self.is_compatible_with(schema)
        for task in self.tasks:
            if task.schema in before and task.schema and task.schema not in after:
                yield task.id, "it was submitted for a schema that the new one is not compatible with"
            elif not (task.schema or is_compatible) and (
                problems := input_problems(schema, task.input, raw=task.raw)
            ):
                known = input_problems(self.serving, task.input, raw=task.raw)
                if new := [one for one in problems if one not in known or one == UNCHECKED]:
                    yield task.id, new[0]


class UnfinishedInputs(Service):
    """Handles `GetUnfinished`."""

    def __init__(self, context: Context, store: TaskStore, roster: Roster, known: KnownPools) -> None:
        self._context = context
        self._store = store
        self._roster = roster
        self._known = known
        self._schemas = roster.schemas

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetUnfinished: reply_immediately(self._get)}

    def _get(self, request: GetUnfinished, now: Instant, out: Outbox) -> Outcome:
        context, me = self._context, self._context.me.swarm
        found = [task for task in self._store.all_active() if task.type == request.type and task.admits(me)]
        pool = self._roster.pools.get(request.type)
        # A pool on hold may have been hosted before the node restarted.
        is_hosted = pool is not None and (self._roster.is_hosted(pool) or pool.hold)
        requests = sum(task.terms.request is not None for task in found) if is_hosted else 0
        tasks = [
            UnfinishedTask(
                task.id,
                None if task.input_files else task.input,
                task.raw,
                bytes.fromhex(task.terms.schema),
                task.code_revision,
            )
            for task in found
        ]
        history, serving = self._schemas.history(request.type), self._schemas.current(request.type)
        serving = next(iter(history), b"") if serving is None else serving
        machines = (context.chain.member(swarm) for swarm in sorted(context.fleet_machines) if swarm != me)
        offers = (self._known.offers_of(one).get(request.type) for one in machines if one is not None)
        releases = tuple(offer.release for offer in offers if offer is not None)
        return Success(result={"unfinished": Unfinished(tasks, serving, history, requests, releases)})
