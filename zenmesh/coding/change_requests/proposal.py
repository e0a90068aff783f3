"""A change that an agent proposes to the lender's own project: the diff to review, and the branch if it is accepted.

The branch contains the agent's commits (see `kept_commits.py`), followed by an extra commit for any uncommitted
changes. The branch's final tree is exactly the base commit plus the diff.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from zenmesh.codes import Code, Coded, without_label
from zenmesh.coding.change_requests.commit_packing import rules_in
from zenmesh.coding.change_requests.kept_commits import KeptCommit, kept_commits
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.common.manifest import ManifestError, shown
from zenmesh.files.borrower.other_work import other_work
from zenmesh.files.borrower.patch import Change, Patch, Target, describe
from zenmesh.files.borrower.unchecked import tell_unchecked
from zenmesh.files.git import git
from zenmesh.files.git.branch_names import check_name
from zenmesh.files.git.building import Step, build, summary_of
from zenmesh.files.git.commit_writer import CommitWriter, plain_message, subject_of
from zenmesh.files.git.commits import BASE, GitData, Work
from zenmesh.files.git.diffing import patch_of
from zenmesh.files.git.inert import inert as made_inert
from zenmesh.files.git.inert import quoted
from zenmesh.files.git.line_endings import converted_by_checkout, normalized
from zenmesh.files.git.unreadable import warnings_of
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, some
from zenmesh.files.trees.store import Chunks

MARK = "Zenmesh-Review"  # the trailer of a branch's last commit
PROTECTED = "refs/zenmesh/accepted"  # one ref per accepted review, which protects its commit from `git gc`
MAX_PROTECTED = 200


class Proposal:
    """A proposed change: the agent's `result` on top of the packed commit `base`. Raises DirectoryError.

    `tell` is called with a warning for any of the agent's work that is omitted. If the project's check passed,
    `checked` is the ID of the checked tree, and `tell` also receives warnings about what the check did not cover. If
    `with_commits` is false, the branch has a single commit. `strict` has the same meaning as in `CommitFilter`.
    """

    def __init__(
        self,
        base: bytes,
        result: bytes,
        store: Chunks,
        tell: Tell,
        checked: str | None = None,
        with_commits: bool = True,
        strict: bool = False,
    ) -> None:
        with Report(tell) as report, as_directory_error():
            record = GitData(base, store).sent()
            self.commit = record.head if record else ""
            self._patch = patch = Patch.stored(base, result, store, Target.BOTH, report, checked)
            sent = patch.conversation.sent.base
            patch.edits |= normalized(patch.edits, sent)
            if checked is not None:
                tell_unchecked(patch, "the change", {}, lambda warning: tell(without_label(warning)))
            patch.edits = {path: edit for path, edit in patch.edits.items() if edit.base != edit.result}
            if converted := some(list(map(shown, converted_by_checkout(patch.edits, sent)))):
                tell(
                    f".gitattributes converts {converted} on checkout: the diff shows the contents as git stores them"
                )
            self.commits: list[KeptCommit] = []
            if with_commits:
                data = GitData(result, store)
                self.commits = kept_commits(data, patch.edits, sent, tell, strict)
                _tell_other_work(data, tell)

    @classmethod
    def of_review(cls, review: Mapping[str, Any], store: Chunks, tell: Tell) -> Proposal | None:
        """Return the proposal for a `zenmesh.results.Review`, or None if its files are no longer stored."""
        if not (review["base"] and review["files"]):
            return None
        roots = bytes.fromhex(review["base"]), bytes.fromhex(review["files"])
        return cls(*roots, store, tell, with_commits=bool(review.get("commit_count")))

    def paths(self) -> list[str]:
        """Return the changed paths, including the old and the new path of each rename."""
        return list(map(os.fsdecode, self._patch.edits))

    @property
    def edits(self) -> Mapping[bytes, Edit]:
        """A mapping from each changed path to its `Edit`, which holds the old and new versions."""
        return self._patch.edits

    def lines(self) -> tuple[int, int]:
        """Return the numbers of added and removed lines."""
        with as_directory_error():
            return self._patch.lines()

    def unreadable(self) -> list[str]:
        """Return a warning for each file that the owner cannot assess from its diff."""
        with as_directory_error():
            return warnings_of(self._patch.edits)

    def changes(self) -> list[Change]:
        """Return the changed files."""
        with as_directory_error():
            steps = {path: (edit.base, edit.result) for path, edit in self._patch.edits.items()}
            return describe(steps, self._patch.renames)

    def diff(self, limit: int | None = None) -> bytes:
        """Return the patch for `git apply`, truncated to `limit` bytes if specified."""
        with as_directory_error():
            return self._patch.diff(limit) if self._patch.edits else b""

    def commit_diffs(self) -> Iterator[tuple[str, bytes]]:
        """Yield the message and the patch of each of the agent's commits."""
        for commit in self.commits:
            with as_directory_error():
                yield commit.message, patch_of(Edits(commit.edits), b"") if commit.edits else b""

    def make_branch(
        self,
        top: Path,
        name: str,
        *,
        request: str,
        asker: str,
        review: str,
        inert: bool = False,
        mask: Callable[[str], str] = str,
    ) -> tuple[str, str]:
        """Create the branch `name` in the repository at `top`, and return its name and commit.

        If a branch was already created for `review`, that branch is returned instead, so it is safe to retry after a
        crash. If `inert` is true, commit messages omit the borrower's request, and cannot trigger actions on a forge
        such as GitHub. The `mask` callback hides secrets in the messages.
        """
        repository, mark = OwnRepository(top), f"{MARK}: {review}"
        if not repository.commit_of(self.commit):
            raise DirectoryError(f"{top} no longer contains commit {self.commit[:12]}, which the agent started from")
        author = {"GIT_AUTHOR_NAME": asker, "GIT_AUTHOR_EMAIL": f"{asker}@zenmesh.invalid"}
        with as_directory_error(top), tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
            writer = CommitWriter(top, b"", Path(scratch), exact=True, variables=repository.variables | author)
            tree = writer.tree(self.commit, {path: edit.result for path, edit in self._patch.edits.items()})
            self._check_tree(repository, tree)
            if made := self._made(repository, tree, mark):
                return _protect(writer, review, *made)
            message = "" if inert else _message(mask(request))
            written = (lambda text: made_inert(mask(text))) if inert else mask
            commit = self._write_commits(writer, tree, message, f"Requested-by: {asker}", mark, written)
            check_name(
                top, name, "choose a different name with --branch", may_exist=False, variables=repository.variables
            )
            try:
                options = "--no-deref", "-m", f"zenmesh: accepted from {asker}"
                writer.ask("update-ref", *options, f"refs/heads/{name}", commit, "")
            except DirectoryError:
                if made := self._made(repository, tree, mark):  # a git process from before a crash just created it
                    return _protect(writer, review, *made)
                raise
            return _protect(writer, review, name, commit)

    def _write_commits(
        self, writer: CommitWriter, final: str, message: str, trailer: str, mark: str, written: Callable[[str], str]
    ) -> str:
        """Write the branch's commits, ending with the tree `final`, and return the last commit.

        Only the last commit gets the trailer `mark`.
        """
        steps = [
            Step(one.id, one.parents, one.message, {path: edit.result for path, edit in one.edits.items()}, True)
            for one in self.commits
        ]

        def commit(step: Step, tree: str, parents: Sequence[str]) -> str:
            trailers = f"{trailer}\n{mark}" if step is steps[-1] and tree == final else trailer
            return writer.commit(tree, parents, f"{written(step.message)}\n\n{trailers}")

        tip = build(writer, self.commit, steps, commit)[steps[-1].id if steps else BASE]
        if steps and writer.tree_of(tip) == final:
            return tip
        paths = writer.ask("diff-tree", "-r", "-z", "--name-only", tip, final).encode()
        message = message or summary_of(git.names(paths))
        return writer.commit(final, [tip], f"{written(message)}\n\n{trailer}\n{mark}")

    def _check_tree(self, repository: OwnRepository, tree: str) -> None:
        """Raise DirectoryError if the change would replace a file that the agent never received.

        It is also an error if the change would alter the ignore rules.
        """
        options = "-r", "-z", "--name-status", "--no-renames", "--ignore-submodules=none"
        rows = git.names(repository.run("diff-tree", *options, self.commit, tree))
        had = {path for path, edit in self._patch.edits.items() if edit.base is not None}
        if lost := [
            shown(path) for how, path in zip(rows[::2], rows[1::2], strict=True) if how != b"A" and path not in had
        ]:
            raise DirectoryError(
                f"the change would overwrite {some(lost)}, but the diff does not show this: send the change back for"
                " revision"
            )
        if rules_in(repository, tree) != rules_in(repository, self.commit):
            raise DirectoryError(
                "the change would modify a file that a .zenmeshignore links to: send the change back for revision"
            )

    def _made(self, repository: OwnRepository, tree: str, mark: str) -> tuple[str, str] | None:
        """If an existing branch already contains the commit for this change, return that branch and the commit."""
        options = "--no-show-signature", "--branches", "--basic-regexp", f"--grep=^{mark}$", "--format=%H %S %T"
        for row in repository.run("log", *options, f"^{self.commit}", "--").decode(errors="replace").splitlines():
            commit, branch, its_tree = row.split(" ")
            if its_tree == tree:
                return branch, commit
        return None


