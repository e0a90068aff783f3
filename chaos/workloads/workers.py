"""Simulated agents. They use virtual time instead of CPU, and stop when their node stops.

`Workers` executes the orders of `lending.protocol.effects.agent_io`. A `Behaviour` determines a run's duration and
result. Scenarios derive the duration and result from the seed, while tests set both explicitly.

When a run moves, two files move with it: its progress, and a checksum of that progress. If the two files come from
different checkpoints, the run returns a wrong result.

A coding agent's run (`RunTask.saves`) also has a history and edits (`chaos.coding.workloads.output`). The agent saves
both after each step. It reports both when the run ends for any reason, and again when the node restarts. Before each
step, the agent reads its borrower's messages (`chaos.coding.workloads.dialogue`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import NamedTuple, Protocol

import msgspec

from chaos.coding.workloads.dialogue import Listener, heard_in
from chaos.coding.workloads.output import STEP_TOKENS, Work, Workspaces, step_at
from chaos.coding.workloads.project_calls import PATIENCE, Caller
from chaos.scenarios.actions import Chat, Pay, Turn, Workflow
from chaos.simulator.chunk_store import SimulatedChunks
from chaos.simulator.disk import SimulatedDisk
from chaos.workloads.approvals import LOOKUPS, Questioner
from chaos.workloads.inputs import action_in, decode_input
from chaos.workloads.mailboxes import Receiver
from chaos.workloads.sessions import Chatter
from chaos.workloads.steps import Stepper
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    AllowWarm,
    AnswerCall,
    AnswerEffect,
    AnswerStep,
    Awaited,
    BasePacked,
    Before,
    CheckDependencies,
    CopyRun,
    DeleteKept,
    DependenciesChecked,
    DropRun,
    EffectAsked,
    EffectDone,
    ExpectRun,
    FreezeRun,
    KeptDeleted,
    LimitRun,
    Mode,
    Pool,
    ReportAgents,
    RunCopied,
    RunEnded,
    RunProgress,
    RunSaved,
    RunTask,
    RunUsage,
    Start,
    StartStandby,
    StopRun,
    TellRun,
    ThawRun,
)
from lending.protocol.effects.review_io import BasesCompared, CompareBases, MakeBranch
from lending.protocol.lender.roster import task_in
from wire.errors import ZenmeshError
from wire.ids import sha256
from wire.rng import Rng
from wire.time import MILLISECOND, SECOND

POOL = Pool(type="coder", command=("simulated",), count=2, mode=Mode.LINES)
ONCE = "once"  # the key of the effect in scenarios
_BREAKS = 0.05  # the share of runs that crash
_WORKFLOW_BREAKS = 0.2
_BATCH = b'{"do":"batch"'  # the prefix of the input of every task in a batch
_POLL = SECOND
_STOP = 5 * SECOND  # from StopRun until an agent that is in the middle of a payment is killed
_QUICK = 0.98  # the share of batch tasks that are short; the others delay the queued tasks
_RESTART = SECOND
_DISK = 2_000  # the duration of a disk operation
_COPY = SECOND // 50
_GIT = SECOND // 4  # the time to create a branch; reporting it to the node takes as long again
_STEP = SECOND  # the duration of one step of a coding agent
_RECOVERY = SECOND // 2  # the time to recover a coding agent's work after a start


class Payment(NamedTuple):
    """A simulated payment, which is slow and must happen at most once.

    The agent makes the payment as if by calling `task.once` with a `happened` callback.
    """

    takes: int
    timeout_ms: int = 0
    polls: bool = True  # False: an agent that knows only the answers "done" and "unknown"
    order: str = ""  # identifies the payment; empty: its task does


class Charge(NamedTuple):
    """A payment that has taken effect."""

    host: str
    run: str
    order: str  # the payment's order, or else its task


@dataclass(slots=True)
class Run:
    """One attempt at a task by a simulated agent. Times are in microseconds."""

    host: str
    order: RunTask
    takes: int = 0
    effects: Sequence[str] = ()  # the keys of the effects that it will request halfway through its work
    breaks: bool = False  # its process crashes halfway through its work
    done: int = 0  # the work done at the time `began`
    began: int = 0
    ended: int | None = None
    granted: list[tuple[str, bool, str]] = field(default_factory=list)  # key, granted, before
    sane: bool = True
    life: int = 0  # counts its processes; callbacks of an earlier one are ignored
    works: bool = False
    frozen: bool = False  # its process has ended, and it waits for the node's next order
    work: Work | None = None  # of a coding agent, once it has begun
    stops: bool = False  # it was told to stop, and is saving its work
    asks: bool = False  # it asks a question before it answers, if a user is attached
    listener: Listener | None = None  # of a coding agent
    spends: bool = False  # its steps cost tokens, if its task has a limit
    meter: int | None = None  # its index in `Workspaces.spent`, if its task has a limit
    caller: Caller | None = None  # of a coding agent that asks another project
    stepper: Stepper | Chatter | None = None  # if its task is a `Workflow` or a `Chat`
    payment: Payment | None = None  # None: its effects take no time, and it never repeats one
    pays: bool = False  # a payment is in progress
    questioner: Questioner | Receiver | None = None  # if it calls `task.ask` or `task.receive` before it works

    @property
    def awaits_answer(self) -> bool:
        return self.questioner is not None and not self.questioner.has_outcome

    def done_at(self, now: int) -> int:
        """Return how many microseconds of the run's work are done at `now`."""
        done = self.done + (now - self.began if self.works else 0)
        return min(done, self.takes // 2 if self.effects else self.takes)

    def files(self, now: int) -> dict[str, bytes]:
        """Return the files that the run needs to resume elsewhere."""
        plan = msgspec.json.encode((self.takes, self.done_at(now), self.effects))
        return {"plan": plan, "seal": _seal(self.order.task, plan), **(self.work.files() if self.work else {})}


def _seal(task: str, plan: bytes) -> bytes:
    return sha256(task.encode() + plan)


class Behaviour(Protocol):
    """Determines the duration, effects and result of each simulated agent's run."""

    load: int  # time until a new process is ready

    def plan(self, run: Run) -> None:
        """Decide how a new run behaves, by setting its `takes`, `effects` and `breaks` attributes.

        If the run resumes from a checkpoint, the checkpoint overrides `takes` and `effects`.
        """

    def last_step(self) -> int:
        """Return how long an agent that is being moved needs to finish its current step and then stop."""

    def outcome(self, run: Run) -> RunEnded:
        """Return the final report of a run that has done all its work."""


def answer_to(task: str) -> bytes:
    """Return the only correct result of a task in a scenario, as JSON."""
    return b'"%s"' % sha256(task.encode()).hex()[:16].encode()


@dataclass(slots=True)
class Seeded:
    """The `Behaviour` that scenarios use, which makes its random choices from the seed.

    An ordinary run requests one effect, and a small fraction of runs crash. A coding agent returns its history as its
    result.
    """

    rng: Rng
    load: int = SECOND // 5

    def plan(self, run: Run) -> None:
        run.spends = True
        if pay := action_in(run.order.input, Pay):
            run.payment = Payment(pay.takes_ms * MILLISECOND, pay.timeout_ms, order=pay.order or "")
        if run.order.checkpoint is not None:
            return
        if run.stepper is not None:
            run.takes, run.breaks = 2 + self.rng.randbelow(8 * SECOND), self.rng.random() < _WORKFLOW_BREAKS
        elif run.order.saves:
            turn = decode_input(run.order.input, Turn) or Turn(at_ms=0, host="")  # the node creates some turns
            run.takes, run.asks = 2 + 1000 * turn.takes_ms, turn.asks
            run.breaks = self.rng.random() < _BREAKS
        elif run.order.input.startswith(_BATCH) and self.rng.random() < _QUICK:
            run.takes, run.effects = 1 + self.rng.randbelow(SECOND // 30), (ONCE,)
        else:
            run.takes, run.effects = SECOND // 5 + self.rng.randbelow(3 * SECOND), (ONCE,)
            run.breaks = self.rng.random() < _BREAKS

    def last_step(self) -> int:
        return self.rng.randbelow(SECOND // 10)

    def outcome(self, run: Run) -> RunEnded:
        if run.work is not None:
            return RunEnded(run=run.order.run, value=msgspec.json.encode(run.work.history))
        return RunEnded(run=run.order.run, value=answer_to(run.order.task) if run.sane else b'"nonsense"')


class Site(NamedTuple):
    """The services that simulated agents need from their node's process.

    `later` and `tell` have no effect once that process has ended.
    """

    host: str
    disk: SimulatedDisk
    workspaces: Workspaces
    now: Callable[[], int]
    later: Callable[[int, Callable[[], None]], None]
    tell: Callable[[msgspec.Struct], None]
    charges: list[Charge]  # the records of the payment service, which all hosts can reach


class Workers:
    """The simulated agents that belong to one node process."""

    def __init__(self, site: Site, pools: Sequence[Pool], behaviour: Behaviour) -> None:
        self._site = site
        self._pools = pools
        self._behaviour = behaviour
        self._runs: dict[str, Run] = {}  # by agent
        self._epochs: dict[str, int] = {}  # by agent: the highest epoch in its orders

    @cached_property
    def shelf(self) -> SimulatedChunks:
        """The chunk store of this host. It is created on first use, because most scenarios need none."""
        return SimulatedChunks(self._site.disk)

    def take(self, order: msgspec.Struct) -> None:
        """Execute a command that the node sends to its agents, such as `RunTask`."""
        site, load = self._site, self._behaviour.load
        match order:
            case ReportAgents():
                for pool in self._pools:
                    for agent in pool.agents():
                        if agent in site.workspaces.last:
                            site.later(_RECOVERY, partial(self._recover, agent))
                        else:
                            self._ready(load, agent)
            case RunTask(agent=agent, run=name, epoch=epoch) if epoch < self._epochs.get(agent, 0):
                site.tell(RunEnded(run=name, error=f"agent {agent} has migrated to another node", lost=True))
            case RunTask(agent=agent, epoch=epoch, checkpoint=checkpoint):
                self._epochs[agent] = epoch
                run = self._runs[agent] = Run(site.host, order)
                run.listener = Listener(order, site.tell) if order.saves else None
                run.caller = Caller.of(order, site.tell)
                run.questioner = Questioner.of(order, site.tell) or Receiver.of(order, site.tell)
                run.stepper = self._stepper(run)
                self._behaviour.plan(run)
                if checkpoint is None and order.saves:
                    self._after(_DISK, run, partial(self._open, run))
                elif checkpoint is None:
                    self._work(run)
                else:
                    run.takes = 0
                    self._after(load, run, partial(self._restore, run, checkpoint))
            case AnswerEffect(run=name):
                for run in self._of(name):
                    self._answered(run, order)
            case AnswerStep(run=name) if any(run.awaits_answer for run in self._of(name)):
                for run in self._movable(name):
                    self._looked_up(run, order)
            case AnswerStep(run=name):
                for run in self._of(name):
                    if run.stepper is not None and run.works:
                        run.stepper.take(order)
            case AnswerCall(run=name):
                for run in self._of(name):
                    if run.caller is not None and run.works:
                        run.caller.take(order)
            case TellRun(run=name):
                for run in self._of(name):
                    if run.listener is not None and run.listener.take(order, run.work if run.works else None):
                        self._after(_DISK, run, partial(self._answer, run))
            case StopRun(run=name):
                for run in self._of(name):
                    self._stop(run, order.kill_reason)
            case CopyRun(run=name):
                site.later(_COPY, lambda: self._copy(name, final=False))
            case FreezeRun(run=name):
                site.later(self._behaviour.last_step(), lambda: self._freeze(name))
            case ThawRun(run=name):
                for run in self._of(name):
                    if run.frozen:
                        run.frozen = False
                        self._after(load, run, partial(self._work, run))
            case DropRun(run=name):
                for run in self._of(name):
                    site.workspaces.last.pop(run.order.agent, None)
                    self._end(run, pause=load)
            case LimitRun(run=name, max_tokens=max_tokens, quota=quota, allowed=allowed):
                for run in self._of(name):
                    run.order = msgspec.structs.replace(
                        run.order, max_tokens=max_tokens, quota=quota, allowed=allowed
                    )
            case MakeBranch():
                site.later(_GIT, partial(self._make_branch, order))
            case CompareBases(request=request):
                site.tell(BasesCompared(request=request))  # a simulated base never moves
            case DeleteKept():
                site.later(_DISK, partial(site.tell, KeptDeleted()))
            case AllowWarm() | ExpectRun() | StartStandby():
                pass  # a simulated agent restarts for each turn
            case CheckDependencies(check=check, type=type_, dependencies=needed):
                here = [f"variable:{name}" for pool in self._pools if pool.type == type_ for name in pool.environment]
                site.tell(DependenciesChecked(check=check, missing=tuple(one for one in needed if one not in here)))
            case _:
                site.later(_DISK, lambda: self._carry_out(order))

    def at_work(self, name: str) -> bool:
        """Return True if an agent is working on the run `name`, or is about to start it."""
        return any(not run.frozen for run in self._of(name))

    def busy(self, agent: str) -> bool:
        return agent in self._runs

    def asking(self) -> list[str]:
        """Return the runs that are waiting for their borrower to answer an effect request."""
        return [run.order.run for run in self._runs.values() if run.effects or run.awaits_answer]

    def paying(self) -> list[str]:
        """Return the runs whose payments are in progress."""
        return [run.order.run for run in self._runs.values() if run.pays]

    def _of(self, name: str) -> list[Run]:
        return [run for run in self._runs.values() if run.order.run == name]

    def _movable(self, name: str) -> list[Run]:
        return [run for run in self._of(name) if not run.stops]

    # work

    def _work(self, run: Run) -> None:
        """Start or resume a run's simulated work."""
        if run.questioner is not None and run.awaits_answer:
            run.questioner.look_up()
            return
        name, half, tell = run.order.run, run.takes // 2, self._site.tell
        run.began, run.works = self._site.now(), True
        if run.work is not None:
            self._step(run, run.work, saves=False)
        if run.caller is not None:
            run.caller.begin()
        if run.stepper is not None:
            run.stepper.begin()
        if run.breaks:
            ended = RunEnded(run=name, error="it ended with exit status 1", lost=True)
            gone = AgentGone(agent=run.order.agent, reason="it ended")
            self._after(half, run, lambda: self._end(run, ended, gone, pause=_RESTART))
            return
        if run.stepper is not None:
            return
        if run.done < half:
            self._after(half - run.done, run, lambda: tell(RunProgress(run=name, permille=500, note="half")))
        if run.effects:
            self._after(half - run.done, run, partial(self._ask, run))
        else:
            self._after(run.takes - run.done, run, partial(self._answer, run))

    def _looked_up(self, run: Run, answer: AnswerStep) -> None:
        if run.frozen or run.questioner is None or not run.questioner.take(answer):
            return
        if run.awaits_answer and run.questioner.lookups >= LOOKUPS:
            self._end(
                run, RunEnded(run=answer.run, error="waiting", lost=True, suspended=Awaited(run.questioner.awaited))
            )
        else:
            self._after(_POLL // 2 if run.awaits_answer else _DISK, run, partial(self._work, run))

    def _stepper(self, run: Run) -> Stepper | Chatter | None:
        site, finish = self._site, partial(self._answer, run)

        def after(delay: int, act: Callable[[], None]) -> None:
            self._after(delay, run, act)

        if chat := action_in(run.order.input, Chat):
            return Chatter(run.order, chat, site.tell, after, finish)
        if workflow := action_in(run.order.input, Workflow):
            return Stepper(
                run.order, workflow, site.tell, after, lambda: msgspec.json.encode([site.host, site.now()]), finish
            )
        return None

    def _answer(self, run: Run) -> None:
        if run.caller is not None and not run.caller.is_done and self._site.now() < run.began + PATIENCE:
            self._after(_STEP, run, partial(self._answer, run))
            return
        asks, run.asks = run.asks, False
        if asks and run.listener is not None and run.listener.ask():
            return
        if run.work is not None:
            run.work.add(run.order.task)
        heard = tuple(dict(heard_in(run.work.history))) if run.work else ()
        state = run.stepper.digest if isinstance(run.stepper, Chatter) else b""
        self._end(run, msgspec.structs.replace(self._behaviour.outcome(run), heard=heard, session_state=state))

    def _stop(self, run: Run, kill_reason: str) -> None:
        stopped = RunEnded(run=run.order.run, error=kill_reason or "stopped", lost=bool(kill_reason))
        if run.pays and not kill_reason:
            run.stops = True
            self._after(_STOP, run, partial(self._end, run, stopped))
            return
        if run.work is None and run.order.saves and run.order.checkpoint is not None:  # it has just moved here
            with suppress(ZenmeshError):
                run.work = self._site.workspaces.open(run.order, self.shelf)
        if run.work is None:
            self._end(run, stopped)
        elif not run.stops:
            run.life, run.works, run.stops = run.life + 1, False, True
            self._after(self._behaviour.last_step(), run, partial(self._end, run, stopped))

    def _answered(self, run: Run, answer: AnswerEffect) -> None:
        if run.works and run.stepper is not None:
            run.stepper.take_effect(answer)
        elif run.works and answer.key in run.effects[:1]:
            run.granted.append((answer.key, answer.granted, answer.before))
            if run.payment is not None and answer.before != Before.DONE:
                self._pay_once(run, run.payment, answer)
                return
            if answer.granted:
                self._site.later(_DISK, partial(self._site.tell, EffectDone(run=answer.run, key=answer.key)))
            self._continue_after_effect(run)

    def _continue_after_effect(self, run: Run) -> None:
        run.effects, run.done = run.effects[1:], run.takes // 2
        self._work(run)

    def _ask(self, run: Run) -> None:
        _, timeout_ms, polls, _ = run.payment or Payment(0)
        self._site.tell(EffectAsked(run=run.order.run, key=run.effects[0], timeout_ms=timeout_ms, polls=polls))

    def _pay_once(self, run: Run, payment: Payment, answer: AnswerEffect) -> None:
        site, name = self._site, run.order.run
        order = payment.order or task_in(name)

        def finish() -> None:
            run.pays = False
            site.tell(EffectDone(run=name, key=answer.key))
            if run.stops:
                self._end(run, RunEnded(run=name, error="stopped"))
            else:
                self._continue_after_effect(run)

        def charge() -> None:
            site.charges.append(Charge(site.host, name, order))
            self._after(_DISK, run, finish)

        if not answer.granted and any(one.order == order for one in site.charges):
            finish()
        elif answer.before == Before.RUNNING:
            self._after(_POLL, run, partial(self._ask, run))
        elif answer.before == Before.UNCONFIRMED:
            self._end(run, RunEnded(run=name, error="the outcome of the payment is unknown"))
        else:
            run.pays = True
            self._after(payment.takes, run, charge)
            if payment.timeout_ms:  # the watchdog of `zenmesh.agent`, for a node that is paused
                self._after(payment.timeout_ms * MILLISECOND + SECOND, run, partial(self._watchdog, run))

    def _watchdog(self, run: Run) -> None:
        if run.pays:
            self._stop(run, "it ended with exit status 1")

    def _end(self, run: Run, *reports: msgspec.Struct, pause: int = 500) -> None:
        del self._runs[run.order.agent]
        run.ended = self._site.now()
        for report in reports:
            if run.work is not None and isinstance(report, RunEnded):
                self._site.tell(self._site.workspaces.close(run.work, report, self.shelf))
            else:
                self._site.tell(report)
        self._ready(pause, run.order.agent)

    def _ready(self, delay: int, agent: str) -> None:
        self._site.later(delay, partial(self._site.tell, AgentReady(agent=agent, type=agent.rpartition("-")[0])))

    def _after(self, delay: int, run: Run, act: Callable[[], None]) -> None:
        """Schedule the function `act` to be called after `delay`.

        The call is skipped if the agent process that was executing `run` has ended by then.
        """
        life = run.life

        def due() -> None:
            if self._runs.get(run.order.agent) is run and run.life == life:
                act()

        self._site.later(delay, due)

    # coding agents

    def _open(self, run: Run) -> None:
        try:
            if run.order.works_on and run.order.files is None:
                root, start = self.shelf.pack({"project": b"main"}), Start(builds_on=run.order.builds_on)
                self._site.tell(BasePacked(run=run.order.run, root=root, start=start))
            run.work = self._site.workspaces.open(run.order, self.shelf) if run.order.saves else None
        except ZenmeshError as error:
            self._end(run, RunEnded(run=run.order.run, error=str(error), lost=True))
        else:
            self._work(run)

    def _step(self, run: Run, work: Work, *, saves: bool) -> None:
        site = self._site
        if run.listener is not None:
            run.listener.listen(work)
        if run.order.max_tokens is not None and run.spends and not self._pay(run, run.order.max_tokens):
            self._after(
                _DISK, run, partial(self._end, run, RunEnded(run=work.run, error="limit", out_of_tokens=True))
            )
            return
        work.add(step_at(site.host, site.now()))
        self._after(_STEP, run, partial(self._step, run, work, saves=run.order.saves_meanwhile))
        if saves:
            with suppress(ZenmeshError):
                files, state = site.workspaces.pack(work, self.shelf)
                site.tell(RunSaved(run=work.run, files=files, state=state))

    def _pay(self, run: Run, limit: int) -> bool:
        """Add the tokens for one agent step to the run's usage, as the model gateway would.

        Return False, without adding anything, if the run has already reached its token limit.
        """
        meters, allowed = self._site.workspaces.spent.setdefault(run.order.task, []), run.order.allowed.tokens
        if run.meter is None:
            run.meter = len(meters)
            meters.append(0)
        if meters[run.meter] >= (limit if allowed is None else min(limit, allowed)):
            return False
        meters[run.meter] += STEP_TOKENS
        self._site.tell(RunUsage(run=run.order.run, input_tokens=meters[run.meter], output_tokens=0))
        return True

    def _recover(self, agent: str) -> None:
        """After a node restart, report the outcome of the agent's last run again.

        The node may have stopped before it persisted the first report.
        """
        workspaces = self._site.workspaces
        work = workspaces.last[agent]
        lost = RunEnded(run=work.run, error="its node ended", lost=True)
        self._site.tell(work.ended or workspaces.close(work, lost, self.shelf))
        self._ready(self._behaviour.load, agent)

    # directories

    def _make_branch(self, order: MakeBranch) -> None:
        self._site.later(_GIT, partial(self._site.tell, self._site.workspaces.make_branch(order)))

    def _carry_out(self, order: msgspec.Struct) -> None:
        answer = self.shelf.carry_out(order)
        if answer is not None:
            self._site.tell(answer)

    def _freeze(self, name: str) -> None:
        """Stop the run `name` and make the final copy of its files, in preparation for a move to another node."""
        for run in self._of(name):
            if run.order.checkpoint is not None and not run.takes:  # it moves again before it has started
                self._restore(run, run.order.checkpoint)
        for run in self._movable(name):
            run.done, run.pays = run.done_at(self._site.now()), False
            run.life, run.works, run.frozen, run.breaks = run.life + 1, False, True, False
        self._copy(name, final=True)

    def _copy(self, name: str, *, final: bool) -> None:
        found, tell = self._movable(name), self._site.tell
        if not found:
            tell(RunCopied(run=name, error="the run has ended", final=final))
            return
        try:
            files = found[0].files(self._site.now())
            root, size = self.shelf.pack(files), sum(map(len, files.values()))
        except ZenmeshError as error:
            tell(RunCopied(run=name, error=str(error), final=final))
        else:
            tell(RunCopied(run=name, root=root, size=size, final=final))

    def _restore(self, run: Run, checkpoint: bytes) -> None:
        try:
            files = self.shelf.unpack(checkpoint)
        except ZenmeshError as error:
            self._end(run, RunEnded(run=run.order.run, error=str(error), lost=True), pause=self._behaviour.load)
        else:
            run.takes, run.done, run.effects = msgspec.json.decode(files["plan"])
            run.sane = files["seal"] == _seal(run.order.task, files["plan"])
            self._open(run)
