"""Choose the files that a plan's steps start from: those of the previous run, or the user's current files.

The node reuses a finished step only if the step's input has exactly the same root hash as before. That hash also
covers modification times, the commit and the plan file itself, so it can change even if the project's files have not.
If only those details differ, the previous run's root hash is sent again. It is also sent again if the user asked to
keep the previous files (`keep_base`).

After a failover, the previous run's files may have been sent from another machine. The local clone is then treated as
their source directory.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from zenmesh.client.session import Session
from zenmesh.common.manifest import shown
from zenmesh.common.waiting import resolve
from zenmesh.errors import Rejected, UsageError
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.git_sending import differing_paths
from zenmesh.files.borrower.withdrawn import newly_excluded_files
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commits import Sent
from zenmesh.files.git.rules import Rules
from zenmesh.files.trees.errors import DirectoryError, as_directory_error, some
from zenmesh.files.trees.store import root_of

if TYPE_CHECKING:
    from zenmesh.results import PlanStepInfo


class Bases:
    """Decides whether a plan's steps start from the files of its previous run or from the user's current files.

    If `keep` is true, the previous files are reused even if the user's files have changed. `keep` can also be a
    function that makes this decision. The function receives a description of the user's changes, and is called only
    if those changes would cause a completed step to run again.
    """

    def __init__(
        self,
        session: Session,
        plan_file: Path,
        last_run: Sequence[PlanStepInfo],
        *,
        keep: bool | Callable[[str], bool],
    ) -> None:
        self._session, self._plan_file, self._last_run = session, plan_file, last_run
        self._keep = not callable(keep) and keep
        self._decide = keep if callable(keep) else None

    def choose(self, repo: Path, origin: str, now: str, steps: Sequence[str]) -> dict[str, dict[str, str]]:
        """Return the `files` and `origin` fields for each of a repository's steps.

        `now` is the root hash of the repository's current files.
        """
        rows = [row for row in self._last_run if row["origin"] == origin]
        rows = rows or [row for row in self._last_run if row["origin"]]
        last = {row["name"]: root for row in rows if (root := self._root_of(row["task"]))}
        named = {root for name, root in last.items() if name in steps}
        stays = {
            root
            for root in dict.fromkeys(last.values())
            if root == now or (self._is_of(repo, root, now, may_adopt=root in named) and self._stays(repo, root, now))
        }
        kept = {
            row["name"]: {"files": last[row["name"]], "origin": row["origin"] or origin}
            for row in rows
            if last.get(row["name"]) in stays
        }
        newest = next(reversed(kept.values()), {"files": now, "origin": origin})
        return {name: kept.get(name, newest) for name in steps}

    def _is_of(self, repo: Path, last: str, now: str, *, may_adopt: bool) -> bool:
        """Return True if the files of the plan's previous run came from the repository `repo`.

        `last` is the root hash of those files, and `now` is the root hash of the repository's current files.

        The previous run may have been submitted from a clone on another machine. If `may_adopt` is true, that run's
        files are accepted and recorded as coming from `repo`, so that the ignore rules of `repo` apply to them. This
        requires `repo` to contain the commit that the files were based on. If that commit is missing and the user
        asked to keep the previous files, UsageError is raised.
        """
        old, new = bytes.fromhex(last), bytes.fromhex(now)
        if (note := origins.recall(old)) is not None:
            return note.directory == os.path.realpath(repo)
        if not may_adopt:
            return False
        try:
            with as_directory_error():
                chunks = self._session.chunks()
                was, here = (root_of(root, chunks).checkout for root in (old, new))
                head = (BaseTree(old, chunks).record or Sent()).head
        except DirectoryError:  # the node no longer stores these files
            return False
        if was is None or here is None or was.prefix != here.prefix:
            return False
        if head and not git.commit_of(repo, head):
            if not self._keep:
                return False
            raise UsageError(
                f"{repo} does not contain commit {head[:12]}, on which the plan's previous run was based: fetch it,"
                " or rename the plan to rerun all steps"
            )
        origins.copy(new, old)
        return True

    def _root_of(self, task: str) -> str | None:
        with suppress(Rejected, UsageError):  # it was removed
            root: str | None = self._session.retry("task/show", {"task": task, "peek": True}).get("sent_files")
            return root
        return None

    def _has_done_step(self, root: str) -> bool:
        return any(row["state"] == "DONE" and self._root_of(row["task"]) == root for row in self._last_run)

    def _stays(self, repo: Path, last: str, now: str) -> bool:
        """Return True if the plan should reuse the files of its previous run rather than the current files.

        `last` and `now` are the root hashes of the previous and the current files. If the user has changed any files
        since the previous run, this also reports those changes.
        """
        old, new, warn = bytes.fromhex(last), bytes.fromhex(now), self._session.warn
        try:
            with as_directory_error():
                trees = BaseTree(old, self._session.chunks()), BaseTree(new, self._session.chunks())
                chosen = _choice_of(old, trees[0]), _choice_of(new, trees[1])
                if names := [name for name in chosen[0] if chosen[0][name] != chosen[1][name]]:
                    warn(f"you have changed {' and '.join(names)} for {repo}, so its steps will run again")
                    return False  # never send files under rules that the user has replaced
                decide = self._decide if self._decide is not None and self._has_done_step(last) else None
                if (self._keep or decide) and (withdrawn := newly_excluded_files(old, self._session.chunks())):
                    warn(f"your ignore rules now exclude {withdrawn}, so the steps for {repo} will run again")
                    return False
                changes = " and ".join(self._changes(repo, old, new, *trees))
        except DirectoryError:  # the node no longer stores these files
            return False
        if changes and decide:
            return bool(resolve(decide(f"{changes} in {repo}")))
        if changes and self._keep:
            warn(f"the plan is using the files from its previous run, although you have changed {changes} in {repo}")
        elif changes:
            warn(
                f"you have changed {changes} in {repo}, so its steps will run again. Use --keep-base to reuse the"
                " files from the previous run"
            )
        return self._keep or not changes

    def _changes(self, repo: Path, old: bytes, new: bytes, was: BaseTree, now: BaseTree) -> Iterator[str]:
        directory, name = os.path.split(os.fsencode(os.path.relpath(self._plan_file.resolve(), repo)))
        own = re.compile(rb"%s[.#]*%s(~|#|\.sw.)?" % (re.escape(os.path.join(directory, b"")), re.escape(name)))
        paths = sorted(differing_paths(old, new, self._session.chunks()))  # `own` also matches editor backup files
        if files := [shown(path) for path in paths if not own.fullmatch(path) and was.sent(path) != now.sent(path)]:
            yield some(files)
        elif _rules_of(old).git != _rules_of(new).git:
            yield "git's ignore rules"
        before, after = was.record or Sent(), now.record or Sent()
        if after.history is not None and before.head != after.head:  # agents see the commit only if history is sent
            yield f"the commit from {before.head[:8]} to {after.head[:8]}"


def _choice_of(root: bytes, tree: BaseTree) -> dict[str, object]:
    """Return the file selection settings (exclude, include, `.zenmeshignore` and history) used to upload a tree."""
    rules, history = _rules_of(root), tree.record is not None and tree.record.history is not None
    return {
        "exclude": rules.exclude,
        "include": rules.include,
        ".zenmeshignore": (rules.ignore_files, rules.other_ignore_files),
        "history": history,
    }


def _rules_of(root: bytes) -> Rules:
    origin = origins.recall(root)
    return (origin and origin.rules) or Rules()
