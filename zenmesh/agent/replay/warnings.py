"""Reports that an attempt may have left its recorded path, and stops it unless its agent has `on_warning="warn"`.

A warning is stored twice. The borrower adds the copy in a reserved step to the task, and the copy in the history
tells later attempts what has happened. Its text identifies it, so that must be the same in every attempt.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_requests import Answer, StepRequests
from zenmesh.agent.errors import Failed
from zenmesh.agent.replay.events import WARNED, Entry
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.remedies import Remedy, describe_remedy
from zenmesh.agent_contract import MAX_WARNING, MAX_WARNINGS, WARNING, warning_id
from zenmesh.codes import Code, Coded

_FIRST_SENTENCE = re.compile(r"""(?:\B'[^']*'|"[^"]*"|(?!\. ).)*""")  # a quoted name may contain a full stop
_HARMLESS = (Code.MESSAGE_SKIPPED,)  # any sender can cause it, and the path is unchanged


class Warnings:
    """The warnings of one attempt. `when_loaded` calls a function with the task's lock, once the history is read."""

    def __init__(
        self,
        attempt: Attempt,
        requests: StepRequests,
        store: HistoryStore,
        when_loaded: Callable[[Callable[[], None]], None],
    ) -> None:
        self.are_fatal = True
        self.failure: Failed | None = None  # with which a warning has failed this attempt
        self.cause = ""  # the text of that warning
        self.issued: dict[str, Coded] = {}  # by text
        self.foreseen: dict[str, Coded] = {}  # see `foresee`
        self.earlier: set[str] = set()  # those that earlier attempts have continued after
        self.unconfirmed = 0  # how many the borrower has yet to store
        self._attempt = attempt
        self._requests = requests
        self._store = store
        self._when_loaded = when_loaded

    @property
    def has_stopped(self) -> bool:
        return self.failure is not None

    def is_accepted(self, text: str) -> bool:
        """Return True if a person has accepted this warning, or an earlier attempt has continued after it."""
        return _problem_in(text) in map(_problem_in, self._store.accepted | self._store.history.continued)

    def issue(
        self, warning: Coded, *, is_lasting: bool = False, remedy: Remedy | None = None, always_stops: bool = False
    ) -> None:
        """Report a warning. If it stops the attempt, the caller must call `Attempt.check` before it acts.

        A warning `is_lasting` if a retry would not detect its cause again. Later attempts then repeat it. One that
        `always_stops` ignores `on_warning`.
        """
        text = _shorten(warning)
        with self._attempt.changes:
            if text in self.issued or self._attempt.is_interrupted:
                return
            self.issued[text] = warning = Coded(warning.code, text)
            self._when_loaded(partial(self._record, warning, is_lasting, remedy, always_stops))
        _print(text)

    def foresee(self, warning: Coded) -> None:
        """Report a mistake that has done no harm yet, but would stop a replay. The test tools fail on it."""
        text = _shorten(warning)
        with self._attempt.changes:
            if text in self.foreseen or len(self.foreseen) >= MAX_WARNINGS or self._attempt.is_interrupted:
                return
            self.foreseen[text] = warning = Coded(warning.code, text)
            self._show(warning)
        _print(text)

    def repeat_earlier(self) -> None:
        """Issue the warnings that earlier attempts have continued after, since the result depends on them too."""
        for text, code in list(self._store.history.lasting_warnings.items()):
            self.earlier.add(text)
            self.issue(Coded(code, text), is_lasting=True)

    def _record(self, warning: Coded, is_lasting: bool, remedy: Remedy | None, always_stops: bool) -> None:
        text, attempt = str(warning), self._attempt
        is_fatal = (self.are_fatal or always_stops) and warning.code not in _HARMLESS and not self.is_accepted(text)
        stops = is_fatal and not attempt.is_interrupted
        if is_fatal != stops or (len(self.issued) > MAX_WARNINGS and not stops):
            return  # an attempt that is ending does not continue after it
        self._show(warning)
        if stops:
            self._store.exclude_previous_release()
        if stops or text not in self._store.history.lasting_warnings:
            stopped = warning_id(attempt.task_id, text) if stops else ""
            fields = {"code": str(warning.code), "text": text, "stopped": stopped}
            self._store.note(Entry(WARNED, warning={**fields, "is_lasting": is_lasting or not stops}))
        if stops:
            advice = describe_remedy(warning.code, attempt.task_id, remedy, is_lasting=is_lasting)
            self.cause, self.failure = text, Failed(f"{text}. {advice}", retry=False)
            attempt.abort(self.failure)

    def _show(self, warning: Coded) -> None:
        import hashlib

        self.unconfirmed += 1
        name = WARNING + hashlib.sha256(warning.encode()).hexdigest()[:16]
        fields = {"code": str(warning.code), "text": str(warning)}
        self._requests.send("put_step", name, self._on_shown, value=fields, kind="history")

    def _on_shown(self, answer: Answer) -> None:
        self.unconfirmed -= 1


def _print(text: str) -> None:
    with suppress(Exception):  # the function may have closed or replaced sys.stderr
        sys.stderr.write(f"warning: {text}\n")


def _problem_in(text: str) -> str:
    """Return a warning's first sentence, without its advice, which differs between releases."""
    return _FIRST_SENTENCE.match(_shorten(text))[0]  # type: ignore[index]


def _shorten(text: str) -> str:
    return text.encode(errors="replace").decode()[:MAX_WARNING]
