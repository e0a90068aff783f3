"""Shared tasks behave as if one reliable node ran them: a key has one task and one result, and nothing is lost.

`OneTaskPerKey` and `GrantedOnce` read only what customers and agents are told. `LogKept` reads the replicas.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from chaos.checkers.base import Checker, PerProcess
from chaos.checkers.workers.effects import ChargedOnce
from chaos.checkers.workers.expiry import NothingExpiresEarly
from chaos.checkers.workers.sessions import SessionsOrdered
from chaos.checkers.workers.steps import StepsKept
from chaos.faults.archive_damage import is_harmed
from chaos.simulator.customers import row_in
from chaos.simulator.fleet_world import FleetWorld, member_node
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.commands.task_commands import TaskShow, TaskSubmit
from lending.protocol.effects.agent_io import AnswerEffect, RunTask
from mesh.protocol.commands import Failure, Operation
from mesh.protocol.effects import Effect, Instruct, Reply, Send
from mesh.protocol.parsing import Shared
from mesh.protocol.shared_log.messages import LogEntry
from mesh.protocol.shared_log.service import SharedLog
from wire.frame import code_of
from wire.types import MessageType
from zenmesh.codes import Code, code_in

_OUTCOME = ("state", "result", "ended_ms", "swarm")


class OneTaskPerKey(Checker):
    """Checks that every reply about a key shows the same task and, once it has ended, the same outcome."""

    name = "one-task-per-key"
    judges = (Reply,)

    def __init__(self) -> None:
        self._tasks: dict[str, str] = {}  # by key
        self._keys: dict[str, str] = {}  # by task
        self._outcomes: dict[str, tuple[object, ...]] = {}  # by key
        self._asked: dict[int, tuple[str, bool]] = {}  # by request: the key, and whether it had been seen to end

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        match operation:
            case Shared(operation=TaskSubmit(key=str(key))):
                self._asked[request] = key, key in self._outcomes
            case Shared(operation=TaskShow(task=task)) if task in self._keys:
                self._asked[request] = self._keys[task], self._keys[task] in self._outcomes

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if not isinstance(effect, Reply) or effect.request_id not in self._asked:
            return
        key, had_ended = self._asked.pop(effect.request_id)
        if not isinstance(effect.outcome, Failure):
            yield from self._judge(key, had_ended, row_in(effect.outcome))
        elif code_in(effect.outcome.message) == Code.UNKNOWN_TASK:
            yield f"the task of {key} was acknowledged, but is now unknown"

    def _judge(self, key: str, had_ended: bool, row: Mapping[str, Any]) -> Iterator[str]:
        self._keys[row["id"]] = key
        if (first := self._tasks.setdefault(key, row["id"])) != row["id"]:
            yield f"{key} has two tasks: {first[:8]} and {row['id'][:8]}"
        outcome = tuple(row[field] for field in _OUTCOME)
        if row["ended_ms"] and self._outcomes.setdefault(key, outcome) != outcome:
            yield f"{key} has two results: {self._outcomes[key]} and {outcome}"
        if had_ended and not row["ended_ms"]:
            yield f"{key} had ended, but a later request found it {row['state']}"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        assert isinstance(world, FleetWorld), "this checker requires a fleet"
        for ticket in world.customers.audit() if world.customers else ():
            yield f"{ticket.key} did not finish" if ticket.task else f"{ticket.key} was never accepted"


class GrantedOnce(Checker):
    """Checks that only one run of a ticket is told that it is the first to perform an action."""

    name = "granted-once"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._inputs: dict[str, bytes] = {}  # by run; each ticket has its own input
        self._grants: dict[tuple[bytes, str], tuple[str, str]] = {}  # by input and action: the host and run

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask(run=run, input=given)):
                self._inputs[run] = given
            case Instruct(order=AnswerEffect(run=run, key=action, granted=True)):
                holder = process.host.name, run
                if (first := self._grants.setdefault((self._inputs[run], action), holder)) != holder:
                    yield f"{action!r} was granted twice: to run {first[1][:36]} on {first[0]}, and to {run[:36]}"


class LogKept(Checker):
    """Checks that all replicas commit the same entries, and that each new leader has all that were committed."""

    name = "log-kept"
    judges = (Send, Reply)
    words = frozenset((MessageType.LOG_APPEND, MessageType.LOG_ACK))

    def __init__(self) -> None:
        self._entries: dict[int, LogEntry] = {}  # an entry that is trimmed very quickly may be missing
        self._commit = 0
        self._term = 0  # of the entry at `_commit`
        self._checked: PerProcess[list[int]] = PerProcess(lambda: [0])

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if (node := member_node(process.host)) is None:
            return
        storage, checked = node.services.find(SharedLog).storage, self._checked.of(process)
        for index in range(max(checked[0], storage.base) + 1, storage.commit + 1):
            if self._entries.setdefault(index, storage.entry(index)) != storage.entry(index):
                yield f"two different entries were committed at index {index}"
        checked[0] = storage.commit
        if storage.commit > self._commit:
            self._commit, self._term = storage.commit, storage.term_at(storage.commit)
        leads = isinstance(effect, Send) and code_of(effect.message) == MessageType.LOG_APPEND
        if not leads or storage.header.promised <= self._term or storage.base >= self._commit:
            return
        if storage.last < self._commit or storage.term_at(self._commit) != self._term:
            yield f"the leader of term {storage.header.promised} lacks the committed entry {self._commit}"


def unrepaired(world: World) -> Iterator[str]:
    """Yield the names of the hosts whose archive was damaged, and has not been repaired yet."""
    for host in world.hosts.values():
        if host.intact_archive is not None and (host.shared_archive.damage or is_harmed(host)):
            yield host.name


class ArchivesRepaired(Checker):
    """Checks that a damaged archive is repaired, and then has all that it had before and that the others have."""

    name = "archives-repaired"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        if names := list(unrepaired(world)):
            yield f"the archive of {names[0]} was not repaired"
            return
        for host in world.hosts.values():
            if host.intact_archive is None:
                continue
            own = host.shared_archive
            others = (one.shared_archive for one in world.hosts.values() if one.shared_archive.entry() <= own.entry())
            if (
                missing := host.intact_archive.identities().union(*(one.identities() for one in others))
                - own.identities()
            ):
                yield f"the repaired archive of {host.name} lacks {len(missing)} tasks, steps or once-only records"


SHARED_CHECKERS: tuple[type[Checker], ...] = (
    OneTaskPerKey,
    GrantedOnce,
    LogKept,
    ChargedOnce,
    StepsKept,
    SessionsOrdered,
    NothingExpiresEarly,
    ArchivesRepaired,
)
