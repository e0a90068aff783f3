"""Builds the instructions that start a run on an agent, and chooses the saved work that the run starts from."""

from __future__ import annotations

from lending.protocol.coding.lender.project.drafts import Draft
from lending.protocol.coding.lender.steering import Steering
from lending.protocol.coding.lender.unfinished import Turn
from lending.protocol.effects.agent_io import (
    Chat,
    ExpectRun,
    Mode,
    Project,
    RunTask,
    changes_of,
    owner_of,
)
from lending.protocol.lender.roster import LentLease, Run
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.saved_progress import LINES_AGENT, PROGRAM, is_progress, lines_agent
from lending.protocol.messages.task_messages import (
    Checkpoint,
    Choices,
    TaskOrder,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import unique_name
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId, sha256
from wire.time import Instant


class RunInstructions:
    """Translates a borrower's order into `ExpectRun` and `RunTask`."""

    def __init__(self, context: Context, lender: LenderState, steering: Steering) -> None:
        self._context = context
        self._lender = lender
        self._roster = lender.roster
        self._steering = steering

    def build(
        self, run: Run, turn: Turn | None, progress: Checkpoint, state: bytes | None, now: Instant, out: Outbox
    ) -> RunTask:
        """Return the instruction for a run that is starting. This also starts its steering and its metering."""
        order, lent, agent = run.order, run.lent, run.lent.agent
        is_hosted = self._roster.is_hosted(agent.pool)
        choices = order.choices or Choices()
        duration_s = min(order.duration_s, run.pool.max_duration_s, lent.left_s(now))
        words, attended = self._steering.start(run, duration_s, now)
        draft = self._lender.drafts.of_run(run)
        swarm = self._context.swarm_behind(run.borrower) or b""
        payer = self._context.swarm_behind(run.payer) or b""
        caller, key = origin_of(lent, order)
        session_state, run.session_state = run.session_state, b""
        return RunTask(
            agent=agent.name,
            run=run.name,
            task=order.task,
            key=run.key,
            input=order.input,
            files=order.files,
            want_files=order.want_files,
            epoch=lent.lease.epoch,
            checkpoint=run.checkpoint,
            duration_s=duration_s,
            borrower=swarm.hex(),
            caller=unique_name(self._context.chain, SwarmId(payer if caller == run.payer else swarm)),
            hosted=is_hosted or caller != run.borrower,
            payer="" if lent.caller is None else payer.hex() or lent.caller,
            raw=order.raw,
            hints=order.hints,
            revision=order.code_revision,
            input_files=order.input_files,
            repo=order.repo,
            conversation=order.conversation,
            state=state,
            max_tokens=run.limits.tokens,
            max_micro_usd=run.limits.micro_usd,
            allowed=run.allowed,
            quota=self._lender.metering.open(run, now, out),
            calls=order.calls,
            subtask_depth=order.subtask_depth,
            saves=turn is not None,
            saves_meanwhile=run.saves_progress or (turn is not None and not turn.private),
            progress=progress.state,
            was_here=progress.number > 0,
            changes=progress.changes or _changes_for(order),
            after=order.after,
            project=_project_for(run, draft),
            model=choices.model,
            effort=choices.effort or next(iter(run.pool.efforts), ""),
            plan=choices.plan,
            attachments=choices.attachments,
            attended=attended,
            words=words,
            works_on=order.works_on,
            builds_on=draft.start.builds_on if draft else (),
            personal=order.personal,
            options=order.options,
            chat=_chat_for(run),
            read_only=order.read_only,
            trace=order.trace,
            user=order.user,
            session=order.session,
            session_state=session_state,
            is_request=bool(order.request_key),
            cleanup=order.cleanup,
            has_history=order.has_history,
            idempotency_key=sha256(self._roster.namespace_of(caller) + key.encode()).hex()[:32],  # not `run.key`
        )

    def expect(self, run: Run, out: Outbox, *, comes: bool) -> None:
        """Notify a coding agent of an upcoming run, so that it can prepare while the files are transferred."""
        if run.pool.coding_agent and not run.started:
            order, borrower = run.order, (self._context.swarm_behind(run.borrower) or b"").hex()
            expected = ExpectRun(
                agent=run.lent.agent.name,
                run=run.name,
                on_image=bool(order.image),
                comes=comes,
                repository=order.files if order.repo else None,
                borrower=borrower,
                owner=owner_of(borrower, order.conversation, order.task),
            )
            out.add(Instruct(order=expected))

    def state_for(self, run: Run) -> bytes | None:
        """Return the root hash of the agent history that a run starts with, or None.

        The result is None for a run that migrated to this node, because the migrated state already includes the
        history.
        """
        order = run.order
        if run.checkpoint is not None:
            return None
        if (start := coding_checkpoint(order)) and start.state:
            return start.state
        if order.state is not None and not run.pool.coding_agent:
            return order.state
        if order.resumes and (before := self._lender.conversations.held(run.borrower, order.conversation)):
            return before.state
        return None

    def saves_progress(self, run: Run) -> bool:
        """Return True if this run's saved progress is sent to the borrower, for another lender to resume from.

        Only agents in `lines` mode save progress in this way.
        """
        may_leave = run.pool.mode is Mode.LINES and not (run.pool.coding_agent or is_private(run))
        return may_leave and run.order.takes_checkpoints

    def saved_state(self, run: Run) -> Checkpoint | None:
        """Return the state that a program's next turn starts from, if the borrower may have a copy of it.

        It may if it also receives the agent's saved progress. A plain program's state never reaches the borrower.
        """
        if not self.saves_progress(run):
            return None
        conversation = self._lender.conversations.held(run.borrower, run.order.conversation)
        return None if conversation is None else Checkpoint(PROGRAM, state=conversation.state)


def origin_of(lent: LentLease, order: TaskOrder) -> tuple[PeerId, str]:
    """Return who submitted a task, and with which key. For a request to a hosted agent, that is its caller."""
    return (lent.caller, order.request_key) if lent.caller and order.request_key else (lent.borrower, order.key)


def input_roots(order: TaskOrder) -> list[bytes]:
    saved = [] if order.checkpoint is None else order.checkpoint.roots
    own = order.files, order.input_files, changes_of(order.after), order.personal, order.state
    return [root for root in (*own, *saved, *order.attachments) if root is not None]


def is_private(run: Run) -> bool:
    """Return True if the run's state is private, meaning that only the swarms listed in `move_to` may receive it."""
    return run.confined or (run.pool.move_to is not None and "*" not in run.pool.move_to)


def progress_for(run: Run) -> Checkpoint:
    """Return the checkpoint with the saved progress that a run starts from.

    Return an empty checkpoint if the run does not use saved progress, or if the progress is incomplete or was saved
    by another version of the agent.
    """
    given = run.order.checkpoint
    if not run.saves_progress or given is None or given.coding_agent != lines_agent(run.lent.agent.version):
        return Checkpoint(LINES_AGENT)
    is_whole = given.state is not None and run.order.repo == (given.changes is not None)
    return given if is_whole else Checkpoint(LINES_AGENT)


def coding_checkpoint(order: TaskOrder) -> Checkpoint | None:
    return None if order.checkpoint is None or is_progress(order.checkpoint) else order.checkpoint


def _changes_for(order: TaskOrder) -> bytes | None:
    """Return the root hash of the changes that a run starts with.

    These come from an earlier attempt's checkpoint if there is one, and otherwise from the task's dependencies.
    """
    if (start := coding_checkpoint(order)) and start.changes:
        return start.changes
    return changes_of(order.after)


def _project_for(run: Run, draft: Draft | None) -> Project | None:
    if draft is not None and draft.start.image:
        return Project(image=draft.start.image)
    if run.pool.runs_commands and run.order.repo:  # otherwise omit even its environment variables, which can run code
        return run.order.project
    return None


def _chat_for(run: Run) -> Chat:
    order = run.order
    if order.chat is None or order.works_on:  # a borrower must not be able to skip an owner's check
        return Chat()
    if run.checkpoint is not None:  # it has moved here, and its permit does not cover the other fields
        return Chat(order.chat.checks)
    return order.chat
