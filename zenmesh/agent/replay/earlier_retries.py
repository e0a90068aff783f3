"""Interprets the tries that ended in zenmesh 0.11 or earlier, so that a retry that has begun keeps its path."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence

from zenmesh.agent.replay.events import (
    ACTED,
    CALLED,
    CANCELLED,
    ERROR,
    RAISING,
    RESUMED,
    SAVED,
    STARTED,
    STOPPED,
    UNSTORED,
    Entry,
)
from zenmesh.agent.replay.retry_rules import Verdict


def judge_earlier(
    entries: Sequence[Entry],
    failures: set[Entry],
    end: Entry,
    once_only: set[str],
    calls: Mapping[str, Entry],
    find_follower: Callable[[Entry], str | None],
) -> Verdict:
    """Like `retry_rules.judge`. `find_follower` returns the next action after a failure, in any try."""
    verdict = Verdict(_failures_to_keep(entries, end, once_only))
    reactions: dict[str, str] = {}  # by failed step: an action in its `except` block
    later: dict[str, list[str]] = {}  # the next two calls by group, and the next two actions or answers by ""
    raised = set(end.raised)
    for entry in reversed(entries):
        if entry.kind in (STARTED, ACTED, CALLED):
            reactions.update((name, entry.name) for name in entry.causes if name != entry.name)
        if entry.kind in (STARTED, ACTED, CALLED) or entry.is_answer:
            others = [name for name in later.get(entry.group, ()) if name != entry.name]
            later[entry.group] = [entry.name, *others[:1]]
        elif entry in failures and entry not in verdict.kept and (entry.kind != UNSTORED or entry.name in raised):
            call = calls.get(entry.name)
            followers = [*later.get("", ()), *(later.get(call.group, ()) if call else ()), find_follower(entry)]
            if end.is_batch and (entry.name in raised or entry.kind == CANCELLED):
                followers = []
            if follower := reactions.get(entry.name) or next((one for one in followers if one != entry.name), None):
                verdict.blocked[entry] = follower
    return verdict


def _failures_to_keep(entries: Sequence[Entry], end: Entry, once_only: set[str]) -> set[Entry]:
    """Return the failures that the next try must see again, because the code may have acted on them.

    For example, if a second card was charged after the first was declined, a retry must not charge the first. This
    is assumed for a failure that did not end the try, if a once-only step started in its `except` block, or if one
    started after it and before whatever stopped the try. A function that raises its own exception may be reporting
    the failures that it has collected, so those are forgotten, unless `end` is cautious. A strict agent also keeps
    the failure of a once-only step that has a fallback, even if that failure ended the try. An answer counts like a
    once-only step, but only if a later step's failure ended the try.
    """
    starts = [entry for entry in entries if entry.kind in (STARTED, ACTED)]
    handled = {name for entry in starts for name in entry.causes} - _ending(starts, end)
    if end.is_strict:
        handled.update(_handled_by_fallbacks(entries, once_only))
    kept = {entry for entry in entries if entry.is_failure and entry.name in handled}
    if end.kind == RESUMED:  # the saved state does not reflect what came after it
        unsaved = entries if end.is_cautious else itertools.takewhile(_is_not_save, reversed(entries))
        kept.update(one for one in unsaved if one.is_failure)
    fatal = (index for index, entry in enumerate(entries) if entry.kind in RAISING and entry.name in end.causes)
    was_stopped = end.is_cautious or end.kind in (CANCELLED, STOPPED, RESUMED)
    stop = next(fatal, None)
    keeps_answered = end.keeps_answered and stop is not None
    started_later: set[str] = set()
    for entry in reversed(entries if stop is None and was_stopped else entries[: stop or 0]):
        if entry.kind in (STARTED, ACTED) or (keeps_answered and entry.is_answer):
            started_later.add(entry.name)
        elif entry.is_failure and len(started_later) > (entry.name in started_later):
            kept.add(entry)
    return kept


def _handled_by_fallbacks(entries: Sequence[Entry], once_only: set[str]) -> list[str]:
    """Return the failed steps that were handled by a successful action in a once-only step's `except` block."""
    errors = {entry.key for entry in entries if entry.kind == ERROR}
    actions = (entry for entry in entries if entry.is_action and entry.key not in errors)
    return [name for one in actions if (once_only & set(one.causes)) - {one.name} for name in one.causes]


def _ending(starts: Iterable[Entry], end: Entry) -> set[str]:
    """Return the steps whose failures have ended a try.

    An `except` block that raises `Failed` without `from` may report the failure, or a later problem in its fallback.
    The former is assumed only for an ordinary step, and not if `end` is cautious.
    """
    assumed = set() if end.is_cautious else set(end.causes) - {entry.name for entry in starts}
    return assumed | set(end.raised)


def _is_not_save(entry: Entry) -> bool:
    return entry.kind != SAVED
