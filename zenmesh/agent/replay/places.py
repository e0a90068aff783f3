"""Notices when unchanged code takes another branch, even among ordinary steps, which have no entries in the history.

Each step outside other steps is stored with its *place*: hashes of the program's code, of the last saved value, and
of the outcome that preceded it. Before a new step starts, the borrower is asked which steps it has at the same place.
If the function does not ask for one of those, it has left its path. Edited code has other places, and may add steps.
"""

from __future__ import annotations

import zlib
from typing import NamedTuple

from zenmesh.agent.attempt.step_requests import StepRequests
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.replay.events import DISPLACED, Entry, Key
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.warnings import Warnings
from zenmesh.agent_contract import AT_PLACE, is_reserved
from zenmesh.codes import Code, Coded

_DECIDE = 'Decide in a step, as in `if task.step("choose", choose):`'
_RUN_ANYWAY = "run the new step, in addition to the recorded ones"


class Place(NamedTuple):
    """Where the function has asked for a step."""

    code: str = ""
    saved: str = ""
    after: str = ""  # empty for a step that began beside another, because their order may differ

    def __str__(self) -> str:
        return ":".join(self)

    @classmethod
    def parse(cls, text: str) -> Place:
        return cls(*text.split(":")[:3])


class Places:
    """The places of one attempt. `attempt.changes` guards it. `asked` is that of `PathChecks`."""

    def __init__(self, store: HistoryStore, warnings: Warnings, asked: set[str], *, has_state: bool) -> None:
        self.has_other_state = False  # the function keeps its progress in files of its own too
        self._store = store
        self._warnings = warnings
        self._asked = asked
        self._has_state = has_state
        self._saved = ""
        self._resumed_from = ""
        self._after = _hash(None)
        self._is_after_new = False  # the preceding outcome is new, so nothing can be stored after it
        self._has_moved_on = False  # from the saved value that the attempt has resumed from

    @property
    def current(self) -> Place:
        return Place(self._store.code, self._saved, self._after)

    @property
    def is_resuming(self) -> bool:
        """Whether the attempt has resumed from a saved value, and has not saved another."""
        return self._has_state and bool(self._saved) and self._saved == self._resumed_from

    def note_saved(self, digest: str) -> None:
        """Record that the function has read or saved the value with this hash."""
        if digest != self._saved:
            self._saved, self._after = digest, _hash(None)
            self._resumed_from = self._resumed_from or digest

    def note_outcome(self, key: Key, recorded: str, *, is_failure: bool, is_new: bool) -> None:
        """Record an outcome that the function has received. `recorded` is the stored place of its step."""
        if not (recorded and self.is_resuming and Place.parse(recorded).saved != self._saved):
            self._has_moved_on |= self.is_resuming and (is_new or bool(recorded))
            self._after, self._is_after_new = _hash((key[-1][0], is_failure)), is_new

    async def find_stored(self, place: Place, requests: StepRequests, runner: Runner) -> list[str]:
        """Return the steps that earlier attempts have started at a place."""
        if self._has_state and (self.has_other_state or not place.saved):  # it has skipped unknown steps
            return []
        names = list(self._store.history.at_place.get(str(place), ()))
        if not self._is_after_new and requests.may_have_unread_steps:
            names += (await requests.request("get_step", AT_PLACE + str(place), runner)).get("value", ())
        return names

    def find_displaced(self, stored: list[str]) -> str | None:
        """Return a step that the function should have asked for before a new one. `stored` is from `find_stored`."""
        names = (name for name in (*self._store.history.displaced, *stored) if name not in self._asked)
        return next((name for name in names if not self._warnings.is_accepted(_describe_displaced(name))), None)

    def find_missed_question(self) -> str | None:
        """Return a question or a wait for a message that unchanged code should have reached before any new step."""
        for name, place in () if self._has_state else self._store.history.waits.items():
            if name not in self._asked and Place.parse(place).code == self._store.code:
                return name
        return None

    def check_new_step(self, name: str, stored: list[str], *, advises_leniency: bool = False) -> None:
        """Report a step that is about to start, although the function has not reached a recorded one."""
        advice = _DECIDE + f". If the path does not depend on {name!r}, pass strict=False to it" * advises_leniency
        if (question := self.find_missed_question()) is not None:
            text = (
                f"{name!r} would start before {_describe_wait(question)}, which an earlier attempt reached without it"
            )
            remedy = Remedy("run the new step, and apply the answer to whatever it produces", "Correct the code")
            self._warnings.issue(Coded(Code.STALE_ANSWER, f"{text}. {advice}"), remedy=remedy)
        elif (displaced := self.find_displaced(stored)) is not None:
            if displaced not in self._store.history.displaced:  # an edit would otherwise end the check
                self._store.note(Entry(DISPLACED, ((displaced, 0),)))
            text = f"{_describe_displaced(displaced)}. It would start {name!r} instead. {advice}"
            remedy = Remedy(_RUN_ANYWAY, f"Make the code reach {displaced!r} before any new strict step")
            self._warnings.issue(Coded(Code.PATH_CHANGED, text), remedy=remedy)

    def check_found(self, name: str, recorded: str, *, is_numbered: bool) -> None:
        """Report a resumed attempt that takes a step from before its saved value for a new one with the same name.

        It may repeat the steps that prepare its work, but not once it has continued that work. The number of an
        unnamed call starts again in any case.
        """
        place = Place.parse(recorded)
        if not (recorded and self.is_resuming and place.saved != self._saved):
            return
        if is_numbered or (self._has_moved_on and place.code == self._store.code):
            text = (
                f"{name!r} has received the outcome of a step with the same name from before the last `task.save`."
                ' Use a distinct name for each call, as in `name=f"pay {number}"`'
            )
            remedy = Remedy("use the earlier outcome, without running the step", "Correct the code")
            self._warnings.issue(Coded(Code.OUTCOME_CHANGED, text), remedy=remedy)


def _describe_wait(name: str) -> str:
    return f"the wait for the message {name.split(':', 4)[-1]!r}" if is_reserved(name) else f"the question {name!r}"


def _describe_displaced(name: str) -> str:
    return f"the task has taken a different path, which does not lead to the recorded step {name!r}"


def _hash(value: object) -> str:
    return f"{zlib.crc32(ascii(value).encode()):08x}"
