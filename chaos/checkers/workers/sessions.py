"""The tasks of a session run one at a time and in order, and its state reflects exactly those that succeeded.

Each simulated task appends its own ID to the state. A session is exempt if a Byzantine lender ran one of its tasks,
or if its borrower's swarm is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from chaos.checkers.base import Checker, current_queen
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.customers import row_in
from chaos.simulator.fleet_world import member_node
from chaos.simulator.host import Host, Running
from chaos.simulator.observation import leader
from chaos.simulator.world import World
from chaos.workloads.sessions import tasks_in
from chaos.workloads.workers import POOL
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.sessions.records import SessionRecords
from lending.protocol.commands.task_commands import TaskState, TaskSubmit
from lending.protocol.effects.agent_io import AnswerStep, StepResult
from lending.protocol.effects.archive_io import Search, session_key
from lending.protocol.lender.roster import task_in
from lending.protocol.shared.host import FleetHost
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect, Instruct, Reply
from mesh.protocol.events import InEvent
from mesh.protocol.parsing import Shared
from wire.ids import PeerId

_ALL = 1 << 30


@dataclass(slots=True)
class _Session:
    """What users were told about one session."""

    borrower: Host | None  # None if its tasks are shared
    acknowledged: dict[str, str] = field(default_factory=dict)  # the tasks, by key
    after: dict[str, list[str]] = field(default_factory=dict)  # by key: the tasks acknowledged before it was sent


class SessionsOrdered(Checker):
    """Compares the final state of each session with what users were told, and with what its agents have read."""

    name = "sessions-ordered"
    judges = (Instruct, Reply)

    def __init__(self) -> None:
        self._sessions: dict[str, _Session] = {}  # by name, which is unique in a scenario
        self._asked: dict[int, tuple[_Session, str]] = {}  # by request, with its key
        self._read: dict[str, list[list[str]]] = {}  # by task: the state that each attempt has read

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        submit = operation.operation if isinstance(operation, Shared) else operation
        if isinstance(submit, TaskSubmit) and submit.session and submit.key and submit.type == POOL.type:
            session = self._sessions.setdefault(
                submit.session, _Session(process.host if submit is operation else None)
            )
            session.after.setdefault(submit.key, list(session.acknowledged.values()))
            self._asked[request] = session, submit.key

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        match effect:
            case Reply(request_id=request, outcome=Success() as reply) if request in self._asked:
                session, key = self._asked.pop(request)
                session.acknowledged[key] = row_in(reply)["id"]
            case Instruct(order=AnswerStep(run=run, result=StepResult(kind="session", value=state))):
                if process.host.honest:
                    self._read.setdefault(task_in(run), []).append(tasks_in(state))

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        if not self._sessions or (store := store_of(process, bool(world.scenario.shared_per_minute))) is None:
            return
        started: dict[str, str] = {}  # by session
        for task in store.all_active():
            if task.terms.session and task.attempts:
                first = started.setdefault(task.terms.session, task.id)
                if first != task.id and (store.is_shared or is_sound(world, process.host)):
                    yield f"tasks {first[:8]} and {task.id[:8]} of {task.terms.session} have both started"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for name, session in self._sessions.items():
            host = (
                current_queen(world, session.borrower) if session.borrower else world.hosts.get(leader(world) or "")
            )
            if host is None or host.process is None:
                continue
            store = store_of(host.process, session.borrower is None)
            if store is not None and (store.is_shared or (host in core and is_sound(world, host))):
                yield from (f"in {name}, {problem}" for problem in self._judge(world, store, name, session))

    def _judge(self, world: World, store: TaskStore, name: str, session: _Session) -> Iterator[str]:
        tasks = [task for task in store.search(Search(), _ALL) if task.terms.session == name]
        lenders = (PeerId(attempt.lender) for task in tasks for attempt in task.attempts)
        if any(host.byzantine for lender in lenders for host in world.instances(lender)):
            return
        records, key = SessionRecords(store), session_key(POOL.type, name, b"")
        final = tasks_in(records.read_state(key, records.read_head(key)) or b"{}")
        if sorted(final) != (done := sorted(task.id for task in tasks if task.state is TaskState.DONE)):
            yield f"the state lists the tasks {_short(final)}, but {_short(done)} have succeeded"
            return
        for task in tasks:
            before = final[: final.index(task.id)] if task.id in final else None
            for read in self._read.get(task.id, ()):
                if read != (final[: len(read)] if before is None else before):
                    yield f"task {task.id[:8]} read the state {_short(read)}, but it became {_short(final)}"
            earlier = [one for one in session.after.get(task.key, ()) if one in final]
            if before is not None and (overtaken := [one for one in earlier if one not in before]):
                yield f"task {task.id[:8]} ran before the earlier task {overtaken[0][:8]}"


def store_of(process: Running, is_shared: bool) -> TaskStore | None:
    """Return a node's own tasks, or the shared tasks if it is serving them."""
    if not is_shared:
        return process.node.services.find(TaskStore)
    node = member_node(process.host)
    borrower = None if node is None else node.services.find(FleetHost).borrower
    return None if borrower is None else borrower.store


def _short(ids: Sequence[str]) -> str:
    return f"[{', '.join(id_[:8] for id_ in ids)}]"
