"""Create a branch from a task's result, in the repository that it was sent from.

    the user's commit - the user's uncommitted changes - the agent's commits - what the agent left uncommitted

Each commit is recreated from its message and files, under the user's name. The index and working tree are not
modified.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.manifest import shown
from zenmesh.files.borrower.agent_history import AgentHistory, read_work
from zenmesh.files.borrower.branch_files import BranchFiles, Changes
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.git_files import GitFiles
from zenmesh.files.borrower.merging import Merge, Overlay, SentFiles
from zenmesh.files.borrower.other_work import other_work, tell_other_work
from zenmesh.files.borrower.patch import Patch, Target
from zenmesh.files.borrower.rejected import RejectedEdits
from zenmesh.files.borrower.unchecked import OWN_VERSION, tell_unchecked
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.branch_names import check_name
from zenmesh.files.git.building import CommitFilter, Step, build, lines_of, summary_of
from zenmesh.files.git.commit_writer import CommitWriter, plain_message, subject_of
from zenmesh.files.git.commits import BASE, OF_A_STEP, Commit, GitData, Work
from zenmesh.files.git.hooks import changed_program
from zenmesh.files.git.inert import inert as made_inert
from zenmesh.files.git.inert import quoted
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.versions import changed_between, versions_in, with_lost_lines
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, names_of, some
from zenmesh.files.trees.store import Chunks

# These commit messages are recognized in users' repositories, so they must not change.
USER_CHANGES_MESSAGE = "Add the uncommitted changes that were sent"
LEFT = "The agent left these changes uncommitted."
_FORMAT = "--format=%H %T %P%n%B"

Describe = Callable[[str, str], str]  # returns a commit message for the change between two trees, or ""
Mask = Callable[[str], str]


@dataclass(frozen=True, slots=True)
class Branch:
    """A git branch that contains a task's work.

    `commits` lists the `(ID, subject)` of each commit, oldest first. If the agent changed nothing, it is empty and
    the branch was not created.

    `unchecked` contains warnings about how the branch differs from the files on which the check passed. `uncommitted`
    lists the files in which you had uncommitted changes when you sent the task. `removed` lists the files in which
    the branch has changes that you have since reverted.
    """

    name: str
    commits: list[tuple[str, str]]  # the ID and subject of each, oldest first
    unchecked: list[str] = field(default_factory=list)  # differences from the files that passed the check
    uncommitted: list[str] = field(default_factory=list)  # files with the user's uncommitted changes
    removed: list[str] = field(default_factory=list)  # files with changes that the user has since reverted


def check_branch(
    directory: Path, name: str, conversation: str = "", whose: str = "conversation", advice: str = ""
) -> str:
    """Check that a task in `conversation` may write the branch `name`.

    Return the branch's tip, or "" if the branch does not exist yet. Raises DirectoryError if the branch contains work
    that did not come from this conversation.

    `whose` and `advice` only affect the error message. `whose` is the noun for the branch's owner, such as
    "conversation", and `advice` replaces the default suggestion.
    """
    ref, printable_name = f"refs/heads/{name}", shown(os.fsencode(name))
    if not check_name(
        directory, name, advice or "choose a different name, or apply the task without --branch", may_exist=True
    ):
        return ""
    tip = git.commit_of(directory, ref)
    last = git.run(
        directory, "log", "--no-show-signature", "--walk-reflogs", "-1", "--format=%H %gs", ref, "--"
    ).stdout
    if not conversation or last.strip() != f"{tip} {_reason(conversation)}".encode():
        why = f"branch {printable_name} already exists and contains work that is not from this {whose}"
        raise DirectoryError(Coded(Code.BRANCH_TAKEN, f"{why}: {advice or 'choose a different name'}"))
    return tip


def make_branch(
    sent: bytes,
    result: bytes,
    store: Chunks,
    tell: Tell,
    name: str,
    *,
    conversation: str,
    subject: str = "",
    directory: Path | None = None,
    source: str | None = None,
    include: Sequence[str] = (),
    checked: str | None = None,
    inert: bool = False,
    describe: Describe | None = None,
    masker: Callable[[Path], Mask] = lambda _: str,
    plan_file: Path | None = None,
    task: str = "",
    turn: str = "",
) -> Branch:
    """Create the branch `name`, or update it if this conversation created it. Raises DirectoryError.

    - `subject`: the commit subject for the changes that the agent left uncommitted.
    - `source`: a branch in the agent's repository to use instead of its current branch.
    - `checked`: if a check passed, the ID of the tree that it ran on, or "" if that is unknown. A warning then lists
      any files that the check did not cover.
    - `inert`: if true, commit messages cannot trigger actions on a forge such as GitHub, or sign off in someone's
      name. This also enables the strict mode of `CommitFilter`.
    - `describe`: generates any missing commit messages.
    - `masker`: given a directory, returns a function that masks that directory's secrets.
    - `plan_file`: left off the branch if it is untracked and no agent changed it, because git refuses to merge over
      an untracked file.
    - `task`, `turn`: as for `send_next_turn`. They identify the edits that the user has rejected, which are left out.
    """
    with Report(tell) as report, as_directory_error(), tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        opened = Conversation(sent, store, directory)
        if opened.sent.checkout is None:
            raise DirectoryError("--branch requires a task that was submitted with --repo")
        old = check_branch(opened.place, name, conversation)
        writer = CommitWriter(git.top_of(opened.place), opened.sent.prefix, Path(scratch))
        builder = _Builder(opened, store, writer, old, inert, describe, masker(opened.place), tell)
        unchecked: list[str] = []

        def tell_of_check(warning: str) -> None:
            unchecked.append(warning)
            tell(warning)

        data, work = read_work(BaseTree(sent, store), result, opened.place, tell)
        others = other_work(work)
        if source is None and len(others) == 1 and not _has_changes(opened, result, store, work):
            tell(
                f"the agent worked on {shown((source := next(iter(others))).encode())}, so the new branch contains"
                " that work"
            )
        if source is not None and source not in others:
            there = ", ".join(shown(one.encode()) for one in others) or "none"
            raise DirectoryError(
                f"the agent has no branch named {shown(os.fsencode(source))}. The agent's other branches: {there}"
            )
        if source is None:
            patch = Patch(sent, result, store, report, opened, include, target=Target.COMMITS, checked=checked)
            rejected = RejectedEdits(patch, task)
            builder.rejected = rejected.files
            aside = {os.fsencode(os.path.relpath(plan_file, opened.place.resolve()))} if plan_file else set()
            tip, landed, submodules = builder.build(data, work, patch, subject, report, aside - patch.tree.keys())
            rejected.tell(tell, turn or task, skip=rejected.files.keys() - builder.rejected.keys())
            if tip is not None and checked is not None:
                tell_unchecked(
                    patch, "the branch", landed | dict.fromkeys(writer.altered(), OWN_VERSION), tell_of_check
                )
                if names := some(list(map(shown, submodules))):
                    tell_of_check(
                        Serious(
                            Code.UNCHECKED,
                            f"the check ran with your changes to submodule {names}, which are not on the branch",
                        )
                    )
                _tell_moved_base(opened.place, tip, tell)
        else:
            tip = builder.build_other(data, work, others.pop(source), report)
            if checked is not None:
                tell_of_check(
                    Serious(
                        Code.UNCHECKED,
                        f"the check ran in the agent's working tree, not on {shown(source.encode())}",
                    )
                )
        tell_other_work(work, others, tell)
        if tip is None:
            return Branch(name, [])
        if tip != old:
            check_branch(opened.place, name, conversation)  # check again, since the user may have used it meanwhile
            options = "--no-deref", "--create-reflog", "-m", _reason(conversation)
            writer.ask("update-ref", *options, f"refs/heads/{name}", tip, old)
        if old and writer.ask("rev-list", "-1", old, f"^{tip}"):
            tell(
                f"the agent's new commits replaced commits on {shown(os.fsencode(name))}; its previous tip was"
                f" {old[:12]}"
            )
        commits = [(one.id, one.message.partition("\n")[0]) for one in builder.log(tip)]
        top = git.top_of(opened.place)
        if (head := git.commit_of(top, "HEAD")) and (change := changed_program(top, changed_between(top, head, tip))):
            tell(Serious(Code.OTHER_FILES, f"the branch changes {change}. Review it before you check the branch out"))
        if builder.removed:
            tell(
                Serious(
                    Code.OTHER_FILES,
                    "the branch contains changes that you have since removed from your files:"
                    f" {names_of(builder.removed)}",
                )
            )
        uncommitted, removed = (sorted(map(os.fsdecode, paths)) for paths in (builder.user_changes, builder.removed))
        return Branch(name, commits, unchecked, uncommitted, removed)


def _has_changes(conversation: Conversation, result: bytes, store: Chunks, work: Work) -> bool:
    """Return True if the agent changed anything in its main working tree."""
    return work.commit_of(work.head) != BASE or bool(edits_of(conversation.sent, result, store))


def _tell_moved_base(place: Path, tip: str, tell: Tell) -> None:
    """Warn if the user's HEAD has commits that are not reachable from `tip`, the tip of the task's branch."""
    if (head := git.commit_of(place, "HEAD")) and git.run(place, "rev-list", "-1", head, f"^{tip}").stdout:
        tell(
            Serious(
                Code.OTHER_FILES,
                f"the branch does not include your current commit {head[:8]}, and the check did not run on the"
                " result of merging the two",
            )
        )


def _reason(conversation: str) -> str:
    """Return the reflog message that marks a branch as belonging to `conversation`.

    The branch belongs to the conversation only as long as this message is its newest reflog entry.
    """
    return f"zenmesh: conversation {conversation}"  # existing repositories contain this text


@dataclass(frozen=True, slots=True)
class _Made:
    id: str
    tree: str
    parents: tuple[str, ...]
    message: str


class _Builder:
    """Builds the commits of a branch.

    `old` is the branch's previous tip, whose commits are reused if they are identical.
    """

    def __init__(
        self,
        conversation: Conversation,
        store: Chunks,
        writer: CommitWriter,
        old: str,
        inert: bool,
        describe: Describe | None,
        mask: Mask,
        tell: Tell,
    ) -> None:
        self._conversation, self._writer = conversation, writer
        self._inert, self._describe, self._mask, self._tell = inert, describe, mask, tell
        self.removed: list[bytes] = []
        self.rejected: Changes = {}  # the agent's files, without the edits that the user has rejected
        self.user_changes: Changes = {}  # the user's uncommitted changes
        self._tree, self._place = tree, place = BaseTree(conversation.root, store), conversation.place
        self._start = tree.record.head if tree.record else git.commit_of(place, "HEAD")
        if self._start and not git.commit_of(place, self._start):
            raise DirectoryError(
                f"this repository does not contain commit {self._start[:12]}, which the task was based on"
            )
        self._old = self.log(old) if old else []

    def log(self, tip: str) -> list[_Made]:
        """Return the commits on the branch at `tip`, oldest first."""
        options = "--no-show-signature", "--encoding=UTF-8", "--topo-order", "--reverse", "-z", _FORMAT
        rows = self._writer.ask("log", *options, tip, *([f"^{self._start}"] if self._start else []), "--").split("\0")
        made = [(head.split(), message.strip()) for head, _, message in (row.partition("\n") for row in rows if row)]
        return [_Made(ids[0], ids[1], tuple(ids[2:]), message) for ids, message in made]

    def build(
        self, data: GitData, work: Work, patch: Patch, subject: str, report: Report, aside: Collection[bytes]
    ) -> tuple[str | None, Changes, list[bytes]]:
        """Build the commits that produce the final tree of `patch`.

        Return a tuple of:

        - The last commit, or None if the branch would contain none of the agent's work.
        - The files in which that commit may differ from the patch's tree.
        - The submodules in which that commit differs from the patch's tree.
        """
        history = AgentHistory(self._tree.record, self._place, data, work, work.commit_of(work.head))
        # Leaving out a file that the agent merged from another branch would revert that branch's changes.
        self.rejected = {path: self.rejected[path] for path in set(self.rejected).difference(*history.theirs)}
        merged = self._merged_with_start(patch)
        files = self._files(report, {*patch.left_out, *merged}, aside)
        files.user_changes = {path: blob for path, blob in files.user_changes.items() if path not in merged}
        edits = patch.tree | {path: Edit(blob, blob, blob) for path, blob in self.rejected.items()}
        final = Overlay(SentFiles(self._tree.tree), {path: edit.result for path, edit in edits.items()})
        first, tip = self._commit_all(files, data, history, final)
        committed = {one.path for commit in history.commits for one in commit.changes} - patch.left_out.keys()
        rest = files.of_working_tree(edits, committed, self._differing(tip))
        rest |= {path: blob for path, blob in merged.items() if path in rest}
        theirs = history.theirs_among({path: edit.result for path, edit in patch.left_out.items()})
        rest = {path: blob for path, blob in rest.items() if path not in theirs}
        self.removed = self._removed({path: rest[path] for path in rest.keys() - merged.keys()}, patch.applied)
        made = self._unless_empty(first, self._commit_rest(tip, rest, subject))
        return made, self.rejected | files.kept() | rest, files.changed_submodules()

    def build_other(self, data: GitData, work: Work, last: str, report: Report) -> str | None:
        """Recreate the agent's commits up to `last`, and return the new tip. Uncommitted changes are not included."""
        files, changes, at = self._files(report), Changes(), last
        for commit in reversed(work.leading_to(last)):
            if commit.id == at:
                changes, at = files.of_commit(data, commit) | changes, next(iter(commit.parents), BASE)
        self.removed = self._removed(files.user_changes | changes, ())
        final = Overlay(SentFiles(self._tree.tree), self._tree.older | changes)
        history = AgentHistory(self._tree.record, self._place, data, work, last)
        return self._unless_empty(*self._commit_all(files, data, history, final))

    def _merged_with_start(self, patch: Patch) -> Changes:
        """Merge the agent's edits with the branch's starting commit, for files that the user changed after sending.

        A file can change in this way if the user pulls or switches branches between turns. Return the merged files.
        Raises DirectoryError on a conflict.
        """
        origin, tree = self._conversation.origin, self._tree
        paths = (patch.edits.keys() - self.rejected.keys()) & set(
            map(os.fsencode, origin.kept) if origin else tree.tree.local
        )
        start = GitFiles(self._place, self._writer, tree.own).read(self._start, paths)
        edits = {
            path: Edit(old, old, patch.edits[path].result) for path in paths if (old := tree.own(path)) != start[path]
        }
        merge = Merge(Edits(edits), Overlay(SentFiles(tree.tree), start))
        if merge.conflicts:
            raise DirectoryError(
                "cannot create the branch: the agent's changes conflict with your commits in"
                f" {names_of(merge.conflicts)}. Apply them with --conflicts and resolve the conflicts, then commit"
                " or send another turn"
            )
        return {path: merge.writes.get(path, start[path]) for path in edits}

    def _removed(self, final: Changes, applied: Collection[bytes]) -> list[bytes]:
        """Return the files in which the user has reverted a change that the new branch still contains.

        Only uncommitted changes are considered, and only if the user reverted them in the working tree after the last
        turn.
        """
        with working_tree(self._place) as disk:
            had = {path: blob if path in applied else self._tree.own(path) for path, blob in final.items()}
            paths = [path for path, blob in final.items() if disk.get(path) not in (had[path], blob)]
            start = versions_in(self._place, self._start, paths)
            return [
                path
                for path in paths
                if (disk.get(path) == self._tree.own(path) and path not in self.rejected)
                or (lines_of(had[path]) & lines_of(final[path])) - lines_of(start.get(path), disk.get(path))
            ]

    def _files(self, report: Report, refused: Collection[bytes] = (), aside: Collection[bytes] = ()) -> BranchFiles:
        modes = self._writer.modes_in(self._start)
        return BranchFiles(
            self._conversation, self._tree, modes, lambda path, one: report(path, one.sentence), refused, aside
        )

    def _unless_empty(self, first: str, tip: str) -> str | None:
        return None if tip == first and not self._old else tip or None

    def _commit_all(
        self, files: BranchFiles, data: GitData, history: AgentHistory, final: Overlay
    ) -> tuple[str, str]:
        """Commit the user's changes, then the agent's commits. Return the tip after each of the two stages."""
        self.user_changes, withdrawn = files.user_changes, self._withdrawn(files.user_changes, final)
        first = Overlay(SentFiles(self._tree.tree), self._tree.older | withdrawn)
        gate = CommitFilter(first.get, final.get, strict=self._inert, is_public=history.is_public)
        gate.folded.update(withdrawn, self.rejected)
        steps = [
            history.step(one, self._message(one), gate.passed(files.of_commit(data, history.own_part(one))))
            for one in history.commits
        ]
        gate.tell(self._tell)
        uncommitted = {path: blob for path, blob in files.user_changes.items() if path not in withdrawn}
        base = self._commit_user_changes(uncommitted, [dict(step.changes) for step in steps])

        def commit(step: Step, tree: str, parents: Sequence[str]) -> str:
            return self._commit(tree, parents, step.message or self._described(parents[0], tree), step.author)

        return base, build(self._writer, base, steps, commit).get(history.last, history.last)

    def _withdrawn(self, uncommitted: Changes, final: Overlay) -> Changes:
        """Find uncommitted lines that were sent to the agent, but that both the user and the agent have since
        removed.

        Map each file with such lines to its committed version. The caller uses that version so that the removed lines
        do not appear in any commit on the branch.
        """
        paths = [path for path, blob in uncommitted.items() if blob and blob != final.get(path)]
        start = versions_in(self._place, self._start, paths)
        with working_tree(self._place) as disk:
            return {
                path: start.get(path)
                for path in paths
                if lines_of(uncommitted[path]) - lines_of(start.get(path), final.get(path), disk.get(path))
            }

    def _message(self, commit: Commit) -> str:
        if self._inert and commit.author == OF_A_STEP:  # its message is a prompt
            return "Merge parallel steps" if commit.parents[1:] else ""
        return plain_message(commit.message.encode("latin-1"))

    def _described(self, parent: str, tree: str) -> str:
        trees = self._writer.tree_of(parent), tree
        return (self._describe and self._describe(*trees)) or summary_of(changed_between(self._place, *trees))

    def _commit_user_changes(self, all_uncommitted: Changes, commits: list[Changes]) -> str:
        """Commit the user's uncommitted changes, and return the commit that the agent's commits should build on.

        Changes that the agent has already committed unmodified are left out, so that they stay in the agent's
        commits.
        """
        uncommitted, final = (
            dict(all_uncommitted),
            {path: blob for changes in commits for path, blob in changes.items()},
        )
        for changes in commits:
            if all(path in all_uncommitted and final[path] == all_uncommitted[path] for path in changes):
                uncommitted = {path: blob for path, blob in uncommitted.items() if path not in changes}
        tree = self._writer.tree(self._start, uncommitted)
        return (
            self._start
            if tree == self._writer.tree_of(self._start)
            else self._commit(tree, [self._start], USER_CHANGES_MESSAGE)
        )

    def _commit_rest(self, tip: str, changes: Changes, subject: str) -> str:
        final = self._writer.tree(tip, changes)
        # A turn without new commits appends to the branch, so that a pushed branch can be pushed again without force.
        below = {one.id: one for one in self._old}
        parent = self._old[-1].id if self._old else tip
        while parent != tip and parent in below and below[parent].message.endswith(LEFT):
            parent = next(iter(below[parent].parents), "")
        parent = self._to_add_to(tip, final) if parent == tip and self._old else tip
        if final == self._writer.tree_of(parent):
            return parent
        if parent != tip and (earlier := next((one.id for one in self._old if one.tree == final), "")):
            subject = f"Revert the changes since {earlier[:12]}"
        message = subject_of(self._mask(subject)) if subject else self._described(parent, final)
        return self._commit(final, [parent], f"{message}\n\n{LEFT}")

    def _to_add_to(self, tip: str, final: str) -> str:
        """Return the commit on which to build new commits when updating an existing branch.

        This is normally the branch's previous tip. The branch's unpushed commits are discarded, by returning the
        parent of the oldest one, in two cases:

        - Commit messages must be safe to publish (`inert`), since the old messages may contain the user's prompt.
        - The unpushed commits add lines that are no longer in the tree `final`.
        """
        old = self._old[-1].id
        unpushed = self._writer.ask("rev-list", old, "--not", "--remotes", *filter(None, [tip]), "--").split()
        if unpushed and (self._inert or with_lost_lines(git.top_of(self._place), unpushed, final)):
            return git.commit_of(self._place, f"{unpushed[-1]}^")
        return old

    def _commit(self, tree: str, above: Iterable[str], message: str, author: str = "") -> str:
        if not author:  # otherwise the user wrote the message
            message = self._mask(message)
            message = made_inert(quoted(message)) if self._inert else message
        ids = tuple(dict.fromkeys(filter(None, above)))
        same = (one.id for one in self._old if (one.tree, one.parents, one.message) == (tree, ids, message))
        return next(same, None) or self._writer.commit(tree, ids, message, author)

    def _differing(self, tip: str) -> list[bytes]:
        return changed_between(self._place, *map(self._writer.tree_of, (self._start, tip)))
