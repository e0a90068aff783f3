"""Explores every schedule of four queens and one twin, for a given number of views.

    found = explore(Plan(views=2, grain=Grain.EXCHANGE, doubled=0))
    found.schedules, found.states, found.violation

A view consists of three message exchanges (PRE_PREPARE, PREPARE, COMMIT). Every view except the first begins with an
additional VIEW_CHANGE exchange. Each exchange delivers the messages that the previous exchange produced, according to
a delivery pattern from `PATTERNS`. A pattern lasts for one or more exchanges (`Grain`). Undelivered messages are
lost, or stay in flight. After each view, all timers expire. Finally the network is fully reconnected, and the
replicas must decide a block.

Schedules that reach the same global state, including the messages in flight, are merged. The search is breadth-first,
and counts both the distinct states and the schedules.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from chaos.simulator.rules import Rules
from chaos.twins.explored_states import ExploredStates, Input, Letter, Meet, Submit, Tick
from chaos.twins.judging import Broken
from chaos.twins.patterns import CUTS, OPEN, PATTERNS, DeliveryPattern, spelled
from chaos.twins.queens import PROCESSES, TwinQueens
from wire.rng import Rng
from wire.time import MILLISECOND, seconds

_EXCHANGES = 3  # per view; a view that follows a view change has one more
_MOST_EXCHANGES = 16  # enough for all replicas to fall silent
_MOST_VIEWS = 8  # the most views that may fail in the final liveness check
_A_VIEW = seconds(100)  # longer than any view's timeout

State = tuple[tuple[int, ...], tuple[Letter, ...]]  # each process's state, and the messages in flight


class Step(NamedTuple):
    """One step of the search, which is tried once with each delivery pattern.

    `exchanges` is the number of rounds of message delivery in the step, and `patterns` lists the patterns to try. If
    `up` is true, all timers expire before the step.
    """

    up: bool
    exchanges: int
    patterns: tuple[DeliveryPattern, ...]


class Grain(StrEnum):
    """How long a message delivery pattern stays in effect: for a whole view, a phase, or one message exchange.

    With PHASE, each view uses two patterns. The first pattern is a network partition, and lasts until the end of
    PREPARE. The second pattern is unrestricted, and applies to COMMIT.
    """

    VIEW = "view"
    PHASE = "phase"
    EXCHANGE = "exchange"

    def steps(self, exchanges: int) -> list[tuple[int, tuple[DeliveryPattern, ...]]]:
        """Split a view's message exchanges into groups that each use a single delivery pattern.

        Return each group's length and the patterns to try for it.
        """
        match self:
            case Grain.VIEW:
                return [(exchanges, PATTERNS)]
            case Grain.PHASE:
                return [(exchanges - 1, CUTS), (1, PATTERNS)]
            case Grain.EXCHANGE:
                return [(1, PATTERNS)] * exchanges


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The search space: the number of views, how often the delivery pattern changes, and which queen has a twin.

    `doubled` is the index of that queen. Queen 0 leads the first view, and queen 1 the second.
    """

    views: int
    grain: Grain
    doubled: int
    among: tuple[DeliveryPattern, ...] = PATTERNS  # limits the search to these patterns
    late: bool = False  # undelivered messages stay in flight instead of being lost

    @property
    def steps(self) -> list[Step]:
        """The steps of the search, in order. Every view except the first starts with a view change."""
        steps: list[Step] = []
        for view in range(self.views):
            for number, (exchanges, patterns) in enumerate(self.grain.steps(_EXCHANGES + (view > 0))):
                chosen = tuple(pattern for pattern in patterns if pattern in self.among)
                steps.append(Step(view > 0 and number == 0, exchanges, chosen))
        return steps


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The result of a search. If a violation was found, `path` lists each step's delivery pattern."""

    plan: Plan
    schedules: int
    states: int
    minds: int
    reactions: int
    violation: Broken | None = None
    path: tuple[str, ...] = ()


@dataclass(slots=True)
class _Trail:
    """Records how the search reached a state.

    `count` is the number of schedules that lead to the state. `parent` and `pattern` are the previous state and the
    delivery pattern in the first such schedule.
    """

    count: int
    parent: State | None
    pattern: DeliveryPattern


