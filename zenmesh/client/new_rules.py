"""Warn about unfinished tasks that contain files which the user has excluded since submitting them.

The node cannot read the user's ignore rules, so a retry or a queued step would still send those files unless the user
cancels it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from zenmesh.client.restrictions import own_excludes
from zenmesh.client.session import Session
from zenmesh.client.task import ENDED, _follow_excludes
from zenmesh.codes import Code, Coded
from zenmesh.errors import ZenmeshError
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.withdrawn import newly_excluded_files
from zenmesh.files.git.rules import Rules
from zenmesh.files.trees.errors import some

if TYPE_CHECKING:
    from zenmesh.results import PlanInfo

Row = Mapping[str, Any]


def warn_of_earlier_tasks(session: Session, sent: str) -> None:
    """Warn if unfinished tasks contain files that are now excluded.

    Only tasks from the same directory as the file tree `sent` are checked.

    Warns once each time the ignore rules change.
    """
    origin = origins.recall(bytes.fromhex(sent))
    with suppress(ZenmeshError):  # the new task is already submitted, so it must be returned to the caller
        if origin and origin.rules and _note_exclusions(session, place := Path(origin.directory), origin.rules):
            pages = (session.call("task/list", {"state": state, "results": False}) for state in ("QUEUED", "RUNNING"))
            rows = (row for page in pages for row in page["tasks"] if row.get("sent_files") != sent)
            for ids, names in _withdrawn(session, (row for row in rows if _is_from(place, row))):
                who = f"task {ids[0]} contains" if len(ids) == 1 else f"tasks {some(ids)} contain"
                session.warn(Coded(Code.NEWER_RULES, _text(who, names, "task cancel ID")))


def warn_of_open_steps(session: Session, plan: PlanInfo) -> None:
    """Warn if a plan's unfinished steps contain files that the user has excluded since submitting the plan.

    Only one step per repository is checked, because all steps for a repository receive the same files.
    """
    tasks = {step["origin"]: step["task"] for step in plan["steps"] if step["origin"] and step["state"] not in ENDED}
    with suppress(ZenmeshError):
        rows = [session.call("task/show", {"task": task, "peek": True}) for task in tasks.values()]
        for _, names in _withdrawn(session, rows):
            session.warn(
                Coded(Code.NEWER_RULES, _text("the unfinished steps contain", names, f"plan cancel {plan['name']}"))
            )


def _note_exclusions(session: Session, place: Path, rules: Rules) -> bool:
    """Return True if the exclusion rules for the directory `place` have changed since the last call.

    Only rules that apply to every task from that directory count. A digest of these rules is saved on disk for the
    next comparison. Returns False if there are no such rules.
    """
    patterns = own_excludes(ignored=session.restrictions is None)
    common = Rules(patterns, ignore_files=rules.ignore_files, other_ignore_files=rules.other_ignore_files)
    if not common.has_exclusions:
        return False
    note, digest = origins.state_directory() / "exclusions" / origins.name_of(place).hex(), origins.digest_of(common)
    with suppress(OSError):
        if note.read_bytes() == digest:
            return False
    origins.write_note(note, digest)
    return True


def _is_from(place: Path, row: Row) -> bool:
    """Return True if the task's files came from the directory `place`, or from a directory above or below it."""
    if not ((sent := row.get("sent_files")) and (origin := origins.recall(bytes.fromhex(sent)))):
        return False
    return place.is_relative_to(origin.directory) or Path(origin.directory).is_relative_to(place)


def _withdrawn(session: Session, rows: Iterable[Row]) -> Iterator[tuple[list[str], str]]:
    """Group the tasks by the files that they sent, and yield each group's short task IDs and newly excluded files."""
    by_root = defaultdict[str, list[Row]](list)
    for row in rows:
        if sent := row.get("sent_files"):
            by_root[sent].append(row)
    for sent, tasks in by_root.items():
        _follow_excludes(tasks[0])
        if names := newly_excluded_files(bytes.fromhex(sent), session.chunks()):
            yield [task["id"][:8] for task in tasks], names


def _text(who: str, names: str, command: str) -> str:
    return (
        f"{who} {names}, which your ignore rules now exclude: run `zenmesh {command}` to avoid sending the excluded"
        " files to more lenders"
    )
