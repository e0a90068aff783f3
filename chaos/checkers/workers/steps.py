"""Once an agent has been told that a step is stored, every later attempt at the task receives the same result.

A task is exempt if its borrower's swarm has a Byzantine host or a damaged disk. What a Byzantine lender tells its
agents is ignored.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.workers.effects import is_covered
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.effects.agent_io import AnswerStep, StepAsked
from lending.protocol.lender.roster import task_in
from mesh.protocol.effects import Effect, Instruct
from mesh.protocol.events import InEvent, Notice
from zenmesh.agent_contract import SESSION_STATE


class StepsKept(Checker):
    """Checks that a stored step never changes or gets lost. It reads only what agents send and receive."""

    name = "steps-kept"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._stored: dict[tuple[str, str], bytes] = {}  # by task and step name
        # By host, run and call: an unanswered request, and whether its step was already stored when it was sent.
        self._asked: dict[tuple[str, str, int], tuple[StepAsked, bool]] = {}

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if type(event) is Notice and type(asked := event.body) is StepAsked and asked.name != SESSION_STATE:
            was_stored = (task_in(asked.run), asked.name) in self._stored
            self._asked[process.host.name, asked.run, asked.call] = asked, was_stored

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        answer = effect.order if isinstance(effect, Instruct) else None
        if not isinstance(answer, AnswerStep) or answer.error:
            return
        asked, was_stored = self._asked.pop((process.host.name, answer.run, answer.call), (None, False))
        if asked is None or not (process.host.honest and is_covered(world, answer.run)):
            return
        task, result = task_in(answer.run), answer.result or asked.result
        if result is None:
            if was_stored:
                yield f"{asked.name!r} of task {task[:8]} was stored, but a later lookup did not find it"
        elif (first := self._stored.setdefault((task, asked.name), result.value)) != result.value:
            yield f"{asked.name!r} of task {task[:8]} changed from {first!r} to {result.value!r}"
