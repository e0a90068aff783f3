"""Ensures that only one run at a time is allowed to perform each once-only effect.

The run that may perform an effect is its *holder*. Even after the borrower has abandoned a run, the run's lender may
still be performing the action. A retry therefore becomes the holder only in one of these cases:

- The holder's lender has released the grant, or has reported the end of the run.
- The grant's timeout has expired, so the holder's lender has killed the agent, and that lender is unreachable. A
  reachable lender reports the end itself, after it has delivered the result of an action that finished in time.

Until then the retry waits, and this node asks the holder's lender about the run. The holder is stored on disk. Timers
are kept only in memory, so a restart or a takeover resets them and prolongs the wait.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from lending.protocol.borrower.api.same_input import identify_work
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Holder, Task
from lending.protocol.borrower.records.upgrade import implied_holder
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import Before
from lending.protocol.effects.archive_io import STEP_PREFIX
from lending.protocol.messages.task_messages import MAX_GRANT_AGE, EffectAnswer, EffectRequest, LeaseRenew
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded

MAX_WAIT = seconds(300)  # for a holder without a timeout, or past it
KILL_MARGIN = seconds(5)  # for a lender to kill its agent after a timeout
STOP_MARGIN = seconds(15)  # for an agent to shut down, if this node has not seen its lender confirm that
MAX_PAUSE = seconds(5)  # a longer gap between two requests does not count as waiting: this node may have slept
MAX_WATCHED = 2_000  # grants; dropping one only restarts its wait
_NO_LEASE = bytes(16)


@dataclass(slots=True)
class _Watch:
    """Timing data for one effect grant: the holder's deadline, and how long other runs have waited."""

    holder: Holder
    asked_at: Instant  # the last request
    expires_at: Instant | None  # with a timeout: when the holder is certain to have stopped
    free_at: Instant | None = None  # the same, according to its lender's report
    waited: int = 0  # how long other runs have waited for the holder

    def free_by(self, at: Instant) -> None:
        self.free_at = at if self.free_at is None else min(at, self.free_at)


