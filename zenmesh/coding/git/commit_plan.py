"""Plans the commits that `/commit` creates, and their contents.

The agent's changes are already in the working tree, but they are mixed with the user's edits. To separate the two,
the agent's commits and the changes from each turn are merged onto HEAD in memory.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Container, Mapping, Sequence
from typing import NamedTuple

from zenmesh.codes import Code, Serious
from zenmesh.coding.git.hook_edits import HookEdits
from zenmesh.common.manifest import shown
from zenmesh.files.borrower.agent_history import AgentHistory, read_work
from zenmesh.files.borrower.branch_files import BranchFiles, Changes
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.git_files import GitFiles
from zenmesh.files.borrower.git_sending import committed_between
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.own_merge import OwnMerge, merge_heads
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.secret_files import looks_secret
from zenmesh.files.borrower.switching import uncommitted
from zenmesh.files.borrower.unchecked import OWN_VERSION, differing_on_disk, tell_unchecked
from zenmesh.files.borrower.working_tree import WorkingTree
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import CommitFilter, Step
from zenmesh.files.git.commit_writer import CommitWriter, Entries, plain_message, subject_of, why_git_refuses
from zenmesh.files.git.commits import BASE, Commit, Work, digest_of
from zenmesh.files.git.inert import quoted
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.rules import under
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.caches import is_cache
from zenmesh.files.trees.errors import DirectoryError, Tell, names_of, some
from zenmesh.files.trees.store import Chunks

REST = "rest"  # the step for what the agent left uncommitted
MERGE = "merge"  # the step that concludes the user's merge
_MARKER = re.compile(rb"^<{7} ", re.MULTILINE)  # of a conflict, from `apply` or from git


class Turn(NamedTuple):
    """One turn of a conversation.

    `sent` and `result` are the root hashes of the files that the agent received and returned. `prompt` is the
    beginning of the user's prompt.
    """

    sent: bytes
    result: bytes
    prompt: str


class _Step(NamedTuple):
    """The edits that the agent made in one turn.

    `moved` contains the paths that the user's commits have changed since that turn. For those paths, the agent's
    edits may already be committed.
    """

    message: str
    edits: dict[bytes, Edit]
    moved: Container[bytes] = ()


class Plan:
    """Plans the contents of the commits that `/commit` creates.

    Attributes:

    - `head`: the user's current commit.
    - `start`: what the changes are relative to. This is `head`, or the tree of `merge` if the user has a merge in
      progress.
    - `final`: maps each changed path to its version in the last planned commit.
    - `line`: the agent's first-parent commits on top of `head`.
    - `is_rewrite`: True if the agent has rewritten history, so that its commits do not lead back to `head`.
    """

    def __init__(
        self,
        turns: Sequence[Turn],
        store: Chunks,
        disk: WorkingTree,
        writer: CommitWriter,
        known: git.ListedPaths,
        whole: Collection[bytes],
        tell: Tell,
    ) -> None:
        self.disk, self.writer, self._known = disk, writer, known
        self.head = git.commit_of(disk.directory, "HEAD")
        self.merge = OwnMerge(disk, writer) if merge_heads(disk.directory) else None
        self.start = self.merge.tree if self.merge else self.head
        self._base = base = BaseTree(turns[-1].sent, store)
        self.changed = uncommitted(disk.directory, known, self.start)
        self._unreachable = _unreachable(known)
        self.refused: dict[bytes, str] = {}  # the agent's changes that stay uncommitted, and why
        self._caches = set[bytes]()  # new files that look like a tool's cache
        self._offered: dict[bytes, Edit] = {}  # the agent's changes since HEAD
        turn_steps = [self._step_of(turn, store, is_last=turn is turns[-1]) for turn in turns]
        self.turn_edits = [step.edits for step in turn_steps]
        self._moved = committed_between(disk.directory, base.record.head, self.head) if base.record else ()
        self._data, self._work = read_work(base, turns[-1].result, disk.directory, tell)
        self._follow(Work() if self.merge else self._work)  # during a merge, the agent's own commits are not kept
        line_edits = self._edits_of_line()
        began = {path: edit.base for edits in reversed(self.turn_edits) for path, edit in edits.items()}
        self._agents = {path: one.result for edits in (*line_edits, *self.turn_edits) for path, one in edits.items()}
        self.files = GitFiles(disk.directory, writer, lambda path: began.get(path) or base.base(path))
        self._old = self.files.read(self.start, self._agents)
        self._hook_edits = HookEdits(disk)
        self._before_hooks = self._hook_edits.originals(self._old)
        self._working = Overlay(disk, self._before_hooks)  # the working tree without the edits of a failed hook
        self.mixed = set[bytes]()  # files in which the user's edits cannot be separated from the agent's
        self._prompts: dict[bytes, str] = {}
        self.final = self._replay_turns(turn_steps)
        self._replayed = self._replay_commits(line_edits, edits_of(base.tree, turns[-1].result, store))
        wanted = self._on_disk(self._edits_to(self.final))
        held = Merge(wanted, self._working)  # the user may have edited or removed some of the agent's lines
        self.mixed.update(held.writes, held.conflicts)
        self.final = {path: one.result for path, one in wanted.edits.items()}
        self.whole = self._old.keys() & whole
        self.final |= {path: self._working.get(path) for path in self.mixed | self.whole}
        self.final = self._with_hook_edits({path: one for path, one in self.final.items() if one != self._old[path]})
        self.refused |= dict.fromkeys((self._caches & self.changed) - self.final.keys(), "looks like a tool's cache")
        if self.is_rewrite:
            self._check_rewrite()

    def admit(self, conversation: Conversation) -> None:
        """Remove from the plan any files that must not be committed. The rules are the same as for creating a branch.

        Raises DirectoryError if a file has an unresolved conflict.
        """

        def leave_out(path: bytes, why: str) -> None:
            if path in self.final:
                del self.final[path]
                self.refused[path] = why

        for path, blob in list(self.final.items()):
            if blob and self._old[path] is None and looks_secret(path, blob.size, blob.read):
                leave_out(path, "looks like a private key or an .env file")
            elif blob is None and self._agents[path]:
                leave_out(path, "was changed by the agent, but you have moved or deleted it")
            elif why := why_git_refuses(path, blob):  # `rules` treat the work of earlier turns as the user's
                leave_out(path, why)
        modes = self.writer.modes_in(self.start)
        rules = BranchFiles(conversation, self._base, modes, lambda path, omission: leave_out(path, omission.why))
        for changes in (*map(self._changes_of, self.history.commits), self.final):
            rules.taken({path: blob for path, blob in changes.items() if path in self.final}, ())
        if self.merge:
            self.merge.check_resolved_by(self._offered)
        marked = {path for path in self.mixed | self.whole if self._has_open_conflict(path)}
        if marked := marked.union(self._unresolved()):
            raise DirectoryError(f"nothing was committed: resolve the conflict in {names_of(marked)}")
        for path in self.history.theirs_among({path: self._last_version(path) for path in self.refused}):
            del self.refused[path]
        for path in sorted(self.refused.keys() & self._merged_files()):  # one side's change would be lost
            raise DirectoryError(
                f"nothing was committed: both branches have changed {shown(path)}, which {self.refused[path]}."
                " Rewind the turn in which the agent merged, and run the merge with git yourself"
            )

    def steps(self, message: str, strict: bool, tell: Tell) -> tuple[list[Step], Step]:
        """Plan the commits to create, and return `(steps, rest)`.

        `steps` describes the agent's commits or, if the user has a merge in progress, the commit that concludes that
        merge. `rest` describes one final commit for the changes that the agent left uncommitted.
        """
        gate = CommitFilter(self._old.get, self._final_or_old, strict=strict, is_public=self.history.is_public)
        gate.folded |= self.mixed
        changes = {commit.id: self._changes_of(commit) for commit in self.history.commits}
        for path in self.mixed.intersection(self.final):
            for commit in [one for one in self.line if path in changes[one.id]][-1:]:
                changes[commit.id][path] = self.final[path]
        steps, done = list[Step](), dict(self._old)
        for commit in self.history.commits:
            text = quoted(plain_message(commit.message.encode("latin-1")))
            step = self.history.step(commit, text, changes[commit.id], self._moved)
            step = step._replace(changes=gate.passed(step.changes))
            if commit.id in self._replayed:
                step = self._on_line(step, commit, done)
            steps.append(step)
        gate.tell(tell)
        rest = self._rest(message, done)
        if self.merge:  # it contains only the conflict resolutions, since `git log -p` and a rebase skip merges
            text = rest.message if message and not (rest.changes or rest.entries) else self.merge.message
            return [Step(MERGE, (BASE, *self.merge.heads), text, {})], rest
        return _leading_to(self.history.last, steps), rest

    def lacking(self) -> set[bytes]:
        """Return the files that the agent changed, but whose changes are missing from the planned commits.

        Files that are not allowed to be committed (`self.refused`) are not included.
        """
        others = self._offered.keys() - self.final.keys() - set(self.merge.resolved if self.merge else ())
        edits = {path: edit for path in others if (edit := self._offered[path]).sent != edit.result}
        there = versions_in(self.disk.directory, self.start, edits)
        missing = {path: edit.result for path, edit in edits.items() if edit.result != there.get(path)}
        return missing.keys() - self.history.theirs_among(missing).keys() - self.refused.keys()

    def agents_files(self) -> set[bytes]:
        """Return the paths that the agent has changed and that may be committed."""
        return self._old.keys() - self.refused.keys()

    def agents_version(self, path: bytes) -> Blob | None:
        return self._agents.get(path)

    def still_edited(self) -> list[bytes]:
        """Return the files changed by the agent that will still differ from HEAD after the planned commits."""
        return [path for path in sorted(self.agents_files()) if self._final_or_old(path) != self.disk.get(path)]

    def tell_unchecked(self, patch: Patch, tip: str, tell: Tell) -> None:
        """Warn if the commit `tip` differs from the files on which the check passed."""
        found, modes = differing_on_disk(patch, self.disk), self.writer.modes_in(tip)
        checked = {entry.path for entry in self._base.tree.files()}.union(patch.tree)
        submodules = [one[:-1] for one in self._known.submodules]
        in_submodules = set(under(submodules, checked))
        absent = checked - modes.keys() - in_submodules
        others = (self.changed | (self._unreachable.keys() & checked)) - in_submodules
        found |= {path: OWN_VERSION if path in modes else None for path in others | absent}
        tell_unchecked(patch, "the commit", found | self.files.read(tip, others & checked), tell)
        dirty = self._base.record.dirty if self._base.record else frozenset()
        edited = {one for one in submodules if digest_of(one) in dirty or under([one], self.refused)}
        if names := some(sorted(map(shown, edited))):
            tell(
                Serious(
                    Code.UNCHECKED,
                    f"the check ran with changes in the submodule {names}, which are not in the commit",
                )
            )

    def _follow(self, work: Work) -> None:
        """Set the `history`, `line` and `is_rewrite` attributes from the commits that lead to the agent's HEAD."""
        last = work.commit_of(work.head)
        self.history = AgentHistory(self._base.record, self.disk.directory, self._data, work, last)
        line, first = work.line_to(last)
        self.is_rewrite = first != BASE
        self.line = [] if self.is_rewrite else line

    def _check_rewrite(self) -> None:
        """Check that the agent's rebase can be committed, and raise DirectoryError if not.

        If the user has already committed or reverted the rebase, it is removed from the plan and no error is raised.
        """
        record = self._base.record
        assert record is not None
        has_moved = record.head != self.head
        is_taken_back = bool(self._offered) and not self.final
        if is_taken_back or (has_moved and all(map(self._is_in_head, self.history.foundations))):
            self._follow(Work())
        elif has_moved:
            raise DirectoryError(
                "nothing was committed: the agent has rebased your branch, and you have committed since. Rewind the"
                " turn in which it rebased, and ask for the rebase again"
            )
        elif not self._work.head.startswith("refs/"):
            raise DirectoryError(
                "nothing was committed: the agent is on a detached HEAD. Ask it to finish its rebase"
            )

    def _edits_of_line(self) -> list[dict[bytes, Edit]]:
        """Return the edits in each of the agent's first-parent commits.

        Only files that have uncommitted changes in the user's working tree are included.
        """
        paths, files, found = self.changed - self._unreachable.keys(), Changes(), []
        for commit in self.line:
            changes = {one.path: self._data.blob(one) for one in commit.changes if one.path in paths}
            before = {path: files[path] if path in files else self._base.base(path) for path in changes}
            found.append({path: Edit(before[path], before[path], blob) for path, blob in changes.items()})
            files |= changes
        return found

    def _changes_of(self, commit: Commit) -> Changes:
        """Return the changes in one of the agent's commits that are allowed to be committed.

        A change is allowed if its path is in `self.final`, the files that the plan changes overall. A commit on a
        side branch (one that the agent merged) may also change a file to a version that is already in the user's git
        history.
        """
        if (replayed := self._replayed.get(commit.id)) is not None:
            paths = replayed.keys() & self.final
            changes = self._with_hook_edits({path: replayed[path] for path in paths})
            return changes | {path: self.final[path] for path in paths & self.whole}
        changes = {one.path: self._data.blob(one) for one in self.history.own_part(commit).changes}
        return {
            path: blob
            for path, blob in changes.items()
            if path in self.final or (blob and self.history.is_public(path, blob))
        }

    def _on_line(self, step: Step, commit: Commit, done: Changes) -> Step:
        """Return a copy of the planned commit `step`, without the changes that the branch already contains.

        `commit` is the agent's commit that `step` recreates. `done` maps each path to its version after the preceding
        steps, and is updated in place with the changes from this step.
        """
        new = {path: blob for path, blob in step.changes.items() if blob != done[path]}
        taken = {path: blob for path, blob in self._replayed[commit.id].items() if path in (step.entries or ())}
        first, *merged = step.parents or (BASE,)
        merged = [one for one in merged if not (one in self.history.foundations and self._is_in_head(one))]
        paths = {one.path for one in commit.changes}
        is_there = new or not paths or not paths.isdisjoint([*taken, *self._unreachable])
        if not is_there and (commit.parents[1:] or not self.final):  # the user has committed or reverted it
            return Step(step.id, (first,), step.message, {})
        done |= new | taken
        return step._replace(parents=(first, *merged), changes=new, may_be_empty=False)

    def _rest(self, message: str, done: Changes) -> Step:
        """Return the step that commits the agent's uncommitted changes, on top of the agent's last commit."""
        rest = {path: blob for path, blob in self.final.items() if self.is_rewrite or blob != done[path]}
        prompt = next((prompt for path, prompt in self._prompts.items() if path in rest), "")
        text = subject_of(prompt)
        if message:
            text = plain_message(message.encode(errors="replace"))
        entries = Entries()
        if self.is_rewrite:  # take nothing from the user's commits that the diff does not show
            entries = {path: entry for path, entry in self.history.user_changes().items() if path not in self.final}
        entries |= self.history.theirs_among(rest)
        rest = {path: blob for path, blob in rest.items() if path not in entries}
        return Step(REST, (BASE,), text, rest, entries=entries)

    def _with_hook_edits(self, files: Changes) -> Changes:
        originals = self._before_hooks
        edited = files.keys() & originals.keys()
        return files | {path: self._hook_edits.repeat(path, originals[path], files[path]) for path in edited}

    def _final_or_old(self, path: bytes) -> Blob | None:
        return self.final.get(path, self._old.get(path))

    def _last_version(self, path: bytes) -> Blob | None:
        return self._offered[path].result if path in self._offered else self._agents.get(path)

    def _is_in_head(self, commit: str) -> bool:
        return git.reaches(self.disk.directory, [self.head], commit)

    def _merged_files(self) -> set[bytes]:
        """Return the paths that both sides of the agent's merge or rebase have changed."""
        return {path for theirs in self.history.theirs for path in theirs} & self.history.user_changes().keys()

    def _unresolved(self) -> list[bytes]:
        """Return the files that a merge or rebase left in conflict.

        These are the files that have more conflict markers than either side had.
        """
        versions = {path: self.final[path] for path in self._merged_files() & self.final.keys()}
        others = self.history.foundations
        if self.merge:
            versions = {path: self.disk.get(path) for path in self.merge.resolved}
            others = self.merge.heads
        sides = [versions_in(self.disk.directory, one, versions) for one in (self.head, *others)]
        return [
            path for path, blob in versions.items() if _markers(blob) > max(_markers(one.get(path)) for one in sides)
        ]

    def _has_open_conflict(self, path: bytes) -> bool:
        return _markers(self.final.get(path)) > max(_markers(self._old[path]), _markers(self._agents[path]))

    def _step_of(self, turn: Turn, store: Chunks, *, is_last: bool) -> _Step:
        tree = BaseTree(turn.sent, store)
        edits = {
            path: Edit(edit.sent, edit.sent, edit.result)
            for path, edit in edits_of(tree.tree, turn.result, store).items()
            if edit.sent != edit.result
        }
        caches = {path for path in edits if not tree.base(path) and is_cache(path)}
        self._caches |= caches
        edits = {path: edit for path, edit in edits.items() if path not in caches}
        if tree.record and tree.record.head == self.head:
            for path, edit in edits.items():
                sent = self._offered.get(path, edit).sent
                self._offered[path] = Edit(sent, sent, edit.result)
        if is_last or (tree.record and tree.record.head == self.head):  # otherwise they were reported earlier
            paths = (path for path in edits.keys() & self._unreachable if self.disk.get(path) != edits[path].base)
            self.refused |= {path: self._unreachable[path] for path in paths}
        edits = {path: edit for path, edit in edits.items() if path in self.changed and path not in self._unreachable}
        moved = edits and tree.record and committed_between(self.disk.directory, tree.record.head, self.start)
        return _Step(turn.prompt, edits, moved or ())

    def _replay_turns(self, steps: Sequence[_Step]) -> Changes:
        """Return the files of the user's commit, with the edits of all turns merged into them in order."""
        files = dict(self._old)
        for step in steps:
            merge = Merge(self._on_disk(step.edits), Overlay(self.disk, files))
            mixed = [path for path in merge.conflicts if path in files and path not in step.moved]
            writes = {path: blob for path, blob in merge.writes.items() if path not in merge.conflicts}
            for path in (*writes, *mixed):
                self._prompts.setdefault(path, step.message)
            self.mixed.update(mixed)
            files |= writes
        return files

    def _replay_commits(
        self, line_edits: Sequence[dict[bytes, Edit]], returned: Mapping[bytes, Edit]
    ) -> dict[str, Changes]:
        """Replay the agent's first-parent commits onto the user's commit, and return their changes by commit ID.

        This also updates `self.final`, the final version of each file: if the agent made no further edits to a file
        after committing it, the replayed version is used.
        """
        files, stuck, last, found = dict(self._old), set[bytes](), Changes(), dict[str, Changes]()
        for commit, given in zip(self.line, line_edits, strict=True):
            edits = given
            if all(edit.base == edit.result == self._working.get(path) for path, edit in edits.items()):
                # The agent committed the user's changes.
                edits = {path: Edit(files[path], files[path], edit.result) for path, edit in edits.items()}
            merge = Merge(Edits(edits), Overlay(self.disk, files))
            stuck.update(merge.conflicts)
            files |= {path: blob for path, blob in merge.writes.items() if path not in stuck}
            last |= {path: edit.result for path, edit in edits.items()}
            found[commit.id] = {path: files[path] for path in edits}
        for path, blob in last.items():
            if path in stuck:
                next(changes for changes in reversed(found.values()) if path in changes)[path] = self.final[path]
            elif blob == (returned[path].result if path in returned else self._base.sent(path)):
                self.final[path] = files[path]
        return found

    def _on_disk(self, edits: Mapping[bytes, Edit]) -> Edits:
        """Return the `edits` that are still present in the working tree, at least in part."""
        back = {path: Edit(edit.result, edit.result, edit.base) for path, edit in edits.items()}
        merge = Merge(Edits(back), self._working)
        return Edits({path: one for path, one in edits.items() if path in merge.writes or path in merge.conflicts})

    def _edits_to(self, files: Changes) -> dict[bytes, Edit]:
        return {path: Edit(self._old[path], self._old[path], blob) for path, blob in files.items()}


def _markers(blob: Blob | None) -> int:
    return len(_MARKER.findall(blob.read())) if blob else 0


def _leading_to(last: str, steps: Sequence[Step]) -> list[Step]:
    wanted, found = {last}, []
    for step in reversed(steps):
        if step.id in wanted:
            wanted.update(step.parents)
            found.append(step)
    return found[::-1]


def _unreachable(known: git.ListedPaths) -> dict[bytes, str]:
    """Return the files that cannot be committed in this repository, each with the reason."""
    inner = under((path[:-1] for path in known.submodules), known.tracked | known.untracked)
    unwatched = dict.fromkeys(known.unwatched, "is marked skip-worktree or assume-unchanged")
    return unwatched | dict.fromkeys(inner, "is in a submodule")
