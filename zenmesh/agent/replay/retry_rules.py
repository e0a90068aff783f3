"""Decides what the next try does about the failed steps of a try that has ended.

A try is one run of the function, or of a step that contains others.

    The failure                     was followed by                        The next try
    ended the try                   a step in its handler, or an action    stops: that may have been a rollback
                                    anything else                          runs the step again
    was handled                     any step                               replays the failure
    may have been collected, since  an action, an answer, or a step in     replays the failure
    the try raised its own error    its handler
                                    only other ordinary steps              runs the step again

If a step runs again, the try must still ask for the steps that followed its failure. Those with strict=False never
count as following anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from zenmesh.agent.replay.events import CALLED, CANCELLED, ERROR, FAILED, OK, RAISING, RESUMED, Entry, Key

# The kinds of step that can follow a failure. The group of a call is another.
_STEP, _ACTION, _ANSWER = "step", "action", "answer"


@dataclass
class Verdict:
    """What the next try does. It runs any failed step that is not listed."""

    kept: set[Entry] = field(default_factory=set)  # the failures that it replays
    blocked: dict[Entry, str] = field(default_factory=dict)  # those at which it stops, with the step that followed
    expected: list[Entry] = field(default_factory=list)  # the steps that it must ask for again


def judge(entries: Sequence[Entry], failures: set[Entry], end: Entry) -> Verdict:
    """Decide whether the next try replays, reruns or stops at each failure. `end` is how this try ended."""
    if end.kind == RESUMED:  # the saved state may reflect any of them
        return Verdict({one for one in failures if one.is_failure})
    verdict, steps = Verdict(), list(_list_steps(entries))
    handlers = {name: one.name for _, one in reversed(steps) for name in one.causes if name != one.name}
    actions = {one.name for one in entries if one.is_action}
    groups = {one.name: one.group for one in entries if one.kind == CALLED}
    raised, context = set(end.raised), set() if end.raised else set(end.context)
    may_be_collected = end.kind in (FAILED, ERROR) and not (raised or context or end.is_final)
    fatal = next((index for index, one in enumerate(entries) if one in failures and one.name in raised), len(entries))
    first_rerun = len(entries)
    for index, followers in _find_followers(entries, failures, steps):
        failure = entries[index]
        handler = handlers.get(failure.name)
        action = followers.get(_ACTION) or followers.get(groups.get(failure.name, ""))
        if failure.name in raised:
            is_kept, blocker = False, handler or (None if end.is_batch else action)
        elif failure.kind == CANCELLED and end.is_batch and index > fatal:  # its task group has cancelled it
            is_kept, blocker = False, None
        elif action or _ANSWER in followers:
            is_kept, blocker = True, None
        elif failure.name in context:
            is_kept, blocker = False, handler
        else:
            is_final = not may_be_collected or failure.name in actions
            is_kept, blocker = bool(handler or (followers and is_final)), None
        if is_kept and failure.is_failure:
            verdict.kept.add(failure)
        elif blocker:
            verdict.blocked[failure] = blocker
        elif not end.is_batch:
            first_rerun = min(first_rerun, index)
    later = (one for position, one in steps if position > first_rerun and one.key[:-1] == end.key)
    verdict.expected = [one for one in later if one.kind == OK and not (one.causes or one.is_answer)]
    return verdict


def _list_steps(entries: Sequence[Entry]) -> Iterator[tuple[float, Entry]]:
    """Yield the entries of the steps that may have had an effect, and where they began relative to the failures."""
    latest: dict[str, int] = {}
    for index, entry in enumerate(entries):
        if entry.kind in RAISING:
            latest[entry.name] = index
        elif (entry.kind in (OK, CALLED) or entry.is_action) and not entry.is_lenient:
            yield latest.get(entry.began_before, index) - 0.5, entry


def _find_followers(
    entries: Sequence[Entry], failures: set[Entry], steps: list[tuple[float, Entry]]
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield each failure's index, and the next step of each kind that began after it, within its enclosing step."""
    steps = sorted(steps, key=lambda one: one[0])
    # By enclosing step, kind and branch. Two branches suffice: a failure ignores only the uses of its own name.
    later: dict[Key, dict[str, list[tuple[str, str]]]] = {}
    for index in reversed(range(len(entries))):
        while steps and steps[-1][0] > index:
            step = steps.pop()[1]
            kind = _ACTION if step.is_action else _ANSWER if step.is_answer else step.group or _STEP
            for depth, (branch, _) in enumerate(step.key):
                known = later.setdefault(step.key[:depth], {}).setdefault(kind, [])
                known[:] = [(branch, step.name), *(one for one in known if one[0] != branch)][:2]
        if (failure := entries[index]) in failures:
            found = later.get(failure.key[:-1], {}).items()
            yield (
                index,
                {kind: name for kind, known in found for branch, name in known[::-1] if branch != failure.name},
            )
