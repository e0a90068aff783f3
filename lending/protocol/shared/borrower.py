"""The fleet's borrower: a second instance of the borrower's services, which exists for one term of one leader.

It has its own identity, timers and request IDs, so that it cannot interfere with the leader's own tasks. Its wall
clock is the `FleetClock`. Its records, replies and messages do not leave it directly. They accumulate until
`FleetHost` takes them as a `Batch`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count, islice

import msgspec
from msgspec import Struct

from lending.protocol.borrower.api.replies import refusable
from lending.protocol.borrower.leases.offers import OFFERS_WITHIN
from lending.protocol.borrower.monitoring.metrics import Measurement, TaskMetrics
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskSubmit, TaskSubmitMany
from lending.protocol.costs.usage import Ledger
from lending.protocol.effects.archive_io import TaskArchive, WriteArchive
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from lending.protocol.effects.chunk_io import FindMissing
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.task_messages import MAX_VALUE, TaskResult
from lending.protocol.services import build_borrower
from lending.protocol.shared.calls.receipts import Receipts
from lending.protocol.shared.directories import FleetFiles
from lending.protocol.shared.entries import Record
from lending.protocol.shared.former_leaders import FormerLeaders
from lending.protocol.shared.mesh_access import MeshAccess
from lending.protocol.shared.messages import FleetEnvelope, unwrap
from lending.protocol.shared.restored import RestoredTasks
from lending.protocol.shared.restrictions import files_of, refusal
from lending.protocol.shared.task_files import FleetTaskFiles
from lending.protocol.shared.to_lenders import FleetDirect, Message
from lending.protocol.shared.upgrade import FleetUpgrade
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome, TaskWrite
from mesh.protocol.core.context import Context, WallReading
from mesh.protocol.core.departures import departures
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.timers import Call, Timers
from mesh.protocol.effects import Effect, Instruct, Persist, RecordKind, Reply, Trace
from mesh.protocol.events import RequestWithdrawn
from mesh.protocol.node.node import MAX_TIMERS
from mesh.protocol.node.registry import Services
from mesh.protocol.outbox import Outbox
from mesh.protocol.parsing import BadRequest, parse
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from mesh.protocol.trace import TraceRecord
from wire.errors import RemoteError
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import plain

LOOK_FOR_OFFERS = seconds(0.02)
RETRY_MESH_CALL = seconds(0.25)
TOO_LARGE = f"a shared task's result is limited to {MAX_VALUE:,} bytes: store it elsewhere and return a reference"


@dataclass(slots=True)
class Batch:
    """State for the log, and the outputs that must wait until a majority of the voters has stored it."""

    records: list[Record] = field(default_factory=list)
    write: WriteArchive | None = None
    wants_snapshot: bool = False
    messages: list[Message] = field(default_factory=list)
    effects: list[Effect] = field(default_factory=list)  # replies, traces and notifications
    measurements: list[Measurement] = field(default_factory=list)
    mesh_calls: list[tuple[int, Operation]] = field(default_factory=list)  # with their request IDs
    taken: Instant = 0


class FleetBorrower:
    """Runs the services of the fleet's borrower, as `Node` runs those of the node."""

    def __init__(
        self,
        node: Context,
        wall: WallReading,
        term: int,
        direct: Direct,
        lending: Lending,
        files: FleetFiles,
        archive: TaskArchive,
        mesh: MeshAccess,
        metrics: TaskMetrics,
        log: SharedLog,
        task_files: Collection[bytes],
        now: Instant,
    ) -> None:
        me = replace(node.me, swarm=FLEET_SWARM, name=FLEET_NAME, peer=FLEET_PEER)
        context = self.context = replace(
            node, me=me, wall=wall, fleet_host=node.me.peer, timers=Timers(), started=now, _epoch=None
        )
        self._node = node
        self.files = files
        self.direct = FleetDirect(context, direct, term)
        self.mesh = mesh
        ledger, memory = Ledger(context), dict.fromkeys(mesh.operations, self._use_mesh)
        borrower = build_borrower(context, self.direct, lending, files, ledger, memory, archive, metrics)
        self.store = borrower.store
        self._receipts = Receipts(context, self.store, self._execute)
        self.former_leaders = FormerLeaders(context, self.store)
        self.tasks = borrower.tasks
        self.restored = RestoredTasks(self.store, self.tasks)
        self.task_files = FleetTaskFiles(context, log, self.store, files, task_files)
        own = self._receipts, self.former_leaders, self.task_files, mesh, FleetUpgrade()
        self.services = Services((ledger, self.restored, *borrower.services, *own))
        metrics.held = []
        self.namespace = b""  # as restored from the log
        self._batch = Batch()
        self._calls: dict[int, ExecuteCall] = {}  # from running tasks, by request ID
        self._call_ids = count(1 << 62)  # above the host's IDs; `SubtaskSteps` uses the negative ones

    def restore(self, records: Iterable[Record]) -> None:
        for kind, body in records:
            if kind == RecordKind.FLEET_NAMESPACE:
                self.namespace = body
                continue
            try:
                self.services.restore(RecordKind(kind), body)
            except (RemoteError, ValueError):  # a newer leader wrote it
                self._node.counters["disk_records_skipped"] += 1

    def snapshot(self) -> list[Record]:
        return [(int(kind), body) for service in self.services for kind, body in service.records()]

    # steps

    def step(self, call: Call, now: Instant, out: Outbox) -> None:
        """Run `call`, which is usually one of the inputs below, and everything that follows from it."""
        self.context.may_follow = self._node.may_follow
        inner = Outbox()
        call(now, inner)
        self._deliver(now, inner)
        for service in self.services.finishing:
            service.end_step(now, inner)
            self._deliver(now, inner)
        out.blamed += inner.blamed
        for effect in inner.effects:
            self._route(effect, now, out)

    def tick(self, now: Instant, out: Outbox) -> None:
        for call in islice(self.context.timers.due(now), MAX_TIMERS):
            self.step(call, now, out)

    @property
    def has_output(self) -> bool:
        batch, has_messages = self._batch, bool(self.direct.unsent or self.files.unlogged or self.task_files.unlogged)
        return has_messages or bool(
            batch.records or batch.effects or batch.write or batch.wants_snapshot or batch.mesh_calls
        )

    def take_batch(self, now: Instant, out: Outbox) -> Batch:
        """Return everything that has accumulated. Its records cover every change that its outputs can depend on."""
        self.step(self.store.commit, now, out)
        batch, self._batch = self._batch, Batch()
        batch.messages, self.direct.unsent, batch.taken = self.direct.unsent, [], now
        batch.measurements, self.tasks.metrics.held = self.tasks.metrics.held or [], []
        return batch

    def _deliver(self, now: Instant, out: Outbox) -> None:
        while out.notices:
            notice = out.notices.pop(0)
            self._batch.wants_snapshot |= isinstance(notice, CompactionDue)
            for handle in self.services.notices.get(type(notice), ()):
                handle(notice, now, out)

    def _route(self, effect: Effect, now: Instant, out: Outbox) -> None:
        match effect:
            case Persist(kind=kind, body=body):
                self._batch.records.append((int(kind), body))
            case Reply(request_id=request_id, outcome=outcome) if request_id in self._calls:
                self.step(partial(self.notify, _executed(self._calls.pop(request_id), outcome)), now, out)
            case Instruct(order=ExecuteCall() as call):
                self.step(partial(self._execute_call, call), now, out)
            case Instruct(order=WriteArchive() as write):
                self._batch.write = write
            case Trace(record=record):
                fields = {**record.fields, "shared": True}
                self._batch.effects.append(Trace(record=TraceRecord(kind=record.kind, fields=fields)))
            case Instruct(order=FindMissing()):  # from the node's own `Transfers`, which outlives this term
                out.add(effect)
            case Reply() | Instruct():
                self._batch.effects.append(effect)
            case _:
                out.add(effect)

    # inputs

    def begin(self, now: Instant, out: Outbox) -> None:
        self.context.started = now  # restoring may have taken a while
        for service in self.services:
            service.begin(now, out)
        self.restored.fail_open_tasks(now, out)
        self.mesh.follows_writer = any(
            task.memory_prefix is not None and task.attempts for task in self.store.all_active()
        )
        self.chain_grew(now, out)
        out.notices += departures(self._node)  # the previous leader may have missed one
        for member in self._node.chain.members():
            if member.peer != self._node.me.peer and not self._node.links.is_established(member.peer):
                for service in self.services:
                    service.unlinked(Link(member.peer, "", False, now), now, out)

    def check_saved_progress(self, now: Instant, out: Outbox) -> None:
        """Discard saved progress that never reached this node. Call this outside a step."""

        def checked(task: Task, root: bytes, error: str, then: Instant, late: Outbox) -> None:
            if error and not task.ended:
                task.saved_progress, task.checkpoint = (
                    None if saved is None or root in saved.roots else saved
                    for saved in (task.saved_progress, task.checkpoint)
                )
                self.store.save(task, then)

        for task in self.store.all_active():
            for root in _saved_roots(task):
                self.files.check(root, partial(checked, task, root), now, out)

    def saved_roots(self) -> Iterator[bytes]:
        return (root for task in self.store.all_active() for root in _saved_roots(task))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        for service in self.services:
            service.chain_grew(now, out)

    def request_snapshot(self, now: Instant, out: Outbox) -> None:
        self._batch.wants_snapshot = True

    def notify(self, notice: Struct, now: Instant, out: Outbox) -> None:
        out.notify(notice)

    def execute(
        self, caller: PeerId, call: bytes, request_id: int, operation: Operation, now: Instant, out: Outbox
    ) -> None:
        """Execute a forwarded call. `call` is the same in each of its repetitions."""
        execute = partial(refusable(partial(self._receipts.execute, call)), request_id, operation)
        if self._awaits_offers(operation, now):
            again = partial(self.execute, caller, call, request_id, operation)
            self.context.timers.set(("await offers", request_id), now + LOOK_FOR_OFFERS, again)
        elif (root := files_of(operation)) is not None:
            self.task_files.replicate(request_id, root, caller, execute, now, out)
        else:
            execute(now, out)

    def _awaits_offers(self, operation: Operation, now: Instant) -> bool:
        """Whether it is too early in the term to tell if anyone lends the type that a submission needs."""
        if not isinstance(operation, TaskSubmit | TaskSubmitMany) or now >= self.context.started + OFFERS_WITHIN:
            return False
        return self.tasks.borrowing.may_be_offered_soon(operation.type or "", now)

    def withdraw(self, request_id: int, now: Instant, out: Outbox) -> None:
        self.context.timers.cancel(("await offers", request_id))
        self.task_files.withdraw(request_id)
        out.notify(RequestWithdrawn(request_id))

    def _execute(self, request_id: int, operation: Operation, now: Instant, out: Outbox) -> None:
        if (handle := self.services.commands.get(type(operation))) is None:
            message = "this operation is not available for shared tasks"
            out.reply(request_id, Failure(kind=FailureKind.USAGE, message=message))
        else:
            handle(request_id, operation, now, out)

    def _use_mesh(self, request_id: int, operation: Operation, now: Instant, out: Outbox) -> None:
        # A `TaskWrite` has a receipt in the leader's own log, which its successor might not have.
        self._batch.mesh_calls.append(
            (request_id, operation.operation if isinstance(operation, TaskWrite) else operation)
        )

    def finish_mesh_call(self, request_id: int, outcome: Outcome, now: Instant, out: Outbox) -> None:
        self.mesh.note_outcome(outcome, out)
        out.reply(request_id, outcome)

    def postpone_mesh_call(self, request_id: int, now: Instant, out: Outbox) -> None:
        """Execute a call again later, which also checks that its run is still the task's current one."""
        again = partial(self._execute_call, self._calls.pop(request_id))
        self.context.timers.set(("mesh call", request_id), now + RETRY_MESH_CALL, again)

    def connect(self, lender: PeerId, now: Instant, out: Outbox) -> None:
        self.direct.lenders.add(lender)
        link = self._node.links.get(lender) or Link(lender, "", False, now)
        for service in self.services:
            service.linked(link, now, out)

    def disconnect(self, link: Link, now: Instant, out: Outbox) -> None:
        self.direct.lenders.discard(link.peer)
        for service in self.services:
            service.unlinked(link, now, out)

    def receive(self, lender: PeerId, envelope: FleetEnvelope, now: Instant, out: Outbox) -> None:
        """Handle a message from a lender. Raises RemoteError."""
        if (message := unwrap(envelope, self.direct.handlers)) is None:
            return
        handle, body = message
        if isinstance(body, TaskResult) and body.output_files is not None:  # only the leader would have the file
            body = msgspec.structs.replace(body, value=None, output_files=None, error=body.error or TOO_LARGE)
        handle(lender, body, now, out)

    def _execute_call(self, call: ExecuteCall, now: Instant, out: Outbox) -> None:
        try:
            operation = parse(call.operation, call.body)
        except Exception as error:  # the call comes from another swarm, and must not crash one leader after another
            why = error.coded_message if isinstance(error, BadRequest) else "the request is invalid"
            out.notify(CallExecuted(call=call, failure=Failure(kind=FailureKind.USAGE, message=why)))
            return
        if isinstance(operation, TaskSubmit | TaskSubmitMany) and (failure := refusal(operation)) is not None:
            out.notify(CallExecuted(call=call, failure=failure))
            return
        self._calls[request_id := next(self._call_ids)] = call
        self._execute(request_id, ForTask(run=call.run, operation=operation), now, out)


def _saved_roots(task: Task) -> list[bytes]:
    return [root for saved in (task.saved_progress, task.checkpoint) if saved is not None for root in saved.roots]


def _executed(call: ExecuteCall, outcome: Outcome) -> CallExecuted:
    if isinstance(outcome, Failure):
        return CallExecuted(call=call, failure=outcome)
    try:
        return CallExecuted(call=call, result=msgspec.json.encode(dict(outcome.result), enc_hook=plain))
    except (ValueError, OverflowError) as error:  # a stored text can contain a lone surrogate
        return _executed(call, Failure(kind=FailureKind.FAILED, message=f"the response cannot be encoded: {error}"))
