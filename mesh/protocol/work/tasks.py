"""Tasks: what this node wants done by agents, and what came of it.

    submitted ──► QUEUED ──an agent is lent──► RUNNING ──TASK_RESULT──► DONE or FAILED
                    ▲                             │
                    └── the agent, or its node, is gone

A task is durable before it is acknowledged, and so is its result before the lender may forget it. Whoever waits for
the end is told nothing before, so that a short task is written once.

`Borrowing` finds the agents. A lender that is cut off is given up after a while, and another attempt starts
elsewhere; the first result that arrives counts, whichever attempt it is of. What must happen once is asked for by its
key: this node grants each key once for a task, whatever became of the attempt that had it.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

import msgspec
from msgspec import Struct

from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnCommand, Service
from mesh.protocol.effects import RecordKind, Reply
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.work.borrowing import Borrowing, Loan, Want, milli
from mesh.protocol.work.commands import (
    PRIORITIES,
    TaskList,
    TaskLogs,
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskWait,
)
from mesh.protocol.work.commands import TaskState as TaskState
from mesh.protocol.work.files import Files
from mesh.protocol.work.messages import (
    EffectAnswer,
    EffectRequest,
    TaskAck,
    TaskCancel,
    TaskOrder,
    TaskProgress,
    TaskResult,
)
from wire import cbor
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType

LOOK_AGAIN = seconds(2)  # while something waits
LOOK_FOR_OLD = seconds(3600)
SAVE_WITHIN = seconds(0.05)  # of a change that nobody was told of
# A task may be what ends its agents. It is given up when its attempts in a row without an answer add up to MAX_LOST.
MAX_LOST = 20
NODE_LOST = 1  # the node restarted, or was cut off: mostly for reasons of its own
AGENT_LOST = 4  # the agent ended while it worked
MAX_QUEUE = 10_000
KEEP_ENDED = 2_000  # tasks that have ended
KEEP_FILES_MS = 7 * 24 * 3600 * 1000  # that they made
YEAR_S = 366 * 24 * 3600


ENDED = (TaskState.DONE, TaskState.FAILED, TaskState.CANCELLED)


class Task(Struct, array_like=True, kw_only=True):
    """A task with all that must outlive its node; the body of a TASK record."""

    id: str
    number: Natural  # in the order of submission
    key: str
    type: str
    input: bytes
    submitted_ms: Natural
    priority: Natural = 1
    files: Bytes32 | None = None
    want_files: bool = False
    budget_milli: Natural | None = None
    lease: Bytes16 | None = None
    swarm: str | None = None
    retries: Natural = 0
    deadline_ms: Natural | None = None
    state: TaskState = TaskState.QUEUED
    attempt: Natural = 0
    run: str = ""  # the name of the last attempt; no other has it, even if this node forgot one in a crash
    lost: Natural = 0  # what the last attempts in a row add up to: see MAX_LOST
    lender: str = ""  # the peer that works on it, or did last
    at: str = ""  # the name of its swarm
    agent: str = ""
    on: Bytes16 | None = None  # the lease that it runs on
    value: bytes | None = None
    error: str = ""
    result_files: Bytes32 | None = None
    log: str = ""
    ended_ms: Natural = 0

    def left_ms(self, wall_ms: int) -> int:
        """Until its deadline: no longer than it was given, by whatever clock that was."""
        assert self.deadline_ms is not None, "it has a deadline"
        return self.deadline_ms - max(wall_ms, self.submitted_ms)

    @property
    def rank(self) -> tuple[int, int]:
        """Its place among those that wait."""
        return -self.priority, self.number

    @property
    def takes_any(self) -> bool:
        """Whether every agent of its type will do."""
        return self.lease is None and self.swarm is None and self.budget_milli is None

    @property
    def want(self) -> Want:
        """The agent that it needs; after an attempt that came to nothing, one of somebody else if there is one."""
        return Want(self.id, self.type, self.budget_milli, self.swarm, self.lease, self.lender)


class Effect(Struct, array_like=True, kw_only=True):
    """Something that a task may do once was granted; the body of an EFFECT record."""

    task_key: str
    key: str
    run: str
    number: Natural
    done: bool = False


@dataclass(slots=True)
class _Live:
    """What is known of a task in this process alone."""

    revision: int = 0
    permille: int = 0
    note: str = ""
    reason: str = ""  # why it waits
    again: str = ""  # what became of the attempt before
    waiters: dict[int, int | None] = field(default_factory=dict)  # request id: the revision that was seen


class Tasks(Service):
    """The tasks that this node submitted."""

    name = "tasks"

    def __init__(self, context: Context, direct: Direct, borrowing: Borrowing, files: Files) -> None:
        self._context = context
        self._direct = direct
        self._borrowing = borrowing
        self._files = files
        self._tasks: dict[str, Task] = {}
        self._by_key: dict[str, str] = {}
        self._live: dict[str, _Live] = {}
        self._queue: list[tuple[tuple[int, int], str]] = []
        self._effects: dict[tuple[str, str], Effect] = {}
        self._number = 0
        self._unsaved: dict[str, None] = {}  # tasks that are newer than on disk
        borrowing.user = self

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.TASK_PROGRESS: Heard(TaskProgress, self._on_progress),
                MessageType.TASK_RESULT: Heard(TaskResult, self._on_result),
                MessageType.EFFECT: Heard(EffectRequest, self._on_effect),
            }
        )

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            TaskSubmit: self._submit,
            TaskList: self._list,
            TaskShow: self._show,
            TaskWait: self._wait,
            TaskLogs: self._logs,
            TaskStop: self._cancel,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.TASK:
            task = cbor.decode_as(body, Task)
            self._tasks[task.id] = task
            last = self._tasks.get(self._by_key.get(task.key, ""))
            if last is None or last.number <= task.number:
                self._by_key[task.key] = task.id
            self._number = max(self._number, task.number)
        elif kind is RecordKind.EFFECT:
            effect = cbor.decode_as(body, Effect)
            self._effects[effect.task_key, effect.key] = effect
        return kind in (RecordKind.TASK, RecordKind.EFFECT)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for task in self._tasks.values():
            yield RecordKind.TASK, cbor.encode_struct(task)
        for effect in self._effects.values():
            yield RecordKind.EFFECT, cbor.encode_struct(effect)

    def begin(self, now: Instant, out: Outbox) -> None:
        """Tasks that ran go on where they are, if their lender says so; it is given the time of a lease for that."""
        for task in self._tasks.values():
            self._live[task.id] = _Live()
            if task.state is TaskState.QUEUED:
                insort(self._queue, (task.rank, task.id))
            elif task.state is TaskState.RUNNING and task.on is not None:
                self._borrowing.adopt(task.on, task.lender, task.type, task.run, now, out)
                if task.files is not None:
                    self._files.offer(task.files, PeerId(task.lender))
            if task.state not in ENDED and task.deadline_ms is not None:
                left_ms = task.left_ms(self._context.wall_ms(now))
                self._plan_deadline(task, max(now + 1, now + left_ms * 1000))
        self._drop_old_files(now, out)
        self._look_again(now)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """The queens may have decided how urgent a task is."""
        decided = self._context.chain.standing.priorities
        for _, id_ in list(self._queue) if decided else ():
            task, named = self._tasks[id_], decided.get(("task", id_))
            if named is not None and PRIORITIES.index(named) != task.priority:
                self._unqueue(task)
                task.priority = PRIORITIES.index(named)
                insort(self._queue, (task.rank, id_))
                self._save(task, out)

    def all(self) -> list[Task]:
        """Every task that is known, the oldest first."""
        return list(self._tasks.values())

    # agents for them

    def may_begin(self, now: Instant, out: Outbox) -> None:
        """Give agents to the tasks that wait, the most urgent first, as long as there may be some."""
        out_of: dict[str, str] = {}  # types of which nobody has a free agent, and why
        for _, id_ in list(self._queue):
            task = self._tasks[id_]
            if task.type in out_of and task.takes_any:
                self._waits(task, out_of[task.type], out)
                continue  # thousands may wait for the same
            if task.state is not TaskState.QUEUED or self._borrowing.asks_for(id_):
                continue
            want = task.want
            loan = self._borrowing.idle(want)
            if loan is not None:
                self._run(task, loan, now, out)
            elif not self._borrowing.ask(want, now, out):
                why = self._borrowing.why_waiting(want)
                self._waits(task, why, out)
                self._borrowing.wait(want, now, out)
                if task.takes_any:
                    out_of[task.type] = why
        self._look_again(now)

    def _waits(self, task: Task, why: str, out: Outbox) -> None:
        if self._live[task.id].reason != why:
            self._changed(task, out, reason=why)

    def _look_again(self, now: Instant) -> None:
        """Something may have been missed: look again in a while, as long as tasks wait."""

        def look(then: Instant, out: Outbox) -> None:
            self._borrowing.look_again()
            self.may_begin(then, out)

        if self._queue:
            self._context.timers.set("tasks", now + LOOK_AGAIN, look)

    def granted(self, loan: Loan, want: Want, now: Instant, out: Outbox) -> None:
        """Run what it was asked for, or the next task that fits; without one, give it back."""
        first = self._tasks.get(want.name)
        if first is not None and first.state is TaskState.QUEUED:
            self._run(first, loan, now, out)
            return
        for _, id_ in self._queue:
            task = self._tasks[id_]
            cheap = task.budget_milli is None or loan.lease.cost_milli <= task.budget_milli
            here = task.swarm in (None, self._context.name_of_peer(loan.lender))
            fits = task.type == loan.type and cheap and here and task.lease in (None, loan.lease.id)
            if fits and (task.lender != loan.lender or not self._borrowing.has_others(task.want)):
                self._run(task, loan, now, out)
                return
        if loan.held is None:
            self._borrowing.release(loan, now, out)

    def declined(self, want: Want, now: Instant, out: Outbox) -> None:
        task = self._tasks.get(want.name)
        if task is not None and task.state is TaskState.QUEUED:
            self.may_begin(now, out)

    def lost(self, loan: Loan, why: str, now: Instant, out: Outbox) -> None:
        task = self._of_run(loan.run)
        if task is not None and task.on == loan.lease.id and task.state is TaskState.RUNNING:
            self._again(task, f"{task.agent} of {task.at}: {why}", NODE_LOST, now, out)

    def moved(self, loan: Loan, now: Instant, out: Outbox) -> None:
        task = self._of_run(loan.run)
        if task is not None and task.on == loan.lease.id:
            task.lender, task.at = loan.lender, self._context.name_of_peer(loan.lender)
            self._save_soon(task, now)
            self._changed(task, out)

    # a task on its way

    def _run(self, task: Task, loan: Loan, now: Instant, out: Outbox) -> None:
        """Send the task to its agent, and write down where it is."""
        self._unqueue(task)
        task.state, task.attempt, task.on = TaskState.RUNNING, task.attempt + 1, loan.lease.id
        task.run = f"{task.id}.{task.attempt}-{self._context.rng.bytes(4).hex()}"
        task.lender, task.at, task.agent = loan.lender, self._context.name_of_peer(loan.lender), loan.lease.agent
        loan.run = task.run
        self._save_soon(task, now)
        self._changed(task, out, permille=0, note="", reason="")
        if task.files is not None:
            self._files.offer(task.files, loan.lender)
        left_s = YEAR_S
        if task.deadline_ms is not None:
            left_s = max(1, -(-task.left_ms(self._context.wall_ms(now)) // 1000))  # it is ended here first
        order = TaskOrder(
            lease=loan.lease.id,
            run=task.run,
            task=task.id,
            key=task.key,
            input=task.input,
            duration_s=left_s,
            files=task.files,
            want_files=task.want_files,
        )
        self._direct.send(loan.lender, MessageType.TASK, order, now, out)

    def _on_progress(self, peer: PeerId, progress: TaskProgress, now: Instant, out: Outbox) -> None:
        task = self._of_run(progress.run)
        if task is not None and task.state is TaskState.RUNNING and task.run == progress.run:
            self._changed(task, out, permille=progress.permille, note=progress.note)

    def _of_run(self, run: str) -> Task | None:
        return self._tasks.get(run.partition(".")[0])

    def _on_result(self, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        """The first answer counts, whichever attempt gave it; that an attempt was lost counts for the last one."""
        task = self._of_run(result.run)
        if task is None or task.state in ENDED or not task.attempt:
            self._acknowledge(peer, result, now, out)
        elif result.lost:
            self._acknowledge(peer, result, now, out)
            if task.state is TaskState.RUNNING and task.run == result.run:
                self._lost_run(task, result, now, out)
        elif result.files is None:
            self._take_result(task, peer, result, now, out)
        else:
            self._fetch_result(task, peer, result, result.files, now, out)

    def _acknowledge(self, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._direct.send(peer, MessageType.TASK_ACK, TaskAck(run=result.run), now, out)

    def _fetch_result(
        self, task: Task, peer: PeerId, result: TaskResult, root: bytes, now: Instant, out: Outbox
    ) -> None:
        def arrived(error: str, then: Instant, outbox: Outbox) -> None:
            if task.state in ENDED:
                self._acknowledge(peer, result, then, outbox)
            elif not error:
                self._take_result(task, peer, result, then, outbox)
            else:  # the lender sends its result again, with the next link or renewal
                self._changed(task, outbox, note=f"it is done, but its files did not come: {error}")

        self._files.fetch(root, peer, arrived, now, out)

    def _take_result(self, task: Task, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        loan, last = self._borrowing.loan(task.on), task.run == result.run
        if loan is not None and not last:  # an earlier attempt was quicker than this one
            self._direct.send(loan.lender, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
        task.log = result.log
        if result.error and task.retries > 0:
            task.retries, task.lost = task.retries - 1, 0
            self._queue_again(task, result.error, out)
        else:
            task.value, task.result_files = result.value, result.files
            self._end(task, TaskState.FAILED if result.error else TaskState.DONE, result.error, now, out)
        self._acknowledge(peer, result, now, out)
        self._free(loan, result.others_wait or not last, now, out)

    def _free(self, loan: Loan | None, others_wait: bool, now: Instant, out: Outbox) -> None:
        """The agent has done its task: it gets the next one, unless somebody else waits for it."""
        if loan is not None:
            if self._borrowing.done(loan, others_wait, now):
                self.granted(loan, Want("", loan.type), now, out)
            else:
                self._borrowing.release(loan, now, out, others_wait)
        self.may_begin(now, out)

    def _lost_run(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        loan, where = self._borrowing.loan(task.on), f"{task.agent} of {task.at}"
        task.log = result.log or task.log
        if loan is not None:
            loan.run = ""
            if loan.held is None:
                self._borrowing.release(loan, now, out)
        self._again(task, f"{where}: {result.error}", AGENT_LOST, now, out)

    def _again(self, task: Task, why: str, loss: int, now: Instant, out: Outbox) -> None:
        """Another attempt, unless too many in a row were lost."""
        task.lost += loss
        if task.lost >= MAX_LOST:
            error = f"several attempts in a row ended without an answer, the last one: {why}"
            self._end(task, TaskState.FAILED, error, now, out)
        elif task.lease is not None and self._borrowing.loan(task.lease) is None:
            self._end(task, TaskState.FAILED, f"the lease that it was for has ended: {why}", now, out)
        else:
            self._queue_again(task, why, out)
            self.may_begin(now, out)

    def _queue_again(self, task: Task, why: str, out: Outbox) -> None:
        self._unqueue(task)  # a late error of an earlier attempt finds it there
        if task.files is not None:
            self._files.withdraw(task.files, PeerId(task.lender))
        task.state, task.on = TaskState.QUEUED, None
        insort(self._queue, (task.rank, task.id))
        self._save(task, out)
        self._changed(task, out, permille=0, note="", again=f"again, since {why}")

    def _end(self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox) -> None:
        """Write down what came of it, then say so."""
        self._unqueue(task)
        if task.files is not None and task.state is TaskState.RUNNING:
            self._files.withdraw(task.files, PeerId(task.lender))
        had_files = task.files is not None or task.result_files is not None
        task.state, task.error, task.ended_ms, task.files = state, error, self._context.wall_ms(now), None
        self._context.timers.cancel(("deadline", task.id))
        self._context.counters[f"tasks_{state.lower()}"] += 1
        self._save(task, out)
        self._changed(task, out, reason="", again="")
        if self._forget_old() or had_files:
            self._keep_files()

    def _unqueue(self, task: Task) -> None:
        if task.state is TaskState.QUEUED:
            del self._queue[bisect_left(self._queue, (task.rank, task.id))]

    def _save(self, task: Task, out: Outbox) -> None:
        if self._unsaved.pop(task.id, 0) is None:
            self._context.timers.cancel(("save", task.id))
        out.persist(RecordKind.TASK, cbor.encode_struct(task))

    def _save_soon(self, task: Task, now: Instant) -> None:
        """Write it down together with what follows; at once when somebody is told of it."""
        if task.id not in self._unsaved:
            self._unsaved[task.id] = None
            at = now + SAVE_WITHIN
            self._context.timers.set(("save", task.id), at, lambda then, out: self._save(task, out))

    def _changed(self, task: Task, out: Outbox, **news: int | str) -> None:
        """Tell whoever waits for it."""
        live = self._live[task.id]
        live.revision += 1
        for name, value in news.items():
            setattr(live, name, value)
        for request_id, seen in list(live.waiters.items()):
            if task.state in ENDED or seen is not None:
                self._answer(task, request_id, out)

    def _answer(self, task: Task, request_id: int, out: Outbox) -> None:
        if task.id in self._unsaved:
            self._save(task, out)
        self._live[task.id].waiters.pop(request_id, None)
        self._context.timers.cancel(("waiter", request_id))
        out.add(Reply(request_id=request_id, outcome=Success(result=self._row(task))))

    def _forget_old(self) -> bool:
        """The oldest tasks that have ended make room, with the effects that they were granted; whether any did."""
        if len(self._tasks) - len(self._queue) <= KEEP_ENDED:
            return False
        ended = [task for task in self._tasks.values() if task.state in ENDED]
        old = ended[: max(0, len(ended) - KEEP_ENDED)]
        for task in old:
            del self._tasks[task.id], self._live[task.id]
            if self._by_key[task.key] == task.id:  # else it was submitted again
                del self._by_key[task.key]
                self._effects = {key: effect for key, effect in self._effects.items() if key[0] != task.key}
        return bool(old)

    def _drop_old_files(self, now: Instant, out: Outbox) -> None:
        """Results stay, but files may be large, and nobody may ever fetch them."""
        oldest = self._context.wall_ms(now) - KEEP_FILES_MS
        for task in self._tasks.values():
            if task.result_files is not None and task.ended_ms < oldest:
                task.result_files = None
                self._save(task, out)
        self._keep_files()
        self._context.timers.set("old files", now + LOOK_FOR_OLD, self._drop_old_files)

    def _keep_files(self) -> None:
        roots = {root for task in self._tasks.values() for root in (task.files, task.result_files)}
        self._files.keep(self.name, sorted(root for root in roots if root is not None))

    # what must happen once

    def _on_effect(self, peer: PeerId, question: EffectRequest, now: Instant, out: Outbox) -> None:
        task = self._of_run(question.run)
        if task is None:
            return  # it was forgotten: nobody may do anything for it
        known = self._effects.get((task.key, question.key))
        if question.done:
            if known is not None and not known.done:
                known.done = True
                out.persist(RecordKind.EFFECT, cbor.encode_struct(known))
            return
        granted = task.state not in ENDED and known is None
        if task.id in self._unsaved:
            self._save(task, out)
        if granted:
            task.lost = 0  # it gets on: whatever ends its attempts, it is not to blame
            known = Effect(task_key=task.key, key=question.key, run=question.run, number=question.number)
            self._effects[task.key, question.key] = known
            out.persist(RecordKind.EFFECT, cbor.encode_struct(known))
        elif known is not None and (known.run, known.number) == (question.run, question.number):
            granted = True  # the answer was lost, and the question is repeated
        before = "" if granted or known is None else "done" if known.done else "unknown"
        answer = EffectAnswer(
            run=question.run, key=question.key, number=question.number, granted=granted, before=before
        )
        self._direct.send(peer, MessageType.EFFECT_ANSWER, answer, now, out)

    # commands

    def _submit(self, request_id: int, operation: TaskSubmit, now: Instant, out: Outbox) -> None:
        known = self._tasks.get(self._by_key.get(operation.key or "", ""))
        if known is not None and known.state not in (TaskState.FAILED, TaskState.CANCELLED):
            self._answer_when_ended(known, request_id, operation.wait_s, None, now, out)
            return
        if (refusal := self._refusal(operation, now)) is not None:
            out.add(Reply(request_id=request_id, outcome=refusal))
            return
        self._number += 1
        id_ = self._context.rng.bytes(16).hex()
        wall_ms = self._context.wall_ms(now)
        held = None if operation.lease is None else self._borrowing.find_held(operation.lease)
        task = Task(
            id=id_,
            number=self._number,
            key=operation.key or id_,
            type=operation.type or "",
            input=operation.input,
            submitted_ms=wall_ms,
            priority=PRIORITIES.index(operation.priority),
            files=None if operation.files is None else bytes.fromhex(operation.files),
            want_files=operation.want_files,
            budget_milli=milli(operation.budget),
            lease=None if held is None else held.lease.id,
            swarm=operation.swarm,
            retries=operation.retries,
            deadline_ms=None if operation.deadline_s is None else wall_ms + operation.deadline_s * 1000,
        )
        self._tasks[id_], self._by_key[task.key], self._live[id_] = task, id_, _Live()
        insort(self._queue, (task.rank, id_))
        self._save_soon(task, now)
        if task.files is not None:
            self._keep_files()
        self._context.counters["tasks_submitted"] += 1
        if operation.deadline_s is not None:
            self._plan_deadline(task, now + operation.deadline_s * SECOND)
        self.may_begin(now, out)  # the question for an agent leaves while the task is written
        self._answer_when_ended(task, request_id, operation.wait_s, None, now, out)

    def _refusal(self, operation: TaskSubmit, now: Instant) -> Failure | None:
        """Why such a task can never run, as far as anybody can tell."""
        if len(self._queue) >= MAX_QUEUE:
            message = f"the task was not taken: {MAX_QUEUE} wait already"
            return Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=5.0)
        if operation.lease is not None and self._borrowing.find_held(operation.lease) is None:
            message = f"no lease {operation.lease} is held here: see `zenmesh leases`"
            return Failure(kind=FailureKind.USAGE, message=message)
        return self._borrowing.refusal(operation.type or "", operation.swarm, now)

    def _plan_deadline(self, task: Task, at: Instant) -> None:
        def passed(now: Instant, out: Outbox) -> None:
            waited = self._live[task.id].reason if task.state is TaskState.QUEUED else ""
            why = f"its deadline has passed: {waited}" if waited else "its deadline has passed"
            self._stop(task, TaskState.FAILED, why, now, out)

        self._context.timers.set(("deadline", task.id), at, passed)

    def _stop(self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox) -> None:
        """End a task here, and tell whoever works on it."""
        if task.state in ENDED:
            return
        loan = self._borrowing.loan(task.on)
        self._end(task, state, error, now, out)
        if loan is not None:
            self._direct.send(loan.lender, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
            self._free(loan, True, now, out)

    def _answer_when_ended(
        self, task: Task, request_id: int, wait_s: int, seen: int | None, now: Instant, out: Outbox
    ) -> None:
        live = self._live[task.id]
        if task.state in ENDED or wait_s == 0 or (seen is not None and seen != live.revision):
            self._answer(task, request_id, out)
            return
        live.waiters[request_id] = seen
        at = now + wait_s * SECOND
        self._context.timers.set(("waiter", request_id), at, lambda then, late: self._answer(task, request_id, late))

    def _list(self, request_id: int, operation: TaskList, now: Instant, out: Outbox) -> None:
        rows = [self._row(task) for task in self._tasks.values()]
        out.add(Reply(request_id=request_id, outcome=Success(result={"tasks": rows})))

    def _show(self, request_id: int, operation: TaskShow, now: Instant, out: Outbox) -> None:
        self._on_found(request_id, operation.task, out, lambda task: self._answer(task, request_id, out))

    def _wait(self, request_id: int, operation: TaskWait, now: Instant, out: Outbox) -> None:
        def wait(task: Task) -> None:
            self._answer_when_ended(task, request_id, operation.wait_s, operation.seen, now, out)

        self._on_found(request_id, operation.task, out, wait)

    def _logs(self, request_id: int, operation: TaskLogs, now: Instant, out: Outbox) -> None:
        def tell(task: Task) -> None:
            out.add(Reply(request_id=request_id, outcome=Success(result={"id": task.id, "log": task.log})))

        self._on_found(request_id, operation.task, out, tell)

    def _cancel(self, request_id: int, operation: TaskStop, now: Instant, out: Outbox) -> None:
        def cancel(task: Task) -> None:
            if task.state in ENDED:
                message = f"task {task.id[:8]} has ended already: {task.state}"
                out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.REJECTED, message=message)))
            else:
                self._stop(task, TaskState.CANCELLED, "", now, out)
                self._answer(task, request_id, out)

        self._on_found(request_id, operation.task, out, cancel)

    def _on_found(self, request_id: int, beginning: str, out: Outbox, act: Callable[[Task], None]) -> None:
        """Do it with the task whose id begins so, or say that there is none."""
        found = [task for id_, task in self._tasks.items() if id_.startswith(beginning)]
        if len(found) == 1:
            act(found[0])
            return
        message = f"no task {beginning} was submitted here: see `zenmesh task list`"
        if found:
            message = f"{len(found)} tasks begin with {beginning}: give more of the id"
        out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.USAGE, message=message)))

    def _row(self, task: Task) -> dict[str, object]:
        """A task for people and programs."""
        live = self._live[task.id]
        return {
            "id": task.id,
            "type": task.type,
            "state": task.state.value,
            "swarm": task.at or None,
            "agent": task.agent or None,
            "progress": 1.0 if task.state is TaskState.DONE else live.permille / 1000,
            "note": live.note,
            "result": None if task.value is None else msgspec.Raw(task.value),
            "want_files": task.want_files,
            "files": None if task.result_files is None else task.result_files.hex(),
            "error": task.error or None,
            "reason": "; ".join(filter(None, (live.reason, live.again))) or None,
            "priority": PRIORITIES[task.priority],
            "key": task.key,
            "attempt": task.attempt,
            "submitted_ms": task.submitted_ms,
            "ended_ms": task.ended_ms or None,
            "revision": live.revision,
        }
