"""Delivers the outcomes of steps to a task's function one at a time, in the order of its history.

    recorded outcomes ──► stored results without a position ──► new steps start ──► their outcomes, as they are stored

Between two deliveries the code around the step runs until it waits, in the first attempt too. The function therefore
reacts to each outcome in the same way in every attempt, for example by cancelling the loser of a race. There is no
background task, because trio has none: each step waits for its own turn, and then wakes the next. Wherever this
module stops waiting, or delivers an outcome out of order, it reports that.
"""

from __future__ import annotations

import heapq
import itertools
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_requests import StepRequests
from zenmesh.agent.common.waiting import Runner, Signal, settle
from zenmesh.agent.errors import Failed, Interrupted, unstored
from zenmesh.agent.replay.events import CANCELLED, OK, SKIPPED, STARTED, Entry, Key
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.idle import IsOwn, await_idle, is_loop_idle

_RACE_PATIENCE = 6  # giving up on a concurrent step stops the task, and its branch may only be sleeping
_THREAD_S = 0.005  # how long a thread has to react to an outcome, before another thread receives the next
_MAX_UNBROKEN = 16  # outcomes that a function may receive before its event loop can poll its timers and sockets

Rank = tuple[int, int]  # orders the outcomes that have no position


@dataclass(eq=False)
class Turn:
    """One use of a step, call, question or named sleep, until the function has received its outcome."""

    key: Key
    runner: Runner
    cannot_wait: bool  # it blocks the event loop that would ask for the steps before it
    is_around: IsOwn  # whether code with one of some contexts encloses it, instead of being another step's
    recorded: Entry | None = None  # its outcome in the history, until that is delivered
    new: Entry | None = None  # its outcome in this attempt, until that is delivered
    rank: Rank | None = None
    is_delivering: bool = False
    may_be_nested: bool = False  # see `Entry`
    after: str = ""  # see `Entry`
    may_be_inserted: bool = False  # it is an ordinary step that edited code may have added
    is_inserted: bool = False  # see `Entry`
    place: str = ""  # see `Entry`
    is_new: bool = False  # this attempt has started it
    failures: int = 0  # how many the function had received when this began
    began: float = field(default_factory=time.monotonic)
    signal: Signal = field(default_factory=Signal)

    @property
    def name(self) -> str:
        return self.key[-1][0]


