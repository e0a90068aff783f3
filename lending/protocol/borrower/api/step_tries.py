"""The entries of a task's tree that have no stored result: failed tries, running steps and open questions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from lending.protocol.borrower.api.tree_entries import failure_entry, question_entry, running_entry, step_name
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.records.live import OpenStep
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.steps.step_errors import FailedTries
from zenmesh.agent_contract import BACKOFF, TIMER
from zenmesh.results import EntryKind, TreeEntry

_BACKOFF_OF_0_10 = "sleep: "


class StepTries:
    """Combines one task's failures, newest first, with its records and its lender's report."""

    def __init__(self, task: Task, failures: Sequence[FailedTries]) -> None:
        self._task = task
        self._failures = failures
        self._latest = {one.name: one for one in reversed(failures)}
        self._actions: dict[str, TreeEntry] = {}  # the once-only steps and actions
        self._done: set[str] = set()
        self._explained: set[str] = set()  # failed calls and timed-out questions, which have entries of their own

    def absorb(self, effect: Effect, entry: TreeEntry) -> bool:
        """Take note of a record's entry. Return True if the entry of a failed try replaces it."""
        name = step_name(self._task, effect)
        if effect.done:
            (self._explained if effect.step and effect.step.result.failed else self._done).add(name)
        if entry["kind"] != "once":
            return name.startswith(TIMER) and self._retried_step(effect.question) is not None
        self._actions[name] = entry
        return entry["state"] == "unfinished" and name in self._latest and self._latest[name].is_latest

    def entries(
        self, steps: Iterable[OpenStep], questions: Iterable[AskedQuestion], wall_ms: int
    ) -> Iterator[tuple[TreeEntry, str]]:
        """Yield the entries, each with its run if that is known. Call this after `absorb` has seen every record."""
        next_ms = {}
        for step in steps:
            if step.name in self._done:  # it has ended since the report
                continue
            if step.started_ms > wall_ms:
                next_ms[step.name] = step.started_ms
            elif (action := self._actions.get(step.name)) is not None and action["state"] == "running":
                action["started_ms"] = step.started_ms
            else:
                yield running_entry(self._task, step, self._kind(step.name)), self._task.run
        for question in questions:
            if question.is_timer and (name := self._retried_step(question.text)) is not None:
                next_ms[name] = question.expires_ms
            else:
                yield question_entry(question), ""
        for tries in reversed(self._failures):
            if tries.name not in self._explained:
                entry = failure_entry(self._task, tries, self._kind(tries.name))
                if tries is self._latest[tries.name] and tries.name in next_ms:
                    entry["next_try_ms"] = next_ms[tries.name]
                yield entry, tries.run

    def _kind(self, name: str) -> EntryKind:
        return "once" if name in self._actions else "step"

    def _retried_step(self, timer_text: str) -> str | None:
        """If a timer is the backoff of a step whose failure is listed, return the step's name."""
        names = (timer_text.removeprefix(one) for one in (BACKOFF, _BACKOFF_OF_0_10) if timer_text.startswith(one))
        return next((name for name in names if name in self._latest), None)
