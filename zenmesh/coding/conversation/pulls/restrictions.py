"""Make a fix obey the `--exclude`, `--to` and spending limits of the conversations behind a pull request."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import zenmesh.client.listing as listing
from zenmesh.client import notes
from zenmesh.client.client import Client
from zenmesh.client.restrictions import CAPS
from zenmesh.client.submission import as_list
from zenmesh.coding.conversation.conversation import Conversation, limits_after
from zenmesh.coding.conversation.pulls.authorship import Authorship, changes_of
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.notes import PushRecords
from zenmesh.errors import UsageError, ZenmeshError
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.store import Chunks

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

_SEARCHED = 200  # the most recently active conversations


def conversations_behind(client: Client, to: Destination) -> list[TaskInfo]:
    """Return the last turn of each conversation that has worked on an open pull request, newest first.

    The user may have pushed with git, which leaves no record. A conversation therefore also counts if it ran on the
    pull request's branch, or if the pull request contains its work.
    """
    assert to.open is not None
    session, found = client._session, []
    tips = "--ignore-missing", to.remote_commit, f"refs/heads/{to.local_branch}", f"^{to.base_commit}"
    commits = [changes_of(to.top, one) for one in git.run(to.top, "rev-list", *tips, "--").stdout.decode().split()]
    for row in islice(listing.rows(session, None), _SEARCHED):
        last = row["last_turn"]
        if _directory_in(to.top, last, session.chunks):
            has_pushed = any(one.url == to.open.url for one in PushRecords(to.top, row["id"]).read().values())
            turns = listing.show(session, row["id"], results=False)["turns"]
            is_on_branch = listing.branch_of(last) == to.local_branch
            if has_pushed or is_on_branch or Authorship(to.top, turns, session.chunks()).has_work_in(commits):
                found.append(last)
    return found


def restrict(conversation: Conversation, turns: Sequence[TaskInfo], top: Path) -> None:
    """Add the restrictions of `turns` to a conversation's options. The strictest value wins. Raises UsageError."""
    own = [conversation.info()["last_turn"]] if conversation.id else []
    if all(turn["id"] in [one["id"] for one in own] for turn in turns):
        return
    options: dict[str, Any] = dict(conversation.options)
    chunks = conversation._client._session.chunks
    chosen = conversation._directory or next((origin.directory for origin in map(_origin_of, own) if origin), top)
    place = os.path.realpath(chosen)
    for turn in (*own, *turns):
        limits, lenders = limits_after(turn), notes.recall(turn).to
        options |= {name: min(limits[name], options.get(name) or limits[name]) for name in CAPS if name in limits}
        if lenders:
            options["to"] = [one for one in as_list(options.get("to")) or lenders if one in lenders]
            options.setdefault("despite_block", ())
            if not options["to"]:
                raise UsageError(
                    f"no lender may fix this pull request: task {turn['id'][:8]} worked on it and allows only"
                    f" {', '.join(lenders)}, which your other restrictions rule out. Use `zenmesh task submit --to`"
                )
        if turn not in own and (origin := _origin_of(turn)):
            below = os.path.relpath(place, _directory_in(top, turn, chunks) or origin.directory)
            options["exclude"] = list(dict.fromkeys([*as_list(options.get("exclude")), *_excludes(origin, below)]))
    conversation.options = cast(Any, options)


def _directory_in(top: Path, turn: TaskInfo, chunks: Callable[[], Chunks]) -> Path | None:
    """Return the directory in the working tree `top` that a turn worked on, or None if it is for another project.

    A turn that was sent from another worktree or clone is recognized by its commit.
    """
    if (origin := _origin_of(turn)) is None:
        return None
    with suppress(ZenmeshError), as_directory_error():  # an old turn's files may have expired
        sent = BaseTree(bytes.fromhex(turn["sent_files"] or ""), chunks())
        if sent.record and sent.record.head and git.commit_of(top, sent.record.head):
            return top / os.fsdecode(sent.tree.prefix)
    return Path(origin.directory) if Path(origin.directory).is_relative_to(top) else None


def _excludes(origin: origins.Origin, below: str) -> list[str]:
    """Return patterns that exclude at least what `origin` excludes, for a directory at the relative path `below`."""
    patterns = [one for one in (origin.rules.exclude if origin.rules else origin.exclude) if not one.startswith("!")]
    if below == ".":
        return patterns
    return [f"**/{one.lstrip('/').removeprefix(below + '/')}" for one in patterns]


def _origin_of(turn: TaskInfo) -> origins.Origin | None:
    return origins.recall(bytes.fromhex(sent)) if (sent := turn.get("sent_files")) else None