def _protect(writer: CommitWriter, review: str, branch: str, commit: str) -> tuple[str, str]:
    """Create a ref that keeps an accepted commit from being garbage collected, and return `branch` and `commit`.

    Follow-up requests need the commit exactly as it was accepted, even if the project's owner later rebases or amends
    the branch. Only the newest `MAX_PROTECTED` of these refs are kept.
    """
    own = f"{PROTECTED}/{review}"
    with suppress(DirectoryError):  # the branch already exists, so the acceptance must not fail
        writer.ask("update-ref", "--no-deref", own, commit)
        refs = writer.ask("for-each-ref", "--sort=-committerdate", "--format=%(refname)", PROTECTED).split()
        for old in [ref for ref in refs if ref != own][MAX_PROTECTED - 1 :]:
            writer.ask("update-ref", "--no-deref", "-d", old)
    return branch, commit


def _tell_other_work(data: GitData, tell: Tell) -> None:
    """Warn about the agent's other branches, worktrees and stashes."""
    with suppress(ManifestError):  # `kept_commits` reports the error
        work = data.work() or Work()
        names = [shown(name.encode()) for name in other_work(work)] + ["its stash"] * bool(work.stashes)
        if names:
            tell(
                Coded(
                    Code.LEFT_OUT,
                    f"the change does not include work that the agent left outside its working tree: {some(names)}",
                )
            )


def _message(request: str) -> str:
    """Build the commit message. The request is quoted, so that git cannot parse any of its lines as a trailer."""
    text = plain_message(request.encode(errors="replace"))
    subject = subject_of(text)
    body = [] if subject == text else ["", *(f"> {line}".rstrip() for line in text.splitlines())]
    return "\n".join([quoted(subject), *body])
