"""Reads and writes a task's history, as numbered pages that the borrower stores like any other step.

Only one page is written at a time, so the stored history is always a prefix of the entries. An entry that a replay
can derive from the stored results is written only with the next one that it cannot. A task whose steps succeed one
after another therefore writes no page at all. A note has no position, so it is written without those entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from zenmesh.agent.attempt.step_requests import MAX_SMALL, Answer, StepRequests, size_of
from zenmesh.agent.replay.events import ERROR, EXCLUSIVE, OK, ONCE, STARTED, Entry
from zenmesh.agent.replay.history import History
from zenmesh.agent_contract import ACCEPTED, CANCELLED, NEEDS_CURRENT_RELEASE, page_name

_PAGE_BYTES = MAX_SMALL // 2  # a page is full at this size. A single entry may be larger
_STORED_REPEATS = 100  # further equal failures of a step are only counted, as in a loop that polls a service
_MAX_TIMES = 1000  # of a counted entry


class HistoryStore:
    """The history of one attempt's task. Its methods and `on_change` are called with the task's lock."""

    def __init__(self, requests: StepRequests, task_id: str, on_change: Callable[[], None]) -> None:
        self.history = History()
        self.code = ""  # identifies the program's source
        self.is_edited = False  # other code has written a page
        self.has_advanced = False  # this attempt has written an entry that has a position
        self.is_loaded = False
        self.is_read_only = False
        self.was_cancelled = False  # the task's key belongs to a task whose cancellation handlers were started
        self.accepted: set[str] = set()  # the warnings that a person has allowed the task to continue after
        self.first_tasks: dict[str, str] = {}  # by once-only action that may be unfinished: the task that began it
        self.error = ""  # why the history cannot be read or written
        self.required = 0  # how many of this attempt's entries must be stored before the function continues
        self.stored = 0
        self._requests = requests
        self._task_id = task_id
        self._on_change = on_change
        self._pages: list[Any] | None = None  # those read so far
        self._next_page = 0
        self._optional: list[Entry] = []  # the latest entries, which need not be stored yet
        self._unwritten: deque[Entry] = deque()
        self._is_writing = False
        self._last: Entry | None = None
        self._repeats = 0  # how often `_last` has repeated the entry before it

    @property
    def has_pages(self) -> bool:
        return self._next_page > 0

    def load(self) -> None:
        """Start reading the history, unless that has already begun."""
        if self._pages is None:
            self._pages = []
            self._requests.send("get_step", page_name(0), self._on_page)

    def add(self, entry: Entry, *, is_derivable: bool = False) -> None:
        """Append an entry, and start storing it unless a replay would derive it."""
        self.history.add(entry)
        if self.is_read_only:
            return
        was_counting = self._repeats >= _STORED_REPEATS
        self._repeats = self._repeats + 1 if self._last is not None and entry.repeats(self._last) else 0
        self._last = entry
        if self._optional and entry.repeats(self._optional[-1]) and self._optional[-1].times < _MAX_TIMES:
            self._optional[-1] = replace(self._optional[-1], times=self._optional[-1].times + 1)
        else:
            self._optional.append(entry)
        if self._repeats < _STORED_REPEATS and (was_counting or not is_derivable):
            self._require_all()

    def note(self, entry: Entry) -> None:
        """Append a note, and start storing it."""
        self.history.add(entry)
        if not self.is_read_only:
            self._require([entry])

    def exclude_previous_release(self) -> None:
        """Keep a 0.11 worker from continuing the task. A current borrower then chooses another lender."""
        if not (self.history.is_exclusive or self.is_read_only):
            self._requests.start("put_step", NEEDS_CURRENT_RELEASE, value=None, kind="history")
            self.note(Entry(EXCLUSIVE))

    def flush(self) -> bool:
        """Start storing the failures that were only counted. Return True if a replay has all that it needs."""
        if self._repeats >= _STORED_REPEATS:
            self._require_all()
        return self.stored >= self.required or bool(self.error)

    def _require_all(self) -> None:
        entries, self._optional = self._optional, []
        self.has_advanced |= bool(entries)
        self._require(entries)

    def _require(self, entries: list[Entry]) -> None:
        self._unwritten += entries
        self.required += sum(entry.times for entry in entries)
        self._write_next()

    # reading

    def _on_page(self, answer: Answer) -> None:
        assert self._pages is not None, "pages are requested only by `load`"
        if "error" in answer:
            self._fail(answer["error"])
        elif answer["found"]:
            self._pages.append(answer["value"])
            self._requests.send("get_step", page_name(len(self._pages)), self._on_page)
        else:
            self._next_page = len(self._pages)
            self._apply(self._pages)
            self._pages.clear()

    def _apply(self, pages: list[Any]) -> None:
        try:
            replaced = {number for page in pages for number in page.get("replaces", ())}
            owner = None
            for number, page in enumerate(pages):
                if number not in replaced:
                    self._apply_page(page, owner)
                    owner = page["task"]
        except (TypeError, ValueError, LookupError, AttributeError) as error:
            self._fail(f"the task's stored history is invalid ({type(error).__name__}: {error})")
            return
        if owner not in (None, self._task_id):
            self.history.change_task()
        self._read_acceptances(list(self.history.stops))

    def _read_acceptances(self, stopped: list[str]) -> None:
        def on_answer(answer: Answer) -> None:
            if "error" in answer:
                self._fail(answer["error"])
                return
            if answer["found"]:
                self.accepted |= self.history.stops[stopped[0]]
            self._read_acceptances(stopped[1:])

        if stopped:
            self._requests.send("get_step", ACCEPTED + stopped[0], on_answer)
        elif any(self.history.handlers.values()):
            self._requests.send("get_step", CANCELLED, self._finish_loading)
        else:
            self._finish_loading({"found": False})

    def _apply_page(self, page: dict[str, Any], previous_owner: str | None) -> None:
        if previous_owner not in (None, page["task"]):
            self.history.change_task()
        self.is_edited |= page.get("code") != self.code
        for entry in map(Entry.from_json, page["entries"]):
            if entry.times > _MAX_TIMES:
                raise ValueError("an entry is repeated too often")
            self.history.add(entry)
            if entry.kind in (ONCE, STARTED):
                self.first_tasks.setdefault(entry.name, str(page["task"]))
            elif entry.kind in (OK, ERROR):
                self.first_tasks.pop(entry.name, None)

    def _finish_loading(self, cancellation: Answer) -> None:
        if "error" in cancellation:
            self._fail(cancellation["error"])
        else:
            self.was_cancelled, self.is_loaded = cancellation["found"], True
            self._on_change()

    # writing

    def _write_next(self) -> None:
        if self._is_writing or self.error or self.stored >= self.required:
            return
        entries: list[dict[str, Any]] = []
        room = _PAGE_BYTES
        while self._unwritten:
            room -= size_of(data := self._unwritten[0].to_json())
            if entries and room < 0:
                break
            entries.append(data)
            self._unwritten.popleft()
        self._is_writing = True
        self._write({"task": self._task_id, "code": self.code, "entries": entries})

    def _write(self, page: dict[str, Any]) -> None:
        name = page_name(self._next_page)
        self._next_page += 1
        self._requests.send("put_step", name, partial(self._on_written, page), value=page, kind="history")

    def _on_written(self, page: dict[str, Any], answer: Answer) -> None:
        if "error" in answer:
            self._fail(answer["error"])
        elif answer["found"]:  # the last page of an earlier process arrived after this one had read the history
            self._write({**page, "replaces": [*page.get("replaces", ()), self._next_page - 1]})
        else:
            self._is_writing = False
            self.stored += sum(entry.get("times", 1) for entry in page["entries"])
            self._write_next()
            self._on_change()

    def _fail(self, error: str) -> None:
        self.error = error
        self._on_change()
