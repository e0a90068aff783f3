"""Commits the agent's work on the current branch, and leaves the user's own changes uncommitted.

`commit_plan.py` plans the commits, and the user's git creates them. The working tree is never modified, so it keeps
any changes that are not committed.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from zenmesh.codes import Code, Serious
from zenmesh.coding.git.commit_notes import CommitNotes, Made
from zenmesh.coding.git.commit_plan import MERGE, REST, Plan
from zenmesh.coding.git.commit_plan import Turn as Turn
from zenmesh.coding.git.hook_edits import HookEdits, read_files
from zenmesh.coding.git.later_work import LaterWork
from zenmesh.coding.git.own_commit import CommitFailed, OwnGit
from zenmesh.common.text import counted
from zenmesh.files.borrower.branch import Branch
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.own_merge import merge_heads, unmerged
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.switching import uncommitted, unfinished_command
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.building import Step, build
from zenmesh.files.git.commit_writer import CommitWriter, variables_of
from zenmesh.files.git.hooks import ENABLED_PROGRAMS, check_programs, commit_hooks
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error
from zenmesh.files.trees.store import Chunks


def check_commit(place: Path, *, concludes_merge: bool = False) -> str:
    """Check that the repository is ready for a commit, and return the current branch. Raises DirectoryError."""
    command = unfinished_command(place)
    is_merging = concludes_merge and command == "merge"
    if command and not is_merging:
        raise DirectoryError(f"nothing was committed: finish your {command} first, or abort it")
    if not (branch := git.branch_of(place)):
        raise DirectoryError("nothing was committed: HEAD is detached. Create a branch with `git switch -c NAME`")
    if not is_merging and unmerged(place):
        raise DirectoryError("nothing was committed: resolve the conflicts that `git status` shows first")
    check_programs(place, ENABLED_PROGRAMS)
    return branch


class Rewrite(NamedTuple):
    """The number of the user's commits that the agent's rebase replaces, and how many of them were already pushed."""

    replaced: int
    pushed: int  # how many of those were pushed


class Planned(NamedTuple):
    """A preview of the commits that `/commit` would create."""

    messages: list[str]  # of the agent's commits
    rest: tuple[str, str] | None  # the trees before and after the agent's uncommitted changes
    edited: list[bytes]  # the agent's files in which the user's own edits would remain uncommitted
    merge: str = ""  # git's message for the user's merge, which would be concluded
    rewrite: Rewrite | None = None


@dataclass
class Commits:
    """Creates git commits from the agent's changes, after they have been applied to the working tree.

    `turns` lists the turns to commit, oldest first. `checked` is the ID of the tree on which the project's check
    passed, "" if that tree is unknown, or None if no check passed. If a check passed, the user is warned when the
    committed files differ from the checked files. Methods raise DirectoryError.
    """

    turns: Sequence[Turn]
    store: Chunks
    tell: Tell
    directory: Path | None = None
    checked: str | None = None
    mask: Callable[[str], str] = str
    strict: bool = False  # as for `CommitFilter`
    whole: set[bytes] = field(default_factory=set)  # the files to commit as the working tree has them
    rewrites_pushed: bool = False  # the agent's rebase may replace commits that a remote has

    def planned(self) -> Planned:
        """Plan the commits without changing any branch."""
        messages, trees = list[str](), None

        def note(step: Step, tree: str, parents: Sequence[str]) -> str:
            nonlocal trees
            if step.id == REST:
                trees = plan.writer.tree_of(parents[0]), tree
            elif step.id != MERGE:
                messages.append(self.mask(step.message))
            return tree

        with self._opened() as (_, plan, _):
            steps, rest = plan.steps("", self.strict, self.tell)
            build(plan.writer, _build_history(plan, steps, note), [rest], note)
            merge = plan.merge.message if plan.merge else ""
            return Planned(messages, trees, plan.still_edited(), merge, _rewrite_of(plan))

    def make(self, message: str = "", own: OwnGit | None = None) -> Branch:
        """Create the commits.

        `message` is used for the agent's uncommitted changes, and defaults to the prompt that led to those changes.
        """
        own = own or OwnGit()
        with self._opened() as (conversation, plan, report):
            if (rewrite := _rewrite_of(plan)) and rewrite.pushed and not self.rewrites_pushed:
                raise DirectoryError(
                    f"nothing was committed: the agent has rewritten {counted(rewrite.pushed, 'commit')} that you"
                    " have pushed. To allow that, use /commit in the chat, or pass `rewrite=True`"
                )
            top = git.top_of(conversation.place)
            maker = _Maker(plan, own, self.mask, self.tell, report)
            tip = maker.make(*plan.steps(message, self.strict, self.tell), user_message=message)
            made = maker.made
            if made and not own.hooks and (names := commit_hooks(top)):
                self.tell(f"your hooks did not run ({', '.join(names)})")
            elif rewrite and made.keys() - {REST} and commit_hooks(top):
                self.tell("as with `git rebase`, your hooks did not run for the agent's commits")
            if made and message and made.keys().isdisjoint((REST, MERGE)):
                self.tell(
                    "your message was not used, because the agent committed all its work. Use `git commit --amend`"
                    " to edit the agent's message"
                )
            if made and self.checked is not None:
                sent, result, _ = self.turns[-1]
                patch = Patch(sent, result, self.store, lambda path, what: None, conversation, checked=self.checked)
                plan.tell_unchecked(patch, tip, self.tell)
        return Branch(git.branch_of(top), [(one.id, one.subject) for one in made.values()])

    @contextmanager
    def _opened(self) -> Iterator[tuple[Conversation, Plan, Report]]:
        with (
            Report(self.tell) as report,
            as_directory_error(),
            tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch,
        ):
            conversation = Conversation(self.turns[-1].sent, self.store, self.directory)
            place, survey = conversation.place, conversation.survey
            assert survey is not None
            with working_tree(place, lock=True) as disk:
                check_commit(place, concludes_merge=True)
                writer = CommitWriter(git.top_of(place), conversation.sent.prefix, Path(scratch))
                turns = [turn._replace(prompt=self.mask(turn.prompt)) for turn in self.turns]
                plan = Plan(turns, self.store, disk, writer, survey.known, self.whole, self.tell)
                plan.admit(conversation)
                for path, why in sorted(plan.refused.items()):
                    report(path, f"{why}: not committed")
                for path in sorted(plan.lacking()):
                    report(path, "is ignored by git, or your copy does not contain the agent's change: not committed")
                yield conversation, plan, report


class _Maker:
    """Creates the commits of a plan with the user's git. `made` maps each step to its commit, oldest first.

    The first-parent chain is committed directly on the current branch. Merged and rebased commits are created without
    updating any branch, so that after a rebase the branch can be moved to its new tip in one step.
    """

    def __init__(self, plan: Plan, own: OwnGit, mask: Callable[[str], str], tell: Tell, report: Report) -> None:
        self._plan, self._own, self._mask, self._tell, self._report = plan, own, mask, tell, report
        self._place = plan.disk.directory
        self._top = git.top_of(self._place)
        self._on_branch = {MERGE, REST, *(commit.id for commit in plan.line)}
        self._head = plan.head
        self._user_step = ""  # the step whose message the user wrote
        self._is_merging = bool(plan.merge)
        self._later = LaterWork(plan, ())
        self.made: dict[str, Made] = {}

    def make(self, steps: Sequence[Step], rest: Step, *, user_message: str) -> str:
        """Create a commit for each of `steps` and for the final step `rest`. Return the last commit.

        If git rejects a commit, the commits that were already created are still reported to the user.
        """
        plan = self._plan
        if user_message:
            self._user_step = MERGE if plan.merge and not (rest.changes or rest.entries) else REST
        if self._own.hooks:
            self._later = LaterWork(plan, [step for step in (*steps, rest) if step.id in self._on_branch])
        if plan.merge:
            _reset(self._place, plan.merge.tree, plan.merge.resolved)
        try:
            tip = _build_history(plan, steps, self._commit)
            if plan.is_rewrite:
                self._move_branch(tip)
            tip = build(plan.writer, tip, [rest], self._commit)[REST]
        finally:
            if self.made and self._head != plan.head:
                notes = CommitNotes(self._place, plan.start, plan.turn_edits, self._mask)
                notes.tell(list(self.made.values()), self._head, plan.mixed, plan.whole, self._report)
        HookEdits(plan.disk).clear()
        for path in sorted(plan.agents_files() & uncommitted(self._place, git.known_in(self._place))):
            self._report(path, "still has uncommitted changes")
        return tip

    def _commit(self, step: Step, tree: str, parents: Sequence[str]) -> str:
        writer, masked = self._plan.writer, self._mask(step.message)
        is_users = step.author or step.id == self._user_step
        # Do not mask the user's own message: a password may be an ordinary word, such as "postgres".
        text = step.message if is_users else masked
        if step.id in self._on_branch:
            merged = () if self._plan.merge else parents[1:]
            with self._staged(parents[0], tree):
                tip = self._head = self._own.commit(self._top, tree, text, writer.identity, self._tell, merged)
            self._is_merging = False
            if own_tree := self._later.left_out(step, tree, tip):
                tip = self._head = self._amend(tip, own_tree)
            _reset(self._top, "HEAD", changed_between(self._top, tree, "HEAD"))  # a hook has staged these
            self._plan.changed.update(changed_between(self._place, tree, "HEAD"))
        else:
            identity = writer.identity | variables_of(step.author)
            tip = self._own.commit_aside(self._top, tree, parents, text, identity, self._tell)
        if text != masked and not step.author:
            self._tell(
                Serious(
                    Code.POSSIBLE_SECRET,
                    "your commit message appears to contain a secret. Edit it with `git commit --amend`",
                )
            )
        self.made[step.id] = Made(tip, writer.ask("log", "-1", "--format=%s", tip, "--"), tree)
        return tip

    def _amend(self, tip: str, tree: str) -> str:
        """Amend the last commit to use `tree`, keeping its message, including any edits that git hooks made to it."""
        writer = self._plan.writer
        message = writer.ask("log", "-1", "--encoding=UTF-8", "--format=%B", tip, "--")
        parents = writer.ask("rev-parse", f"{tip}^@").split()
        amended = self._own.commit_aside(self._top, tree, parents, message, writer.identity, self._tell)
        writer.ask(
            "update-ref", "-m", "zenmesh: amend to remove changes that belong to later commits", "HEAD", amended, tip
        )
        return amended

    def _move_branch(self, tip: str) -> None:
        plan = self._plan
        with self._staged(plan.head, plan.writer.tree_of(tip)):
            plan.writer.ask(
                "update-ref", "-m", "zenmesh: move the branch to the agent's rebased commits", "HEAD", tip, plan.head
            )
        self._head = tip
        if replaced := len(plan.history.replaced):
            self._tell(
                f"the agent's history replaces {counted(replaced, 'commit')} of yours. Your branch was at"
                f" {plan.head[:12]}"
            )
        else:
            self._tell(f"your branch was fast-forwarded to {tip[:12]} to match the agent's branch")

    @contextmanager
    def _staged(self, parent: str, tree: str) -> Iterator[None]:
        """Stage the files of `tree` for the commit that the `with` block creates.

        Changes that the user has already staged are kept unless they conflict. If the commit fails, the index is
        restored.

        The index is updated before the commit rather than after it. Otherwise, if the process were killed between the
        two steps, the outdated index would look like a staged revert of the new commit.
        """
        plan, place = self._plan, self._place
        if git.commit_of(place, "HEAD") != self._head or bool(merge_heads(place)) != self._is_merging:
            raise DirectoryError("your branch has moved in the meantime: commit again")
        start = plan.writer.tree_of(parent)
        index = git.run(place, "write-tree").stdout.decode().strip()
        paths = changed_between(place, start, tree)
        users = set(changed_between(place, start, index)).intersection(paths)
        old, new, staged = (plan.files.read(one, users) for one in (start, tree, index))
        merge = Merge(
            Edits({path: Edit(old[path], old[path], new[path]) for path in users}), Overlay(plan.disk, staged)
        )
        both = {path: merge.writes.get(path, blob) for path, blob in staged.items() if path not in merge.conflicts}
        lost = [
            one
            for one in users - both.keys()
            if staged[one] not in (None, plan.disk.get(one), plan.agents_version(one))
        ]
        resolved = plan.merge.resolved if plan.merge and self._is_merging else []
        with working_tree(place) as disk:
            before = read_files(disk, [*paths, *resolved] if self._own.hooks else ())
        _reset(place, plan.writer.tree(tree, both), paths)
        try:
            yield
        except CommitFailed as failure:
            _reset(place, index, paths)
            with working_tree(place) as disk:
                failure.rewritten = HookEdits(disk).record(before)
                if formatted := read_files(
                    disk, failure.rewritten.intersection(resolved)
                ):  # a merge commits the index
                    _reset(place, plan.writer.tree(index, formatted), formatted)
            raise
        for path in sorted(lost):
            self._report(path, f"had other staged changes. To recover them, run `git show {index[:12]}:./FILE`")


def _build_history(plan: Plan, steps: Sequence[Step], commit: Callable[[Step, str, Sequence[str]], str]) -> str:
    """Recreate the agent's commits, and return the last commit."""
    last = MERGE if plan.merge else plan.history.last
    return build(plan.writer, plan.start, steps, commit).get(last, last)


def _rewrite_of(plan: Plan) -> Rewrite | None:
    if not plan.is_rewrite:
        return None
    replaced = set(plan.history.replaced)
    unpushed = plan.writer.ask("rev-list", plan.head, "--not", "--remotes", "--").split()
    return Rewrite(len(replaced), len(replaced.difference(unpushed)))


def _reset(place: Path, tree: str, paths: Collection[bytes]) -> None:
    """Reset `paths` in the user's index to their versions in `tree`."""
    if paths:
        # Pass the paths in a file. A pipe could be truncated if this process is killed, and a partial path can match
        # other files.
        with tempfile.NamedTemporaryFile() as names:
            names.write(b"".join(b":(literal)%s\0" % path for path in paths))
            names.flush()
            git.run(place, "reset", "-q", f"--pathspec-from-file={names.name}", "--pathspec-file-nul", tree)
