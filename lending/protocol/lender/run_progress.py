"""Sends TASK_PROGRESS: a run's progress, its usage, and the checkpoints that its borrower may fetch."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from lending.protocol.effects.agent_io import (
    RunProgress,
    RunSaved,
)
from lending.protocol.effects.step_reports import RunSteps, pack_steps
from lending.protocol.lender.roster import Run
from lending.protocol.lender.run_instructions import (
    input_roots,
)
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.fixed_texts import FETCHING_FILES
from lending.protocol.messages.saved_progress import lines_agent
from lending.protocol.messages.task_messages import (
    Checkpoint,
    TaskProgress,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.time import MILLISECOND, SECOND, Instant
from wire.types import MessageType

OFFERED_CHECKPOINTS = 3  # per run: the borrower may still be fetching an older one


class ProgressReports:
    """Keeps borrowers informed about their runs. A revision has no reports, because no borrower tracks it."""

    def __init__(self, context: Context, direct: Direct, lender: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._lender = lender

    def on_progress(self, run: Run, notice: RunProgress, now: Instant, out: Outbox) -> None:
        run.permille, run.note = max(0, min(1000, notice.permille)), notice.note
        self.send(run, now, out)

    def on_steps(self, run: Run, notice: RunSteps, now: Instant, out: Outbox) -> None:
        run.steps, run.steps_at = notice.steps, now
        self.send(run, now, out)

    def send(self, run: Run, now: Instant, out: Outbox) -> None:
        if self._lender.reviews.requests.is_revision(run.borrower, run.order.conversation, run.order.run):
            return
        steps = pack_steps(run.steps, (now - run.steps_at) // MILLISECOND)
        progress = TaskProgress(run.order.run, run.permille, run.note, run.usage, release=run.release, steps=steps)
        progress = replace(progress, checkpoint=run.saved[-1]) if run.saved else progress
        self._direct.send(run.borrower, MessageType.TASK_PROGRESS, progress, now, out)

    def send_fetching(self, run: Run, now: Instant, out: Outbox) -> None:
        """Report the progress of fetching a run's input files to the borrower, checking once a second.

        The report gives the percentage for the least complete directory, and is sent only when it changes. The
        percentage goes in the text of the progress note, because the numeric progress field is reserved for the
        agent's work.
        """
        percent = min(map(self._lender.files.permille, input_roots(run.order)), default=0) // 10
        note = f"{FETCHING_FILES}: {percent}%" if percent else str(FETCHING_FILES)
        if run.note != note:
            self.on_progress(run, RunProgress(run=run.name, permille=0, note=note), now, out)
        self._context.timers.set(("on its way", run.name), now + SECOND, partial(self.send_fetching, run))

    def offer_checkpoint(self, run: Run, notice: RunSaved, now: Instant, out: Outbox) -> None:
        """Let the borrower fetch the work that a run has just saved."""
        number = run.saved[-1].number + 1 if run.saved else 1
        agent = run.pool.coding_agent or lines_agent(run.lent.agent.version)
        run.saved.append(Checkpoint(agent, notice.files, notice.state, number))
        out.trace(TraceKind.CHECKPOINT, run=run.order.run, step="saved", number=number)
        for root in run.saved[-1].roots:
            self._lender.files.offer(root, run.borrower)
        self.withdraw_saved(run, OFFERED_CHECKPOINTS)
        self.send(run, now, out)

    def withdraw_saved(self, run: Run, kept: int) -> None:
        while len(run.saved) > kept:
            for root in run.saved.pop(0).roots:
                self._lender.files.withdraw(root, run.borrower)
