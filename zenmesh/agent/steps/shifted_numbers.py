"""Stops a replay in which an edit has added, removed or moved one of the steps that share a name.

Their numbers shift, so each would receive another's result. An edit may also replace a step's function, which is
harmless. The numbers have shifted only if a function now has a number that another one had.
"""

from __future__ import annotations

import itertools

from zenmesh.agent.attempt.step_requests import Answer, StepRequests
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.replay import Replay
from zenmesh.agent.steps.name_claims import add_number, remove_number
from zenmesh.codes import Code, Coded


class ShiftedNumbers:
    """The check for one attempt. It identifies a function by the hash in `StepData.record`."""

    def __init__(self, replay: Replay, requests: StepRequests) -> None:
        self._replay = replay
        self._requests = requests
        self._replaced: set[tuple[str, str]] = set()  # each name and stored function that another has replaced
        self._stored: dict[str, set[str]] = {}  # the functions of the stored steps, by name

    async def check(self, name: str, record: str, stored: Answer | None, runner: Runner) -> None:
        """Call this before an ordinary step runs, or receives the `stored` result."""
        function = _read_function(record)
        earlier = _read_function(stored.get("captures", "")) if stored else ""
        if not function or function == earlier:
            return
        stem = remove_number(name)
        is_edited = bool(stored and earlier and self._replay.store.code not in stored["captures"])
        if is_edited:
            self._replaced.add((stem, earlier))
        if (stem, function) in self._replaced or (is_edited and function in await self._list_stored(stem, runner)):
            text = (
                f"an edit has added, removed or moved one of the steps named {stem!r}. They are numbered in order, so"
                " one would receive the result of another. Give a new step its own name, and keep the others in place"
            )
            remedy = Remedy("give those steps the results of others", "Correct the code")
            self._replay.stop(Coded(Code.OUTCOME_CHANGED, text), remedy=remedy)

    async def _list_stored(self, stem: str, runner: Runner) -> set[str]:
        if stem not in self._stored:
            functions = set()
            for number in itertools.count(1):
                if (found := await self._requests.peek(add_number(stem, number), runner)) is None:
                    break
                functions.add(_read_function(found.get("captures", "")))
            self._stored[stem] = functions
        return self._stored[stem]


def _read_function(record: str) -> str:
    return record.partition(":")[0].rpartition(".")[0]
