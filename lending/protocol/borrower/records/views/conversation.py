"""A task as a conversation turn: its prompt, the user's steering messages, and its agent's saved work."""

from __future__ import annotations

from typing import Protocol

from msgspec.structs import replace

from lending.protocol.borrower.records.attempt import LAST, Attempt
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import After, changes_of
from lending.protocol.messages.saved_progress import is_progress, is_saved_state
from lending.protocol.messages.task_messages import Checkpoint, Remark, TaskResult

MAX_PROMPT = 32_000  # bytes of its input that an ended turn keeps


class Record(Protocol):
    """The task fields that `Turn` uses."""

    id: str
    state: TaskState
    input: bytes
    summary: str
    prompt: str
    remarks: tuple[Remark, ...]
    checks: str
    usage: Usage
    repo: bool
    batch: bool
    parent: str
    conversation: str
    keeper: str
    first_turn: str
    attempts: tuple[Attempt, ...]
    checkpoint: Checkpoint | None
    saved_progress: Checkpoint | None
    files: bytes | None
    want_files: bool
    result_files: bytes | None
    given: After | None

    @property
    def ended(self) -> bool: ...

    def attempt_of(self, run: str) -> Attempt | None: ...


class Turn:
    """The view of a task as one turn of a conversation."""

    def __init__(self, task: Record) -> None:
        self._task = task

    @property
    def conversation_id(self) -> str:
        """The conversation ID, or "" if the task is not part of a conversation.

        A task with a repository starts a conversation, unless it is a subtask or part of a batch.
        """
        task = self._task
        if task.conversation:
            return task.conversation
        if task.repo and not task.batch and not task.parent:
            return task.id
        return ""

    def open_conversation(self) -> None:
        """Make the task the first turn of a new conversation, unless it already belongs to one."""
        self._task.conversation = self._task.conversation or self._task.id

    def pin_to_lender(self, lender: str) -> None:
        """Record that this lender stores the conversation."""
        self.open_conversation()
        self._task.keeper = lender

    # the user's messages

    @property
    def whole_prompt(self) -> str:
        """The task's input as text, truncated to MAX_PROMPT bytes."""
        task = self._task
        return task.input[:MAX_PROMPT].decode(errors="replace") or task.prompt or task.summary

    @property
    def may_be_unheard(self) -> bool:
        """True if no model answered this chat turn, because the turn failed or was cancelled before using tokens."""
        task = self._task
        return bool(task.checks) and task.state in (TaskState.FAILED, TaskState.CANCELLED) and not task.usage.total

    def remark(self, id_: str) -> Remark | None:
        return next((remark for remark in self._task.remarks if remark.id == id_), None)

    # the agent's work

    @property
    def has_history(self) -> bool:
        """True if this node has the agent's history, so the conversation can continue at another lender."""
        checkpoint = self._task.checkpoint
        return checkpoint is not None and checkpoint.state is not None

    @property
    def saved_state(self) -> bytes | None:
        """The root of a program's saved state: the one that this turn starts from, or else the one that it left."""
        checkpoint = self._task.checkpoint
        return checkpoint.state if checkpoint is not None and is_saved_state(checkpoint) else None

    def takes(self, lender: str, run: str, number: int) -> bool:
        """Return True if the task accepts this checkpoint.

        The checkpoint must come from the task's last attempt, and be newer than that attempt's earlier checkpoints. A
        task that is DONE accepts none.
        """
        if self._task.state is TaskState.DONE or not self._task.attempts:
            return False
        last = self._task.attempts[-1]
        return last.run == run and last.lender == lender and number > last.checkpoint

    def keep_checkpoint(self, new: Checkpoint, number: int, *, lender_has_history: bool = False) -> None:
        """Store a checkpoint whose directories have arrived. Missing parts come from the previous checkpoint."""
        task, old = self._task, self._task.checkpoint
        task.attempts[-1].checkpoint = number
        if is_progress(new):
            task.saved_progress = None if task.ended else new
            return
        if old is not None and old.coding_agent == new.coding_agent:
            new = replace(new, changes=new.changes or old.changes)
            if not lender_has_history:
                new = replace(new, state=new.state or old.state)
        task.checkpoint = new
        if task.want_files:
            task.result_files = new.changes or changes_of(task.given)
        if new.state is not None and not task.batch:
            self.open_conversation()

    def keep_work(self, result: TaskResult) -> None:
        """Save a result's checkpoint, and which lender stores the conversation, for the next attempt or turn."""
        task, attempt = self._task, self._task.attempt_of(result.run)
        assert attempt is not None, "the result must belong to one of the task's attempts"
        task.attempts[-1].checkpoint = LAST
        if not result.lost:  # the saved progress may be the cause of an error
            task.saved_progress = None
        if task.ended:
            self.keep_state(result)
        if is_saved_state(result.checkpoint):  # a retry must not start from the state of a failed attempt
            return
        if result.checkpoint is not None:
            self.keep_checkpoint(result.checkpoint, LAST, lender_has_history=result.conversation_s > 0)
        elif result.value is not None and not result.error:  # the run has finished without one, so ours is stale
            task.checkpoint = None
        if result.conversation_s and result.checkpoint is not None:
            self.pin_to_lender(attempt.lender)

    def keep_state(self, result: TaskResult) -> None:
        """Record where the next turn finds the state that the task's final result left."""
        if not result.conversation_s:
            return
        task, attempt = self._task, self._task.attempt_of(result.run)
        assert attempt is not None, "the result must belong to one of the task's attempts"
        self.pin_to_lender(attempt.lender)
        if is_saved_state(result.checkpoint):
            task.checkpoint = result.checkpoint
        elif self.saved_state and not result.lost:  # only the lender has the newer state
            task.checkpoint = None

    def progress_for(self, lender: str) -> Checkpoint | None:
        """Return the starting checkpoint for the next attempt, which runs at `lender`, or None if there is none.

        If the previous attempt ran at a different lender, the returned copy has its sequence number reset to 0.
        """
        saved = self._task.saved_progress
        if saved is None or self._task.attempts[-1].lender == lender:
            return saved
        return replace(saved, number=0)

    def start_from(self, earlier: Record) -> None:
        """Make this turn start from the checkpoint of the turn `earlier`.

        The checkpoint's file changes are omitted if this task's `files` already contain them.
        """
        task = self._task
        if earlier.checkpoint is None:
            return
        start = replace(earlier.checkpoint, number=0)
        has_same_files = task.files == earlier.files and (task.files is None or task.first_turn)
        if not has_same_files:
            start = replace(start, changes=None)
        task.checkpoint = start if start.roots else None
        task.result_files = start.changes if task.first_turn and task.want_files else None


def no_history(turn: str) -> str:
    """Return the warning shown when a task continues `turn`, but that turn's agent saved no conversation history."""
    return f"the agent of task {turn[:8]} left no history of the conversation: it will not remember that turn"