class _Exploration:
    """The breadth-first search over the schedules of one plan."""

    def __init__(self, plan: Plan, rules: Callable[[Rng], Rules], on_progress: Callable[[int, int], None]) -> None:
        self._plan = plan
        self._queens = TwinQueens(plan.doubled, rules)
        self._states = ExploredStates(self._queens)
        self._honest = [process for process in range(PROCESSES) if self._queens.honest(process)]
        self._on_progress = on_progress
        self._now = 0
        self._layers: list[dict[State, _Trail]] = []

    def run(self) -> Found:
        violation: Broken | None = None
        path: tuple[str, ...] = ()
        try:
            self._begin()
            for number, step in enumerate(self._plan.steps):
                self._step(step)
                self._on_progress(number + 1, len(self._layers[-1]))
            self._end()
        except _BrokenAt as at:
            violation, path = at.broken, self._path(at)
        return Found(
            plan=self._plan,
            schedules=sum(trail.count for trail in self._layers[-1].values()),
            states=sum(map(len, self._layers)),
            minds=len(self._states.known),
            reactions=self._states.reactions,
            violation=violation,
            path=path,
        )

    def _begin(self) -> None:
        """Create the initial state of the search, in which each process has been given a transaction."""
        states: State = tuple(map(self._states.begin, range(PROCESSES))), ()
        submissions = [
            self._states.content(Submit(self._queens.transaction_of(process))) for process in range(PROCESSES)
        ]
        self._layers = [{self._local_inputs(states, submissions): _Trail(1, None, OPEN)}]

    def _step(self, step: Step) -> None:
        """Compute the next level of the breadth-first search, by applying each delivery pattern to each state."""
        began = self._now + (_A_VIEW if step.up else 0)
        following: dict[State, _Trail] = {}
        for state, trail in self._layers[-1].items():
            for pattern in step.patterns:
                self._now = began
                try:
                    reached = self._go(self._expire_timers(state) if step.up else state, pattern, step.exchanges)
                except Broken as broken:
                    raise _BrokenAt(broken, state, pattern) from broken
                known = following.get(reached)
                if known is None:
                    following[reached] = _Trail(trail.count, state, pattern)
                else:
                    known.count += trail.count
        self._layers.append(following)

    def _end(self) -> None:
        """Check liveness: in each final state, reconnect all processes and run views until a block is decided."""
        meet = self._states.content(Meet())
        states = {self._local_inputs(state, [meet] * PROCESSES): state for state in self._layers[-1]}
        for _ in range(_MOST_VIEWS):
            following: dict[State, State] = {}
            began = self._now
            for state, origin in states.items():
                self._now = began
                try:
                    reached = self._go(state, OPEN, _MOST_EXCHANGES)
                    self._now = began + _A_VIEW
                    if not self._all_decided(reached):
                        following.setdefault(self._expire_timers(reached), origin)
                except Broken as broken:
                    raise _BrokenAt(broken, origin, OPEN) from broken
            states, self._now = following, began + _A_VIEW
        for origin in states.values():
            what = f"no block was decided in {_MOST_VIEWS} views with a fully connected network"
            raise _BrokenAt(Broken("prompt", what), origin, OPEN)

    # one state

    def _go(self, state: State, pattern: DeliveryPattern, exchanges: int) -> State:
        for _ in range(exchanges):
            state = self._exchange(state, pattern)
        return state

    def _exchange(self, state: State, pattern: DeliveryPattern) -> State:
        """Deliver the in-flight messages that `pattern` allows, and return the resulting state."""
        states, letters = state
        self._now += MILLISECOND
        heard: list[list[Input]] = [[] for _ in states]
        missed: list[Letter] = []
        for letter in letters:
            source, target, content = letter
            if pattern[target] >> source & 1:
                heard[target].append((source, content))
            elif self._plan.late:
                missed.append(letter)
        return self._react(states, heard, missed)

    def _expire_timers(self, state: State) -> State:
        """Expire the timers of all processes."""
        return self._local_inputs(state, [self._states.content(Tick())] * PROCESSES)

    def _local_inputs(self, state: State, contents: list[int]) -> State:
        """Give each process a local input: a transaction, a tick or a reconnect."""
        states, letters = state
        return self._react(states, [[(process, content)] for process, content in enumerate(contents)], [*letters])

    def _react(self, states: tuple[int, ...], heard: list[list[Input]], under_way: list[Letter]) -> State:
        after: list[int] = []
        for before, inputs in zip(states, heard, strict=True):
            became, letters = self._states.react(before, tuple(inputs), self._now) if inputs else (before, ())
            after.append(became)
            under_way += letters
        self._states.judge.agree(self._states.known[after[process]].chain for process in self._honest)
        return tuple(after), tuple(dict.fromkeys(under_way))

    def _all_decided(self, state: State) -> bool:
        chains = [self._states.known[state[0][process]].chain for process in self._honest]
        return min(chain.height for chain in chains) > self._queens.founded.height

    def _path(self, at: _BrokenAt) -> tuple[str, ...]:
        """Return the delivery pattern of each step that led to the violation, including the step that failed."""
        path = [at.pattern]
        state: State | None = at.state
        for layer in reversed(self._layers):
            if state is not None and state in layer:
                trail = layer[state]
                path.append(trail.pattern)
                state = trail.parent
        return tuple(map(spelled, path[-2::-1]))


class _BrokenAt(Exception):
    """Raised when a search step violates an invariant.

    It records the step's starting `state` and delivery `pattern`.
    """

    def __init__(self, broken: Broken, state: State, pattern: DeliveryPattern) -> None:
        super().__init__(str(broken))
        self.broken = broken
        self.state = state
        self.pattern = pattern


def explore(
    plan: Plan,
    rules: Callable[[Rng], Rules] = Rules,
    on_progress: Callable[[int, int], None] = lambda step, states: None,
) -> Found:
    """Explore all schedules of a plan, stopping at the first violation.

    `on_progress` is called after each step with the step's number and the number of states reached.
    """
    return _Exploration(plan, rules, on_progress).run()
