"""The state of a task that compares other tasks' results, and the rule that picks the winner."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import Check
from lending.protocol.effects.check_io import Size
from mesh.protocol.messages import Bytes32, Natural
from zenmesh import results


class Verdict(StrEnum):
    """The check status of one candidate's result in a comparison."""

    WORKING = "working"
    CHECKING = "checking"
    PASSED = "passed"
    OWN_TESTS = "own_tests"  # it passes only with its own changes to the tests
    FAILED = "failed"
    NOT_RUN = "not_run"  # the setup failed, or the check could not run
    UNCHANGED = "unchanged"
    NO_RESULT = "no_result"


class Candidate(Struct, array_like=True, kw_only=True):
    """One result in a comparison. This record is kept even after the tasks that it refers to are removed."""

    task: str
    type: str
    swarm: str = ""
    usage: Usage = NO_USAGE
    claimed: bool | None = None  # whether its lender reported that the check passed
    size: Size | None = None
    checks: tuple[str, ...] = ()  # the IDs of the tasks that check it
    verdict: Verdict = Verdict.WORKING
    why: str = ""
    check: Check | None = None  # the check of all its changes, run in this node's sandbox

    @property
    def is_open(self) -> bool:
        return self.verdict in (Verdict.WORKING, Verdict.CHECKING)

    @property
    def rank(self) -> tuple[int, ...]:
        """The candidate's sort key. The candidate with the lowest key wins.

        Doubtful changes rank last, such as a change that deletes tests or touches only tests. Among equally
        trustworthy changes, the smallest wins. Lines added to tests do not count towards a change's size.
        """
        size = self.size or Size()
        # Without a local check, guess from whether tests were changed.
        needs_own_tests = self.verdict is Verdict.OWN_TESTS if self.check else size.test_files > 0
        doubts = size.unreadable_files > 0, needs_own_tests, size.deleted_tests > 0, size.files == size.test_files
        return *doubts, size.added + size.removed - size.added_to_tests, size.files, self.usage.micro_usd


class Comparison(Struct, array_like=True, kw_only=True):
    """The state of a comparison between task results.

    If `best_of` is set, the comparing task starts its own attempts as candidates. Otherwise the candidates are
    existing tasks that the user specified.
    """

    best_of: Natural = 0
    types: tuple[str, ...] = ()
    candidates: tuple[Candidate, ...] = ()
    start: Bytes32 | None = None  # the changes of earlier tasks that all candidates began with
    no_sandbox: str = ""  # why this node ran no checks itself, and trusted the lenders

    @property
    def winner(self) -> Candidate | None:
        """The passing candidate with the best rank. None until all candidates are judged."""
        passing = (one for one in self.candidates if one.verdict in (Verdict.PASSED, Verdict.OWN_TESTS))
        return None if self.open else min(passing, key=lambda one: one.rank, default=None)

    @property
    def open(self) -> list[Candidate]:
        return [one for one in self.candidates if one.is_open]

    @property
    def could_not_check(self) -> bool:
        """True if the check could not run on any of the results, probably because the sandbox lacks a tool."""
        verdicts = {one.verdict for one in self.candidates} - {Verdict.UNCHANGED, Verdict.NO_RESULT}
        return verdicts == {Verdict.NOT_RUN}

    @property
    def progress(self) -> str:
        if not self.candidates:
            return "testing the setup in your local sandbox first"
        verdicts = [one.verdict for one in self.candidates]
        working, checking = verdicts.count(Verdict.WORKING), verdicts.count(Verdict.CHECKING)
        counts = {"running": working, "being checked": checking, "judged": len(verdicts) - working - checking}
        return "attempts: " + ", ".join(f"{count} {what}" for what, count in counts.items() if count)

    def again(self) -> Comparison:
        """Return a copy with the same candidates and no verdicts."""
        candidates = tuple(Candidate(task=one.task, type=one.type) for one in self.candidates)
        return Comparison(best_of=self.best_of, types=self.types, candidates=candidates, start=self.start)

    def row(self) -> results.Comparison:
        winner = self.winner
        return {
            "winner": None if winner is None else winner.task,
            "no_sandbox": self.no_sandbox or None,
            "candidates": list(map(_row, self.candidates)),
        }


def _row(one: Candidate) -> results.Candidate:
    size = one.size or Size()
    return {
        "task": one.task,
        "type": one.type,
        "swarm": one.swarm or None,
        "verdict": one.verdict.value,
        "why": one.why or None,
        "lender_says_passed": one.claimed,
        "checks": list(one.checks),
        "files": size.files,
        "added": size.added,
        "removed": size.removed,
        "test_files": size.test_files,
        "deleted_tests": size.deleted_tests,
        "tests": list(size.tests),
        "unreadable_files": size.unreadable_files,
        "unreadable": list(size.unreadable),
        "cost": one.usage.cost_shown() if one.usage.total else None,
    }