class Turns:
    """The steps that are in progress, and the order in which they may continue. `attempt.changes` guards it."""

    def __init__(
        self,
        attempt: Attempt,
        requests: StepRequests,
        store: HistoryStore,
        patience_s: float,
        report: Callable[[str, bool], None],
    ) -> None:
        self.trio_task: Any = None  # the one that runs the function
        self.progress = 0  # counts the deliveries of earlier attempts' outcomes
        self._attempt = attempt
        self._requests = requests
        self._store = store
        self.patience_s = self._base_patience_s = patience_s
        self._report = report
        self._idle_s: float | None = patience_s  # None once the function has been found never to wait
        self._positions: dict[Key, int] = {}  # of the recorded outcomes
        self._furthest = -1, ""  # the position and the name of the latest of them that has been delivered
        self._progress_at = 0.0
        self._last_thread = 0
        self._unbroken = 0
        self._open: dict[Key, Turn] = {}
        self._recorded: OrderedDict[Entry, None] = OrderedDict()  # not delivered yet
        self._inside: dict[Key, list[Entry]] = {}  # the same entries, by each of their enclosing steps
        self._new: OrderedDict[Entry, None] = OrderedDict()
        self._looking: set[Turn] = set()  # those that may yet find a stored result
        self._found: list[tuple[Rank, int, Turn]] = []  # a heap; a turn without a rank has left it
        self._held: list[Turn] = []
        self._saving: set[Turn] = set()  # those that are waiting for `store`
        self._numbers = itertools.count()

    @property
    def is_replaying(self) -> bool:
        return bool(self._recorded)

    def count_open(self) -> int:
        return len(self._open)

    def begin(self, entries: list[Entry]) -> None:
        """Start replaying these entries."""
        entries = [entry for entry in entries if not entry.is_inserted]
        self._recorded = OrderedDict.fromkeys(entries)
        outcomes = (entry for entry in entries if entry.kind not in (STARTED, CANCELLED) and not entry.overtakes)
        self._positions = {entry.key: position for position, entry in enumerate(outcomes)}
        for entry in entries:
            for length in range(1, len(entry.key)):
                self._inside.setdefault(entry.key[:length], []).append(entry)
        self._note_progress()

    def open(self, turn: Turn) -> None:
        self._open[turn.key] = turn
        self._looking.add(turn)

    def attach(self, turn: Turn) -> None:
        """Find a turn's recorded outcome, once the history is loaded."""
        start, outcome = (self._store.history.ordered.get((turn.key, is_start)) for is_start in (True, False))
        turn.recorded = outcome if outcome in self._recorded else None
        is_inside = (outer := self._open.get(turn.key[:-1])) is not None and outer.is_inserted
        turn.is_inserted = (outcome is not None and outcome.is_inserted) or (is_inside and turn.may_be_inserted)
        if start is not None and start in self._recorded:
            del self._recorded[start]
            self._note_progress()
            self._wake_next()

    def close(self, turn: Turn) -> None:
        del self._open[turn.key]
        self._looking.discard(turn)
        self.drop_inside(turn)
        self._leave(turn)

    def drop_inside(self, turn: Turn) -> list[Entry]:
        """Stop waiting for the entries inside a step whose function will not run any further, and return them."""
        dropped = self._inside.pop(turn.key, [])
        for entry in dropped:
            self._recorded.pop(entry, None)
            if (inner := self._open.get(entry.key)) is not None and inner.recorded is entry:
                self._unrecord(inner)
        return dropped

    def on_store_changed(self) -> None:
        for turn in self._saving:
            turn.signal.set()
        self._wake_next()

    # waiting

    async def await_store(self, turn: Turn, is_ready: Callable[[], bool]) -> None:
        """Wait until the history has been read or written as far as `is_ready` requires."""
        try:
            while True:
                with self._attempt.changes:
                    self._check()
                    if is_ready():
                        return
                    self._saving.add(turn)
                await self._attempt.wait(turn.signal, turn.runner)
        finally:
            if turn in self._saving:
                with self._attempt.changes:
                    self._saving.discard(turn)

    async def await_cancellation(self, turn: Turn, seconds: float) -> None:
        """Wait for the function to cancel a step again. Return if it has not done so `seconds` after its turn."""
        with self._attempt.changes:
            self._looking.discard(turn)
            self._wake_next()
        await self._await(turn, lambda: turn.recorded is None or self._first() is turn.recorded)
        timer = Signal()  # only the end of the attempt sets it
        await self._attempt.wait(timer, turn.runner, 0 if turn.runner.blocks else seconds + self.patience_s)
        with self._attempt.changes:
            self._report(f"it has not cancelled step {turn.name!r}, as it did before", False)
            self._check()
            self._looking.add(turn)
            self._leave(turn)

    async def hold(self, turn: Turn) -> None:
        """Delay a step until the function has received all earlier outcomes, since it may then cancel the step."""

        def may_start() -> bool:
            if is_replaying := bool(self._recorded or self._looking or self._first_found()):
                self._held.append(turn)
            return not is_replaying

        with self._attempt.changes:
            self._looking.discard(turn)
            self._wake_next()
            is_needed = turn.recorded is not None or turn.key in self._inside  # the replay continues inside it
        if not (is_needed or self._requests.is_first_attempt):
            await self._await(turn, may_start)

    async def deliver(self, turn: Turn, outcome: Entry, index: int | None = None) -> None:
        """Wait until the function may receive an outcome. `index` orders it if the borrower had already stored it."""
        store, turn.is_delivering = self._store, True
        if turn.recorded is not None:
            await self._await(turn, lambda: turn.recorded is None or self._first() is turn.recorded)
            with self._attempt.changes:
                is_replayed = turn.recorded is not None and turn.recorded.kind == outcome.kind
                if is_replayed:
                    self._check_position(turn)
                if turn.recorded is not None:
                    self._leave(turn)
                if is_replayed:
                    return
        with self._attempt.changes:
            self._rank(turn, outcome, index)
        if turn.rank is not None:
            await self._await(turn, lambda: not (self._recorded or self._looking) and self._first_found() is turn)
        with self._attempt.changes:
            self._check_position(turn)
            outcome.is_concurrent, outcome.overtakes = not self._is_alone(turn), turn.cannot_wait and bool(self._new)
            outcome.may_be_nested, outcome.is_inserted = turn.may_be_nested, turn.is_inserted
            if not (turn.is_inserted and (turn.key, False) in store.history.ordered):
                store.add(outcome, is_derivable=self._is_derivable(turn, outcome))
            turn.new, self._new[outcome], required = outcome, None, store.required
        await self.await_store(turn, lambda: store.stored >= required)
        await self._await(turn, lambda: self._first() is outcome)
        with self._attempt.changes:
            self._leave(turn)

    async def _await(self, turn: Turn, may_continue: Callable[[], bool]) -> None:
        """Wait until `may_continue` holds, and the rest of the function has reacted to what it has received."""
        is_settled = False
        while not (turn.cannot_wait or turn.is_inserted):
            with self._attempt.changes:
                self._check()
                is_ready, progress = may_continue(), self.progress
            if is_ready and is_settled:
                return
            if is_ready:
                await self._settle(turn)
                is_settled = progress == self.progress
                continue
            is_settled = False
            waited_s = time.monotonic() - max(self._progress_at, turn.began)
            is_timed = self._recorded or turn.runner.blocks
            with self._attempt.changes:
                patience_s = self._choose_patience(turn)
            seconds = max(patience_s - waited_s, self._base_patience_s / 10) if is_timed else None
            if not await self._attempt.wait(turn.signal, turn.runner, seconds) and progress == self.progress:
                with self._attempt.changes:
                    self._lose_patience(turn)
        self._check()

    async def _settle(self, turn: Turn) -> None:
        if turn.runner.blocks:
            if self._last_thread not in (0, threading.get_ident()):
                await self._attempt.wait(Signal(), turn.runner, _THREAD_S)
            return
        self._unbroken = (self._unbroken + 1) % _MAX_UNBROKEN
        if self._unbroken and len(self._open) == 1 and is_loop_idle():  # no code has anything to react to
            return
        if self._idle_s is None:
            await settle(self._attempt)
        elif (
            not await await_idle(self._attempt, turn.is_around, self.trio_task, self._idle_s)
            and self._idle_s is not None
        ):
            self._idle_s = None
            self._report(f"it was still busy outside its steps when it received the outcome of {turn.name!r}", False)

    def _check(self) -> None:
        self._attempt.check_running()
        if self._store.error:
            raise unstored(Failed(self._store.error))

    # the order

    def _first(self) -> Entry | None:
        return next(iter(self._recorded or self._new), None)

    def _check_position(self, turn: Turn) -> None:
        """Report a recorded outcome that is being delivered after one that originally followed it."""
        if (position := self._positions.pop(turn.key, None)) is None:
            return
        if position < self._furthest[0]:
            self._report(f"it has received the outcome of {self._furthest[1]!r} before that of {turn.name!r}", True)
            self._check()
        self._furthest = max(self._furthest, (position, turn.name))

    def _first_found(self) -> Turn | None:
        while self._found and self._found[0][2].rank is None:
            heapq.heappop(self._found)
        return self._found[0][2] if self._found else None

    def _rank(self, turn: Turn, outcome: Entry, index: int | None) -> None:
        """Give an outcome of an earlier attempt its preferred position. A new outcome has none."""
        history = self._store.history
        if outcome.kind == OK:
            position = None if index is None else history.rank(turn.name)
        else:
            position = kept[0] if (kept := history.kept_failure(turn.key)) else None
        turn.rank = (0, position) if position is not None else None if index is None else (1, index)
        if turn.rank is not None:
            heapq.heappush(self._found, (turn.rank, next(self._numbers), turn))
        self._looking.discard(turn)
        self._wake_next()

    def _is_alone(self, turn: Turn) -> bool:
        return len(self._open) == sum(turn.key[: length + 1] in self._open for length in range(len(turn.key)))

    def _is_derivable(self, turn: Turn, outcome: Entry) -> bool:
        """Return True if a replay would deliver this outcome at the same point without its entry."""
        is_ranked = turn.rank is not None and turn.rank[0] == 0
        has_handlers = bool(self._store.history.handlers)  # a cleanup must know how far to replay
        return (
            outcome.kind == OK
            and not (outcome.paths or outcome.causes or outcome.is_inserted or outcome.cancellations or has_handlers)
            and (is_ranked or not outcome.is_concurrent)
        )

    def _leave(self, turn: Turn) -> None:
        """Remove a turn's outcome from the order, and let the next one continue."""
        if turn.recorded is not None or turn.rank is not None:
            self._note_progress()
        if turn.recorded is not None:
            self._recorded.pop(turn.recorded, None)
        if turn.new is not None:
            del self._new[turn.new]
        turn.recorded = turn.new = turn.rank = None
        self._last_thread = threading.get_ident()
        self._wake_next()

    def _note_progress(self) -> None:
        self.progress += 1
        self._progress_at = time.monotonic()

    def _wake_next(self) -> None:
        if (first := self._first()) is not None and (owner := self._open.get(first.key)) is not None:
            owner.signal.set()
        if self._recorded or self._looking:
            return
        if (found := self._first_found()) is not None:
            found.signal.set()
            return
        held, self._held = self._held, []
        for turn in held:
            turn.signal.set()

    def give_up(self) -> bool:
        """Stop waiting for the function to ask for the next recorded step. Return False if nothing waits for that."""
        is_awaited = self._held or any(turn.is_delivering or turn.recorded for turn in self._open.values())
        if not (is_awaited and self._recorded and next(iter(self._recorded)).key not in self._open):
            return False
        if (added := next(filter(self._can_insert, self._open.values()), None)) is not None:
            added.is_inserted = True
            added.signal.set()
            return True
        with suppress(Interrupted):  # a warning has stopped the attempt
            self._skip_recorded()
        return True

    def _find_race(self) -> Entry | None:
        """Return the next recorded outcome if the function has not asked for it, and it may have decided a race."""
        first = next((one for one in self._recorded if one.kind != STARTED and not one.may_be_nested), None)
        if first is None or not first.is_concurrent or first.kind == CANCELLED or first.key in self._open:
            return None
        return first if first.is_sleep or not first.is_lenient else None

    def _can_insert(self, turn: Turn) -> bool:
        """Return True if the function may be waiting for an added step before it starts a recorded race."""
        is_added = turn.may_be_inserted and not (turn.recorded or turn.new or turn.is_inserted)
        return is_added and self._is_alone(turn) and self._find_race() is not None

    def _choose_patience(self, turn: Turn) -> float:
        if self._can_insert(turn):
            return self._base_patience_s
        return self._base_patience_s * _RACE_PATIENCE if self._find_race() else self.patience_s

    def _lose_patience(self, turn: Turn) -> None:
        """Handle a step that has waited for a while, during which the replay has made no progress."""
        first = self._first()
        if self._can_insert(turn):
            turn.is_inserted = True
        elif self._recorded and first is not None and first.key not in self._open:
            self._skip_recorded()
        elif turn.runner.blocks and self._requests.is_idle and (first is None or first.kind != CANCELLED):
            turn.cannot_wait = True  # the step before it belongs to an event loop that is waiting for this thread

    def _skip_recorded(self) -> None:
        """Stop following the history, because edited code no longer asks for its next step."""
        if (first := self._find_race()) is not None:
            self._report(f"it has not asked for the concurrent step {first.name!r} in time", False)
            self._check()
        entries, self._recorded = self._recorded, OrderedDict()
        for key in dict.fromkeys(entry.key for entry in entries):
            self._store.add(Entry(SKIPPED, key), is_derivable=True)
        for entry in entries:
            if entry.kind != STARTED and (turn := self._open.get(entry.key)) is not None:
                self._unrecord(turn)
        self._note_progress()
        self._wake_next()

    def _unrecord(self, turn: Turn) -> None:
        if turn.recorded is not None and turn.is_delivering:
            self._looking.add(turn)  # until it has a rank
        turn.recorded = None
        turn.signal.set()
