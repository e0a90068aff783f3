"""Registers each injected bug, with the settings of the scenarios that expose it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Cheat, Deceive, Lie, Restore, Silence, Twin
from chaos.scenarios.generator import generate
from chaos.scenarios.hosted import hosted_requests
from chaos.scenarios.scenario import Policy, Scenario
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from wire.rng import Rng

FEWEST = 3  # the smallest federation that can show a bug
WITH_A_LIAR, WITH_A_FORK = 4, 5  # the sizes that tolerate a hostile swarm
HOSTED_S = 10  # the length of a `hosted` scenario
HOSTILE = (Cheat, Deceive, Lie, Silence, Twin)  # actions whose host must not be in the core
Bug = TypeVar("Bug", bound=type[Rules] | Callable[[Running], None])


@dataclass(frozen=True, slots=True, kw_only=True)
class Canary:
    """An injected bug: its description (`what`), its `rules`, and the settings of the scenarios that expose it."""

    name: str
    what: str
    rules: Callable[[Rng], Rules]
    swarms: int = FEWEST
    govern: bool = False
    # Actions added to the random ones. All swarms are then members from the start, and every queen approves.
    plot: tuple[AnyAction, ...] = ()
    backup: bool = False  # with `plot`: s1 has a backup, and the seed still draws the late swarms and the votes
    core: tuple[str, ...] | None = None  # the hosts to heal; None: drawn by the seed
    # Whether swarms lend agents. None: drawn by the seed, unless one of the next three fields lists hosts.
    agents: bool | None = None
    lenders: tuple[str, ...] = ()  # hosts whose agents get only the tasks in `plot`
    coders: tuple[str, ...] = ()  # the hosts with coding agents; empty: drawn by the seed
    owners: tuple[str, ...] = ()  # the hosts that review changes; empty: drawn by the seed
    projects: tuple[str, ...] = ()  # the hosts that answer questions
    scattered: bool = False  # some hosts cannot be dialled, and addresses change
    relay: bool = False  # the scenario includes a relay
    base: Callable[[int, int], Scenario] | None = None  # replaces the random faults; takes the seed and `swarms`
    hosted: bool = False  # add `plot` to the `hosted` scenario instead of to random faults

    def scenario(self, seed: int) -> Scenario | None:
        """Return the scenario that tests this bug with the given seed, or None if the seed is unusable.

        The hosts in `self.core` must converge at the end of the run, so a seed that makes one of them hostile is
        unusable.
        """
        if self.base is not None:
            return replace(self.base(seed, self.swarms), canary=self.name)
        if self.hosted:
            short = hosted_requests(seed, self.swarms, HOSTED_S)
            if (short.expect or short.backups) and any(isinstance(action, Restore) for action in self.plot):
                return None
            return replace(short.with_actions(self.plot), canary=self.name, settle_s=60)
        backups = ("s1",) if self.backup else () if self.plot else None
        agents = False if self.lenders or self.coders or self.owners else self.agents
        drawn = generate(
            seed, self.swarms, govern=self.govern, backups=backups, agents=agents, scattered=self.scattered
        )
        if {*(self.core or ())} & {action.host for action in drawn.actions if isinstance(action, HOSTILE)}:
            return None
        planted = replace(drawn.with_actions(self.plot), canary=self.name, core=self.core, relay=self.relay)
        planted = replace(planted, projects=self.projects, agents=self.lenders or drawn.agents)
        planted = replace(planted, coders=self.coders, private=()) if self.coders else planted
        planted = replace(planted, owners=self.owners) if self.owners else planted
        return replace(planted, late=(), policy=Policy.APPROVE) if self.plot and not self.backup else planted


class _InjectedAtStart(Rules):
    """The correct rules, except that `inject` alters each node that has started."""

    def __init__(self, inject: Callable[[Running], None], rng: Rng) -> None:
        super().__init__(rng)
        self._inject = inject

    def booted(self, process: Running) -> None:
        self._inject(process)


CANARIES: dict[str, Canary] = {}


def canary(name: str, what: str, **settings: Any) -> Callable[[Bug], Bug]:
    """Register a bug: a function that alters a node that has started, or a subclass of `Rules`.

    `settings` are the remaining fields of `Canary`.
    """

    def register(bug: Bug) -> Bug:
        rules = bug if isinstance(bug, type) else partial(_InjectedAtStart, bug)
        CANARIES[name] = Canary(name=name, what=what, rules=rules, **settings)
        return bug

    return register
