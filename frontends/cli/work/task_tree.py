"""Prints a task's tree of attempts, steps, questions and subtasks, for `task show`."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from frontends.cli.console import clean, say, show_text
from frontends.text.costs import usd_cell
from frontends.text.times import duration_text
from wire.text import shortened
from zenmesh import Rejected, Task, UsageError
from zenmesh.common.times import time_text

if TYPE_CHECKING:
    from zenmesh.results import TaskTree, TreeEntry

MAX_NAME = 40  # characters
NAME_END = 26  # characters that are kept from the end of a long step name
MAX_NOTE = 100
MAX_ALIKE = 10  # more sibling subtasks than this with the same type and state are folded
SHOWN_ALIKE = 3


def with_tree(task: Task) -> dict[str, object]:
    """Return a task's row, with its tree unless the command runs inside a task."""
    try:
        return {**task.info, "tree": task.tree()}
    except (UsageError, Rejected):  # a task's socket
        return dict(task.info)


def show_tree(tree: TaskTree) -> None:
    """Print one line for each entry, followed by the traceback."""
    entries, today = _folded(tree), time.strftime("%Y-%m-%d ")
    errors = {entry["task"]: entry["error"] or "" for entry in entries if entry["kind"] == "task"}
    rows = [
        [
            branch + _name(entry),
            "reused" if entry["reused"] else entry["state"].replace("_", " "),
            _started(entry).removeprefix(today),
            _duration(entry),
            usd_cell(entry["cost"]) or "",
            _note(entry, errors.get(entry["task"], "")),
        ]
        for branch, entry in zip(_branches(entries), entries, strict=True)
    ]
    rows = [[clean(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        say("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True) if width).rstrip())
    if tree["truncated"] or len(entries) < len(tree["entries"]):
        say(f"some steps or subtasks are omitted. To list the subtasks: zenmesh task list --parent {tree['id'][:8]}")
    _show_failure(tree)


def _folded(tree: TaskTree) -> list[TreeEntry]:
    """Return the entries, with one entry in place of most subtasks of each large fan-out.

    A subtask is never folded if it contains an open question, a failure's origin or an unfinished once-only action.
    """
    entries = tree["entries"]
    alike: defaultdict[object, list[int]] = defaultdict(list)
    ancestors: list[int] = []
    notable: set[int] = set()
    for index, entry in enumerate(entries):
        ancestors[entry["depth"] :] = [index]
        needs_user = (entry["kind"], entry["state"]) in (("question", "waiting"), ("once", "unfinished"))
        if needs_user or entry["task"] == tree["failed_in"]:
            notable.update(ancestors)
        if entry["kind"] == "task":
            alike[tuple(ancestors[:-1]), entry["name"], entry["state"], entry["reused"]].append(index)
    summaries: dict[int, list[TreeEntry]] = {}
    for group in (group for group in alike.values() if len(group) > MAX_ALIKE):
        if rest := [index for index in group[SHOWN_ALIKE:] if index not in notable]:
            summaries |= {index: [] for index in rest} | {rest[0]: [_summarize([entries[index] for index in rest])]}
    shown: list[TreeEntry] = []
    folded_depth = None
    for index, entry in enumerate(entries):
        if folded_depth is None or entry["depth"] <= folded_depth:
            folded_depth = entry["depth"] if index in summaries else None
            shown += summaries.get(index, [entry])
    return shown


def _summarize(subtasks: Sequence[TreeEntry]) -> TreeEntry:
    """Return an entry without an ID that stands for several subtasks, and has their total cost."""
    first, costs = subtasks[0], [one["cost"] for one in subtasks if one["cost"]]
    summary = first.copy()
    summary.update({"task": "", "name": f"{len(subtasks)} more {first['name']}", "started_ms": None, "error": None})
    if costs:
        summary["cost"] = total = costs[0].copy()
        total["usd"] = sum(one["usd"] or 0 for one in costs) or None
        total["unpriced_tokens"] = sum(one["unpriced_tokens"] for one in costs)
    return summary


def _show_failure(tree: TaskTree) -> None:
    origin = next((entry for entry in tree["entries"] if entry["task"] == tree["failed_in"]), None)
    is_subtask = origin is not None and origin["task"] != tree["id"]
    if is_subtask or tree["traceback"]:
        say("")
    if origin is not None and is_subtask:
        say(f"the failure began in the subtask {origin['name']} ({origin['task'][:8]})")
    show_text(tree["traceback"] or "")


def _branches(entries: Sequence[TreeEntry]) -> Iterator[str]:
    """Yield the lines that connect each entry to its parent."""
    has_sibling, later = [], set[int]()
    for entry in reversed(entries):
        has_sibling.append(entry["depth"] in later)
        later = {depth for depth in later if depth < entry["depth"]} | {entry["depth"]}
    indents: list[str] = []
    for entry, continues in zip(entries, reversed(has_sibling), strict=True):
        del indents[entry["depth"] :]
        yield "".join(indents) + ("├─ " if continues else "└─ ") if entry["depth"] else ""
        indents.append(("│  " if continues else "   ") if entry["depth"] else "")


def _name(entry: TreeEntry) -> str:
    name = " ".join(entry["name"].split())
    if entry["kind"] in ("step", "once") and len(name) > MAX_NAME:  # the end usually has the tool's name or an ID
        name = f"{name[: MAX_NAME - NAME_END - 1]}…{name[-NAME_END:]}"
    name = _brief(name, MAX_NAME)
    if not entry["task"]:
        return f"… {name}"
    if entry["kind"] == "task":
        session = f" in session {_brief(entry['session'], MAX_NAME)}" if "session" in entry else ""
        return f"{'start ' if entry.get('detached') else ''}{name} {entry['task'][:8]}{session}"
    return name if entry["kind"] == "attempt" else f"{entry['kind']} {name}"


def _started(entry: TreeEntry) -> str:
    at_ms = entry["started_ms"]
    return "" if at_ms is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at_ms / 1000))


def _duration(entry: TreeEntry) -> str:
    if entry["started_ms"] is None or ("first_try" in entry and entry["first_try"] == entry["last_try"]):
        return ""
    ms = max(0, (entry["ended_ms"] or time.time() * 1000) - entry["started_ms"])
    return f"{ms:.0f} ms" if ms < 1000 else f"{ms / 1000:.1f} s" if ms < 60_000 else duration_text(ms / 1000)


def _note(entry: TreeEntry, error_of_task: str) -> str:
    """Return where an attempt ran, an answer, a message or a task's error. An error is shown only once."""
    error = entry["error"] or ""
    if entry["kind"] == "attempt":
        release = f", release {entry['release']}" if entry["release"] else ""
        cause = "" if error_of_task.startswith(error) else f": {_brief(error, MAX_NOTE)}"
        return f"{_runner(entry)}{release}{cause}"
    if entry["kind"] == "question" and entry["result"]:
        return f"answer{_origin(entry)}: {_brief(entry['result'], MAX_NOTE)}"
    if entry.get("for_caller"):
        return "sent to the caller"
    if entry["kind"] == "message":
        return _brief(error or entry["result"] or "", MAX_NOTE)
    if "first_try" in entry:
        return f"{_tries(entry)}: {_brief(error, MAX_NOTE)}"
    return _brief(error, MAX_NOTE) if entry["depth"] else ""


def _tries(entry: TreeEntry) -> str:
    first, last = entry["first_try"], entry["last_try"]
    tries = f"try {last}" if first == last else f"tries {first}-{last}"
    return f"{tries}, next at {time_text(entry['next_try_ms'])}" if "next_try_ms" in entry else tries


def _runner(attempt: TreeEntry) -> str:
    return f"{attempt['agent']} on {attempt['swarm']}" if attempt["agent"] else f"hosted by {attempt['swarm']}"


def _origin(question: TreeEntry) -> str:
    """Say who answered. A caller is named before its own text, so that it cannot pass for anyone else."""
    if (by := question.get("answered_by")) is None:
        return ""
    user = by["user"] and _brief(by["user"], MAX_NAME)
    if by["is_caller"]:
        return f" from the caller {by['swarm']}" + (f" (as {user!r})" if user else "")
    return f" from {user} at {by['swarm']}" if user else f" from {by['swarm']}"


def _brief(text: str, length: int) -> str:
    return shortened(" ".join(text.split()), length)
