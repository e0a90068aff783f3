"""Injected bugs that lose an answer, repeat a message, or break the state and the order of a session."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Ask, Chat, Crash, Send, Start
from chaos.simulator.host import Running
from lending.protocol.borrower.mailbox.records import Message
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.questions.service import DurableQuestions
from lending.protocol.borrower.records.task import Answerer, Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.turns import SessionTurns
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.outbox import Outbox
from wire.time import Instant

# The borrower is killed just after an answer.
ANSWERED = (Ask(at_ms=4_000, host="s1", after_ms=4_000), Crash(at_ms=8_050, host="s1"), Start(at_ms=9_000, host="s1"))


@canary(
    "answer-not-persisted",
    "a borrower acknowledges the answer to a question before the answer is on disk",
    agents=True,
    plot=ANSWERED,
)
def answer_not_persisted(process: Running) -> None:
    """Injected bug: an answer is acknowledged while it is only in memory, so a crash loses it."""

    def settle(
        questions: DurableQuestions,
        question: AskedQuestion,
        value: bytes | None,
        now: Instant,
        out: Outbox,
        answerer: Answerer | None = None,
        hints: str = "",
    ) -> bytes | None:
        questions._store.commit(now, out)
        before = len(out.effects)
        stored = DurableQuestions._settle(questions, question, value, now, out, answerer, hints)
        del out.effects[before:]
        return stored

    plant(process.node.services.find(DurableQuestions)._settle, settle)


# The borrower restarts before a message is repeated.
SENT_AGAIN = (
    Send(at_ms=4_000, host="s1", every_ms=4_000),
    Crash(at_ms=9_000, host="s1"),
    Start(at_ms=10_000, host="s1"),
)


@canary(
    "message-key-forgotten",
    "a borrower stores a repeated message again after it has restarted",
    agents=True,
    plot=SENT_AGAIN,
)
def message_key_forgotten(process: Running) -> None:
    """Injected bug: the keys of messages are only in memory, so a repetition after a restart is stored again."""

    def find(mailboxes: Mailboxes, task: Task, name: str, position: int) -> Message | None:
        message = Mailboxes.find(mailboxes, task, name, position)
        return message and message._replace(key="")

    plant(process.node.services.find(Mailboxes).find, find)


@canary(
    "cancelled-state-kept",
    "a cancelled task changes the state of its session",
    agents=True,
    plot=(Chat(at_ms=4_000, host="s1", interrupts=True),),
)
def cancelled_state_kept(process: Running) -> None:
    """Injected bug: the state that a worker has sent is committed even if its task does not succeed."""

    def before_end(turns: SessionTurns, task: Task, state: TaskState, now: Instant, out: Outbox) -> None:
        SessionTurns.before_end(turns, task, TaskState.DONE, now, out)

    plant(process.node.services.find(Tasks).sessions.before_end, before_end)


@canary(
    "session-order-lost",
    "the waiting tasks of a session run in the wrong order",
    agents=True,
    plot=(Chat(at_ms=4_000, host="s1", every_ms=200),),
)
def session_order_lost(process: Running) -> None:
    """Injected bug: the newest waiting task of a session runs first."""

    def join(turns: SessionTurns, task: Task, now: Instant) -> bool:
        has_turn = SessionTurns.join(turns, task, now)
        task.terms = replace(task.terms, place=(1 << 62) - task.number)
        return has_turn

    plant(process.node.services.find(Tasks).sessions.join, join)
