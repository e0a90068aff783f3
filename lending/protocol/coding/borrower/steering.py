"""Sends the user's steering messages and answers to a coding agent: `task/say`, `task/answer` and TASK_STEER.

    task/say ──► a `Remark` in the task, on disk ──TASK, TASK_STEER──► the agent ──TASK_RESULT──► delivered
                        └──► or the next turn

Steering messages are stored in the task. All of them are sent with every attempt, and to the new lender after a
migration. The agent records the message IDs in its history, so the model sees each message once, regardless of the
checkpoint that the agent starts from. The final result lists the delivered messages. Undelivered messages start the
next turn if the task succeeds, and are dropped otherwise.

An answer is a steering message that has the same ID as the question. The answer quotes the question, in case the
agent is no longer waiting.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import BY_OWNER, Submission
from lending.protocol.borrower.notices import Attached, RunMoved
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import requirements_of
from lending.protocol.coding.borrower.consents import Consents
from lending.protocol.commands.task_commands import TaskAnswer, TaskSay, TaskState
from lending.protocol.common.task_events import Plan, Question
from lending.protocol.effects.agent_io import Reply
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.task_messages import (
    MAX_ATTACHED,
    MAX_REMARKS,
    MAX_REMARKS_BYTES,
    MAX_VALUE,
    TEXT_ONLY,
    Remark,
    TaskSteer,
)
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId, sha256
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code

AGAIN = seconds(5)  # the resend interval for undelivered steering messages
REFRESH = seconds(5)  # the minimum interval between reports to a lender that a client is attached
RECENT_TURNS = 20  # the turns in which a repeated `task/say` is recognised
APPROVED = "The plan is approved. Carry it out."
REJECTED = "The plan is not approved. Do not change anything yet."


class Steering(TaskService):
    """Delivers steering messages to the running agent. If the task has ended, the messages start a new turn."""

    def __init__(
        self,
        borrower: BorrowerState,
        files: Files,
        submission: Submission,
        consents: Consents,
        answer_durable: Callable[[Task, TaskAnswer, Instant, Outbox], bool],
    ) -> None:
        super().__init__(borrower)
        self._files = files
        self._submission = submission
        self._consents = consents
        self._tasks.on_end = self._carry_over
        # Returns True if it has handled the answer, because the question came from `task.ask`.
        self._answer_durable = answer_durable

    def commands(self) -> Mapping[type, OnCommand]:
        return {TaskSay: refusable(self._say), TaskAnswer: refusable(self._answer)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Attached: self._on_attached, RunMoved: lambda notice, now, out: self._tell(notice.task, now, out)}

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, recreate any follow-up turns that were lost in a crash.

        An ended task records the ID of the turn that was created for its undelivered steering messages. If that turn
        is missing, it is submitted again.
        """
        for task in self._store.unarchived():
            if task.next_turn and not task.copied:
                self._carry_over(task, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        for task in self._store.all_active():
            if task.lender == link.peer:
                self._tell(task, now, out)

    def send_back(self, task: Task, comment: str, now: Instant, out: Outbox) -> Task:
        """Deliver a project owner's review comment to the agent, and return the turn that receives it.

        Repeating the call does not deliver the comment twice. Raises Refused.
        """
        turns = self._turns(task.id)
        remark = Remark(BY_OWNER + self._id(task, task.id), comment)
        return self._known(turns, remark.id) or self._take(turns[0], remark, turns[0].plan, now, out)

    # user commands

    def _say(self, request_id: int, operation: TaskSay, now: Instant, out: Outbox) -> None:
        if not operation.text.strip():
            raise Refused(FailureKind.USAGE, "the message must not be empty")
        turns = self._turns(operation.task)
        id_ = self._id(turns[0], operation.key)
        remark = Remark(id_, operation.text, tuple(map(bytes.fromhex, operation.attachments)))
        task = self._known(turns, id_) or self._take(turns[0], remark, turns[0].plan, now, out)
        self._answers.reply(request_id, self._answers.row(task, now, results=False), now, out)

    def _known(self, turns: list[Task], id_: str) -> Task | None:
        """Return the turn that already contains the steering message with this ID, if any."""
        known = self._store.with_key(id_) or next((task for task in turns if task.turn.remark(id_)), None)
        if known is not None and known.next_turn and known.turn.remark(id_) and id_ not in known.heard:
            return self._store.get(known.next_turn) or known
        return known

    def _answer(self, request_id: int, operation: TaskAnswer, now: Instant, out: Outbox) -> None:
        if self._answer_durable(task := self._answers.find(operation.task), operation, now, out):
            self._answers.reply(request_id, self._answers.row(task, now, results=False), now, out)
            return
        if operation.value:
            raise Refused(FailureKind.REJECTED, f"task {task.id[:8]} has no open question that accepts a value")
        turns = self._turns(operation.task)
        task, question = turns[0], self._store.question(turns[0])
        given = next(((task, one) for task in turns if (one := task.turn.remark(operation.id or ""))), None)
        if self._consents.is_answered_by(task, operation):
            self._consents.answer(task, operation, now, out)
        elif given is not None:
            task, remark = given
            if remark.reply != _reply(remark.id, operation):
                raise Refused(FailureKind.REJECTED, "this question has already been answered differently")
        elif question is not None and operation.id in (None, question.id):
            reply = _reply(question.id, operation)
            text = _judgement(question, reply) if isinstance(question, Plan) else _answer_text(question, reply)
            self._take(task, Remark(question.id, text, reply=reply), task.plan and not reply.approve, now, out)
        else:
            task = self._judge_later(task, operation, now, out)
        self._answers.reply(request_id, self._answers.row(task, now, results=False), now, out)

    def _judge_later(self, last: Task, operation: TaskAnswer, now: Instant, out: Outbox) -> Task:
        """Start a new turn that tells the agent whether the user approved the plan from its last turn."""
        id_, short = self._id(last, operation.key), last.id[:8]
        words = "\n\n".join(filter(None, (APPROVED if operation.approve else REJECTED, operation.text)))
        if (known := self._store.with_key(id_)) is not None:
            return known
        if last.state is not TaskState.DONE or not last.plan or (operation.approve is None and not operation.text):
            what = (
                "has no open question or plan" if operation.id is None else "no longer has that question or plan open"
            )
            message = (
                f"task {short} {what}: use `zenmesh task wait {short}` to wait for a question or its result,"
                f" or `zenmesh task say {short} TEXT` to send a message to a coding agent"
            )
            raise Refused(FailureKind.REJECTED, message)
        return self._take(last, Remark(id_, words), not operation.approve, now, out)

    def _id(self, turn: Task, key: str | None) -> str:
        """Return the ID for a new steering message.

        If the message starts a new turn, the ID also serves as the idempotency key of that turn's task.
        """
        unique = f"{turn.conversation or turn.id}/{key}".encode() if key else self._context.rng.bytes(16)
        return sha256(unique)[:16].hex()

    def _turns(self, name: str) -> list[Task]:
        """Return the latest turns of a task's conversation, newest first."""
        task = self._answers.find(name)
        if task.batch:
            raise Refused(FailureKind.REJECTED, f"task {task.id[:8]} is part of a batch, so it has no conversation")
        return self._store.search(Search(conversation=task.conversation or task.id), RECENT_TURNS) or [task]

    def _take(self, turn: Task, remark: Remark, plan: bool, now: Instant, out: Outbox) -> Task:
        """Add a steering message to the last turn, or use the message to start a new turn. Raises Refused."""
        if turn.ended:
            turn = self._submission.next_turn(turn, [remark], plan, now, out)
            self._tasks.may_begin(now, out)
            return turn
        self._check(turn, remark)
        turn.remarks, turn.plan = (*turn.remarks, remark), plan
        if turn.state is TaskState.RUNNING:
            for root in remark.attachments:
                self._files.offer(root, PeerId(turn.lender))
        self._store.save(turn, now)
        self._store.commit(now, out)
        self._tell(turn, now, out)
        self._tasks.changed(turn, now, out)
        return turn

    def _check(self, task: Task, remark: Remark) -> None:
        """Raise Refused if the steering message exceeds a limit, or if the task's agent cannot receive it."""
        short, size = task.id[:8], sum(len(cbor.encode_struct(one)) for one in (*task.remarks, remark))
        room = MAX_VALUE - len(task.input + task.news) - (len(cbor.encode_struct(task.chat)) if task.chat else 0)
        later = f"wait for the task to finish, then use `zenmesh task submit --continue {short}`"
        if blocked := self._why_blocked(task):
            cancel = f"run `zenmesh task cancel {short}` to cancel the task"
            raise Refused(
                FailureKind.REJECTED, f"{blocked}, so no more messages can be sent to task {short}: {cancel}"
            )
        if task.works_on and remark.attachments:
            raise Refused(FailureKind.REJECTED, f"the agent of task {short} {TEXT_ONLY}")
        if len(task.remarks) >= MAX_REMARKS or size > min(MAX_REMARKS_BYTES, room):
            limit = f"{MAX_REMARKS} messages and answers, or {MAX_REMARKS_BYTES // 1024} KiB in total"
            raise Refused(FailureKind.REJECTED, f"task {short} is limited to {limit}: {later}")
        if len(task.order(0).attachments) + len(remark.attachments) > MAX_ATTACHED:
            raise Refused(FailureKind.REJECTED, f"task {short} is limited to {MAX_ATTACHED} attachments: {later}")
        lenders = dict(self._offers.matching(requirements_of(task)))
        if task.state is TaskState.RUNNING:
            lenders = {peer: offer for peer, offer in lenders.items() if peer == task.lender}
        listens = any(offer.coding_agent for offer in lenders.values())
        if lenders and not listens and (task.files or remark.attachments):
            raise Refused(
                FailureKind.REJECTED,
                f"the agent of task {short} does not accept messages while it is running: {later}",
            )

    def _why_blocked(self, task: Task) -> str:
        if task.state is not TaskState.RUNNING:
            return ""
        return self._offers.why_blocked(task, self._context.swarm_of(PeerId(task.lender)))

    # to the lender

    def _on_attached(self, notice: Attached, now: Instant, out: Outbox) -> None:
        task = notice.task
        self._tasks.attendance.extend(task, notice.wait_s, now)
        if now + self._tasks.attendance.left_s(task, now) * SECOND > self._store.live(task).attached_until + REFRESH:
            self._tell(task, now, out)

    def _tell(self, task: Task, now: Instant, out: Outbox) -> None:
        """Send all of the task's steering messages to the lender, and resend them until the agent has received them.

        Resending is necessary because the messages may reach the lender before the run has started, or before their
        attachments have arrived.
        """
        attached_s = self._tasks.attendance.left_s(task, now)
        if task.state is not TaskState.RUNNING or not (task.remarks or attached_s) or self._why_blocked(task):
            return
        live, steer = self._store.live(task), TaskSteer(task.run, task.remarks, attached_s)
        if not self._direct.send(PeerId(task.lender), MessageType.TASK_STEER, steer, now, out):
            return
        live.attached_until = now + attached_s * SECOND
        if any(remark.id not in live.heard for remark in task.remarks):
            self._context.timers.set(("steer", task.id), now + AGAIN, partial(self._tell, task))

    # to the next turn

    def _carry_over(self, task: Task, now: Instant, out: Outbox) -> None:
        """Start a new turn with the steering messages that an ended task did not deliver to its agent.

        This is called before clients are told that the task has ended. If the task did not succeed, the messages are
        dropped with a warning.
        """
        self._context.timers.cancel(("steer", task.id))
        late = [remark for remark in task.remarks if remark.id not in task.heard]
        why = "" if task.state is TaskState.DONE else "the task ended first"
        try:
            if late and not why:
                # The lender chose this answer's ID, so it must not be used as a task key.
                if late[0].reply is not None:
                    late[0] = replace(late[0], id=self._id(task, late[0].id))
                known = self._store.with_key(late[0].id)
                turn = known or self._submission.next_turn(task, late, task.plan, now, out, is_accepted=True)
                task.next_turn = turn.id
        except (Refused, StoreError) as error:
            why = str(error)
        if late and why:
            lost = f"your words {late[0].text[:60]!r}{f' and {len(late) - 1} more' * (len(late) > 1)}"
            code = Code.PROMPTS_LOST if task.state is TaskState.DONE else Code.WORDS_LOST
            task.warn(code, f"{lost} did not reach the agent: {why}")


def _reply(id_: str, operation: TaskAnswer) -> Reply:
    given = sorted((operation.answers or {}).items())
    answers = tuple((name, (value,) if isinstance(value, str) else value) for name, value in given)
    return Reply(id_, answers, operation.text or "", operation.approve)


def _judgement(plan: Plan, reply: Reply) -> str:
    if reply.answers or (reply.approve is None and not reply.text.strip()):
        raise Refused(
            FailureKind.USAGE, "a plan is awaiting approval: approve it, reject it, or describe what to change"
        )
    verdict = APPROVED if reply.approve else REJECTED
    return "\n\n".join(filter(None, (f"You proposed this plan:\n\n{plan.text}", verdict, reply.text)))


def _answer_text(question: Question, reply: Reply) -> str:
    fields, answers = {field.name: field for field in question.fields}, dict(reply.answers)
    if reply.approve is not None:
        raise Refused(FailureKind.USAGE, "the agent is waiting for an answer, not for plan approval: reply with text")
    if unknown := sorted(answers.keys() - fields.keys()):
        there = ", ".join(fields) or "none"
        raise Refused(FailureKind.USAGE, f"the question has no field {unknown[0]!r}; available fields: {there}")
    if several := [name for name, values in answers.items() if len(values) > 1 and not fields[name].multiple]:
        raise Refused(FailureKind.USAGE, f"the field {several[0]!r} accepts only one answer")
    if not reply.text.strip() and not any(value.strip() for values in answers.values() for value in values):
        raise Refused(FailureKind.USAGE, "the answer is empty")
    parts = [f"{field.text}: {', '.join(answers[name])}" for name, field in fields.items() if name in answers]
    asked = dict.fromkeys((question.text, *(field.text for field in question.fields)))
    return "\n".join(filter(None, ("You asked:", *asked, "The answer:", *parts, reply.text)))