class Grants:
    """Answers agents' requests to perform once-only effects, and tracks which run holds each grant."""

    def __init__(self, context: Context, direct: Direct, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._direct = direct
        self._store = store
        self._tasks = tasks
        self._watches: dict[tuple[str, str], _Watch] = {}  # by task key and effect key

    def on_request(self, peer: PeerId, task: Task, request: EffectRequest, now: Instant, out: Outbox) -> None:
        """Handle an effect request from the task's current run.

        If another run still holds the grant, an agent that polls is told to wait. An agent that does not poll gets no
        answer yet.
        """
        if request.key.startswith(STEP_PREFIX):  # its result would be taken for a step that only this node may store
            return
        asking = Holder(request.run, request.number, peer, request.timeout_ms, request.sent_ms)
        effect = self._store.effect(task.key, request.key)
        holder = None if effect is None else effect.holder
        is_granted = holder is not None and holder.run == request.run and not holder.released
        if not is_granted and self._tasks.cancellations.on_new_work(task, now, out):
            return
        if effect is None:
            task.lost = task.lost_nodes = 0  # the task is making progress, so it did not cause its lost attempts
            effect = Effect(task_key=task.key, key=request.key, run=request.run, number=request.number, holder=asking)
            self._grant(replace(effect, work=identify_work(task)), asking, now, out)
            before = ""
        elif effect.done:
            before = Before.DONE
        elif self._may_take_over(effect, asking, now):
            if effect.holder != asking:
                self._grant(effect, asking, now, out)
            before = "" if (effect.run, effect.number) == (request.run, request.number) else Before.UNKNOWN
        else:
            before = self._wait(effect, now, out)
            if not request.polls:  # such an agent would treat any refusal as permission to check and act
                if before is Before.UNCONFIRMED:
                    self._fail(task, now, out)
                return
        if task.is_uncertain:  # a run that this node has no record of may have performed the action
            before = before or Before.UNKNOWN
        answer = EffectAnswer(request.run, request.key, request.number, not before, str(before), request.sent_ms)
        self._direct.send(peer, MessageType.EFFECT_ANSWER, answer, now, out)

    def on_report(self, peer: PeerId, task: Task, report: EffectRequest, now: Instant, out: Outbox) -> None:
        """Record that an effect is done, or that its holder has released it."""
        effect = self._store.effect(task.key, report.key)
        if effect is None or effect.done:
            return
        holder = effect.holder
        if report.done:
            self._tasks.cancellations.on_action_done(task, now)
            self._watches.pop((task.key, report.key), None)
            self._store.save_effect(replace(effect, done=True), now, out)
        elif holder is not None and (holder.run, holder.number, holder.lender) == (report.run, report.number, peer):
            self._store.save_effect(replace(effect, holder=replace(holder, released=True)), now, out)

    def on_run_ended(self, peer: PeerId, run: str, now: Instant) -> None:
        """Release a run's effect grants after the lender has reported the run's result."""
        for watch in self._watches.values():
            if (watch.holder.run, watch.holder.lender) == (run, peer):
                watch.free_by(now)

    def _grant(self, effect: Effect, holder: Holder, now: Instant, out: Outbox) -> None:
        """Persist `holder` as the run that may perform the effect.

        A grant with a timeout is rewritten each time its holder repeats the request. Rewriting it ensures that the
        reply is held back until the backups have stored the grant.
        """
        effect = replace(effect, holder=holder)
        self._store.save_effect(effect, now, out)
        self._watches.pop((effect.task_key, effect.key), None)
        if holder.timeout_ms:
            self._watch(effect, now)

    def _may_take_over(self, effect: Effect, asking: Holder, now: Instant) -> bool:
        watch = self._watch(effect, now)
        is_holder = (watch.holder.run, watch.holder.lender) == (asking.run, asking.lender)
        if is_holder or watch.holder.released or (watch.free_at is not None and now >= watch.free_at):
            return True
        has_expired = watch.expires_at is not None and now >= watch.expires_at
        return has_expired and not self._direct.reaches(PeerId(watch.holder.lender))

    def _wait(self, effect: Effect, now: Instant, out: Outbox) -> Before:
        """Ask the holder's lender whether the run that holds the grant is still active.

        Return the status to report to the waiting run: RUNNING, or UNCONFIRMED once the wait has lasted too long.
        """
        watch = self._watch(effect, now)
        watch.waited += min(now - watch.asked_at, MAX_PAUSE)
        watch.asked_at = now
        if watch.holder.lender:  # a lender answers with a result unless it still has the run
            renewal = LeaseRenew(_NO_LEASE, watch.holder.run)
            self._direct.send(PeerId(watch.holder.lender), MessageType.LEASE_RENEW, renewal, now, out)
        has_deadline = watch.free_at is not None or now < (watch.expires_at or 0)
        return Before.RUNNING if has_deadline or watch.waited < MAX_WAIT else Before.UNCONFIRMED

    def _watch(self, effect: Effect, now: Instant) -> _Watch:
        """Return the timing record for the effect's grant, creating one that starts now if necessary."""
        key, watch = (effect.task_key, effect.key), self._watches.get((effect.task_key, effect.key))
        task = self._store.get(task_of((effect.holder or effect).run))
        holder = effect.holder or implied_holder(effect, task)
        attempt = None if task is None else task.attempt_of(holder.run)
        if watch is None or watch.holder != holder:
            expires_at = now + _longest_hold(holder.timeout_ms) if holder.timeout_ms else None
            watch = self._watches[key] = _Watch(holder, now, expires_at)
            if len(self._watches) > MAX_WATCHED:
                del self._watches[next(iter(self._watches))]
        if attempt is not None and attempt.answered and attempt.lender == holder.lender:
            watch.free_by(now + STOP_MARGIN)  # its lender may have gone offline since it sent the result
        return watch

    def _fail(self, task: Task, now: Instant, out: Outbox) -> None:
        why = (
            "an earlier attempt started a once-only action, and its lender has not confirmed that the attempt"
            " stopped. Submit the task again when that lender is back, or check the action's outcome yourself and use"
            " a new --key"
        )
        self._tasks.terminate(task, TaskState.FAILED, Coded(Code.UNKNOWN_OUTCOME, why), now, out)


def _longest_hold(timeout_ms: int) -> int:
    """Return how long after a grant with this timeout its holder is certain to have stopped."""
    timeout = timeout_ms * MILLISECOND + MAX_GRANT_AGE
    return timeout + timeout // 40 + KILL_MARGIN  # each clock may drift by 1%
