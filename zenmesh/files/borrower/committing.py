"""Commits the agent's work on the user's current branch, and leaves her own changes uncommitted.

The work is in her working tree already, mixed with her edits. So the agent's commits, and the changes of each turn,
are merged onto her last commit in memory. The working tree is only read: whatever is not committed stays there.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from zenmesh._manifest import ManifestError, shown
from zenmesh.files.borrower.branch import Branch
from zenmesh.files.borrower.branch_files import BranchFiles, Changes
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.git_files import GitFiles
from zenmesh.files.borrower.git_sending import committed_between
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.secret_files import looks_secret
from zenmesh.files.borrower.switching import uncommitted, unfinished_command
from zenmesh.files.borrower.unchecked import OWN_VERSION, differing_on_disk, tell_unchecked
from zenmesh.files.borrower.working_tree import WorkingTree, working_tree
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import Gate, Step, build
from zenmesh.files.git.commit_writer import CommitWriter, plain_message, subject_of, why_git_refuses
from zenmesh.files.git.commits import BASE, Commit, Work, digest_of
from zenmesh.files.git.hooks import check_filters, commit_hooks
from zenmesh.files.git.inert import quoted
from zenmesh.files.git.own_commit import CommitFailed, OwnGit
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.rules import under
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.caches import is_cache
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, explained, some
from zenmesh.files.trees.store import Chunks

_REST = "rest"  # the step for what the agent left uncommitted
_MARKER = re.compile(rb"^<{7} ", re.MULTILINE)  # of a conflict, from `apply` or from git


class Turn(NamedTuple):
    """The files that a turn got and gave back, and the beginning of its prompt."""

    sent: bytes
    result: bytes
    prompt: str


class _Step(NamedTuple):
    """A commit or a turn of the agent. The user has committed `moved` since, perhaps with these edits."""

    message: str
    edits: dict[bytes, Edit]
    moved: Container[bytes] = ()


def check_commit(place: Path) -> str:
    """Raise DirectoryError unless a commit can be made now. Return the current branch."""
    if command := unfinished_command(place):
        raise DirectoryError(f"nothing was committed: finish your {command} first, or abort it")
    if not (branch := git.branch_of(place)):
        raise DirectoryError("nothing was committed: you are on no branch. `git switch -c NAME` makes one")
    if git.run(place, "ls-files", "--unmerged", ":/").stdout:
        raise DirectoryError("nothing was committed: resolve the conflicts that `git status` shows first")
    check_filters(place)
    return branch


class Planned(NamedTuple):
    """What a commit of the work would make now."""

    messages: list[str]  # of the agent's commits
    rest: tuple[str, str] | None  # the trees before and after what it left uncommitted
    edited: list[bytes]  # its files in which further edits of the user would stay uncommitted


@dataclass
class Commits:
    """The commits for the applied work of `turns`, of which the last is the newest. Raises DirectoryError.

    If a check has passed, `checked` names its tree, or is empty. Then a warning says what it has not seen.
    """

    turns: Sequence[Turn]
    store: Chunks
    tell: Tell
    directory: Path | None = None
    checked: str | None = None
    mask: Callable[[str], str] = str
    strict: bool = False  # as for `Gate`
    whole: set[bytes] = field(default_factory=set)  # the files to commit as the working tree has them

    def planned(self) -> Planned:
        """Build the commits on no branch."""
        messages, rest = list[str](), None

        def note(step: Step, tree: str, parents: Sequence[str]) -> str:
            nonlocal rest
            if step.id == _REST:
                rest = plan.writer.tree_of(parents[0]), tree
            else:
                messages.append(self.mask(step.message))
            return tree

        with self._opened() as (_, plan, _):
            build(plan.writer, plan.head, plan.steps("", self.strict, self.tell), note)
            return Planned(messages, rest, plan.still_edited())

    def make(self, message: str = "", own: OwnGit | None = None) -> Branch:
        """Commit. `message` is for what the agent left uncommitted, by default the prompt that began that work."""
        own, made = own or OwnGit(), dict[str, tuple[str, str]]()

        def commit(step: Step, tree: str, parents: Sequence[str]) -> str:
            if git.commit_of(top, "HEAD") != parents[0]:
                raise DirectoryError("your branch has moved meanwhile: commit again")
            masked = self.mask(step.message)
            text = step.message if message and step.id == _REST else masked  # a password may be a word: "postgres"
            with plan.staged(parents[0], tree, report):
                tip = own.commit(top, tree, text, plan.writer.identity, self.tell)
            if text != masked:
                self.tell("warning: your message seems to have a secret. `git commit --amend` edits it")
            made[step.id] = tip, plan.writer.ask("log", "-1", "--no-show-signature", "--format=%s", tip, "--")
            return tip

        with self._opened() as (conversation, plan, report):
            top = git.top_of(conversation.place)
            plan.tell_mixed(report)
            tip = build(plan.writer, plan.head, plan.steps(message, self.strict, self.tell), commit)[_REST]
            if made and not own.hooks and (names := commit_hooks(top)):
                self.tell(f"your hooks did not run ({', '.join(names)})")
            if made and message and _REST not in made:
                self.tell(
                    "the agent has committed all its work, so its messages stay: `git commit --amend` edits one"
                )
            if made and self.checked is not None:
                sent, result, _ = self.turns[-1]
                patch = Patch(sent, result, self.store, lambda path, what: None, conversation, checked=self.checked)
                plan.tell_unchecked(patch, tip, self.tell)
        return Branch(git.branch_of(top), list(made.values()))

    @contextmanager
    def _opened(self) -> Iterator[tuple[Conversation, _Plan, Report]]:
        with Report(self.tell) as report, explained(), tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
            conversation = Conversation(self.turns[-1].sent, self.store, self.directory)
            place, survey = conversation.place, conversation.survey
            assert survey is not None
            with working_tree(place, lock=True) as disk:
                check_commit(place)
                writer = CommitWriter(git.top_of(place), conversation.sent.prefix, Path(scratch))
                turns = [turn._replace(prompt=self.mask(turn.prompt)) for turn in self.turns]
                plan = _Plan(turns, self.store, disk, writer, git.commit_of(place, "HEAD"), survey.known, self.whole)
                plan.admit(conversation, report)
                yield conversation, plan, report


class _Plan:
    """Chooses the files of the commits. `final` has the last version of each path that changes."""

    def __init__(
        self,
        turns: Sequence[Turn],
        store: Chunks,
        disk: WorkingTree,
        writer: CommitWriter,
        head: str,
        known: git.Known,
        whole: Collection[bytes],
    ) -> None:
        self._disk, self.writer, self.head, self._known = disk, writer, head, known
        self._base = base = BaseTree(turns[-1].sent, store)
        self._changed = uncommitted(disk.directory, known)
        self._unreachable = _unreachable(known)
        self._refused: dict[bytes, str] = {}  # the agent's changes that stay uncommitted, and why
        turn_steps = [self._step_of(turn, store, is_last=turn is turns[-1]) for turn in turns]
        commits = _commits_of(base, turns[-1].result, self._changed - self._unreachable.keys())
        began = {path: edit.base for step in reversed(turn_steps) for path, edit in step.edits.items()}
        self._agents = {path: edit.result for step in (*commits, *turn_steps) for path, edit in step.edits.items()}
        self._git = GitFiles(disk.directory, writer, lambda path: began.get(path) or base.base(path))
        self._old = self._git.read(head, self._agents)
        self._mixed = set[bytes]()  # the user's edits cannot be told from the agent's here
        self._prompts: dict[bytes, str] = {}
        self.final = self._replay_turns(turn_steps)
        self._commits = self._replay_commits(commits, edits_of(base.tree, turns[-1].result, store))
        wanted = self._on_disk(self._edits_to(self.final))
        held = Merge(wanted, disk)  # she may have edited or removed some of the agent's lines
        self._mixed.update(held.writes, held.conflicts)
        self.final = {path: one.result for path, one in wanted.edits.items()}
        self._whole = self._old.keys() & whole
        self.final |= {path: disk.get(path) for path in self._mixed | self._whole}
        self.final = {path: blob for path, blob in self.final.items() if blob != self._old[path]}

    def admit(self, conversation: Conversation, report: Report) -> None:
        """Leave out the files that a branch would not get either. Raises DirectoryError for an open conflict."""

        def leave_out(path: bytes, why: str) -> None:
            if path in self.final:
                del self.final[path]
                self._refused[path] = why.partition(", so only")[0].partition(": left out")[0]

        for path, blob in list(self.final.items()):
            if blob and self._old[path] is None and looks_secret(path, blob.size, blob.read):
                leave_out(path, "looks like a private key or an .env file")
            elif blob is None and self._agents[path]:
                leave_out(path, "was changed by the agent, and you have moved or deleted it")
            elif why := why_git_refuses(path, blob):  # `rules` take the work of earlier turns for hers
                leave_out(path, why)
        rules = BranchFiles(conversation, self._base, self.writer.modes_in(self.head), leave_out)
        for changes in (*(changes for _, changes in self._commits), self.final):
            rules.taken({path: blob for path, blob in changes.items() if path in self.final}, ())
        if marked := sorted(filter(self._has_open_conflict, self._mixed | self._whole)):
            raise DirectoryError(f"nothing was committed: resolve the conflict in {some(list(map(shown, marked)))}")
        for path, why in sorted(self._refused.items()):
            report(path, f"{why}: not committed")

    def steps(self, message: str, strict: bool, tell: Tell) -> list[Step]:
        """Return the commits. The last has what the agent left uncommitted."""
        found = [
            (
                text,
                {
                    path: self.final[path] if path in self._whole else changes[path]
                    for path in changes.keys() & self.final
                },
            )
            for text, changes in self._commits
        ]
        for path in self._mixed.intersection(self.final):
            for _, changes in [one for one in found if path in one[1]][-1:]:
                changes[path] = self.final[path]
        gate, steps, done, last = (
            Gate(self._old.get, self.final.get, strict=strict),
            list[Step](),
            dict(self._old),
            BASE,
        )
        gate.folded |= self._mixed
        for number, (text, changes) in enumerate(found):
            new = {path: blob for path, blob in gate.passed(changes).items() if blob != done[path]}
            steps.append(Step(str(number), (last,), quoted(text), new))
            done, last = done | new, str(number)
        gate.tell(tell)
        rest = {path: blob for path, blob in self.final.items() if blob != done[path]}
        prompt = next((prompt for path, prompt in self._prompts.items() if path in rest), "")
        text = plain_message(message.encode(errors="replace")) if message else subject_of(prompt)
        return [*steps, Step(_REST, (last,), text, rest)]

    @contextmanager
    def staged(self, parent: str, tree: str, report: Report) -> Iterator[None]:
        """Stage the files of the commit that the block makes. What the user has staged in them stays, if it fits.

        That comes first, so that a kill leaves the work staged, and not its reverse. A failure restores the index.
        """
        place, start = self._disk.directory, self.writer.tree_of(parent)
        index = git.run(place, "write-tree").stdout.decode().strip()
        paths = changed_between(place, start, tree)
        hers = set(changed_between(place, start, index)).intersection(paths)
        old, new, staged = (self._git.read(one, hers) for one in (start, tree, index))
        merge = Merge(
            Edits({path: Edit(old[path], old[path], new[path]) for path in hers}), Overlay(self._disk, staged)
        )
        both = {path: merge.writes.get(path, blob) for path, blob in staged.items() if path not in merge.conflicts}
        lost = [
            one for one in hers - both.keys() if staged[one] not in (None, self._disk.get(one), self._agents.get(one))
        ]
        before = _digests(place, paths)
        _reset(place, self.writer.tree(tree, both), paths)
        try:
            yield
        except CommitFailed as failure:
            _reset(place, index, paths)
            failure.rewritten = {path for path, _ in before.items() ^ _digests(place, paths).items()}
            raise
        top = git.top_of(place)
        _reset(top, "HEAD", changed_between(top, tree, "HEAD"))  # a hook has staged these
        self._changed.update(changed_between(place, tree, "HEAD"))
        for path in sorted(lost):
            report(path, f"was staged with other lines. `git show {index[:12]}:./FILE` has them")

    def still_edited(self) -> list[bytes]:
        """Return the agent's files that differ from the last commit afterwards."""
        paths = sorted(self._old.keys() - self._refused.keys())
        return [path for path in paths if self.final.get(path, self._old[path]) != self._disk.get(path)]

    def tell_unchecked(self, patch: Patch, tip: str, tell: Tell) -> None:
        """Warn unless the commit `tip` has exactly the checked files."""
        found, modes = differing_on_disk(patch, self._disk), self.writer.modes_in(tip)
        checked = {entry.path for entry in self._base.tree.files()}.union(patch.tree)
        submodules = [one[:-1] for one in self._known.submodules]
        in_submodules = set(under(submodules, checked))
        absent = checked - modes.keys() - in_submodules
        others = (self._changed | (self._unreachable.keys() & checked)) - in_submodules
        found |= {path: OWN_VERSION if path in modes else None for path in others | absent}
        tell_unchecked(patch, "the commit", found | self._git.read(tip, others & checked), tell)
        dirty = self._base.record.dirty if self._base.record else frozenset()
        edited = {one for one in submodules if digest_of(one) in dirty or under([one], self._refused)}
        if names := some(sorted(map(shown, edited))):
            tell(f"warning: the check ran with changes in the submodule {names}, which the commit lacks")

    def tell_mixed(self, report: Report) -> None:
        """Name the files that have changes of both the user and the agent."""
        for path in sorted(self._mixed.intersection(self.final) - self._whole):
            report(path, "is committed with your edits, since they touch the agent's")
        for path in self.still_edited():
            report(path, "still has uncommitted changes")

    def _has_open_conflict(self, path: bytes) -> bool:
        versions = self.final.get(path), self._old[path], self._agents[path]
        now, *before = (len(_MARKER.findall(blob.read())) if blob else 0 for blob in versions)
        return now > max(before)

    def _step_of(self, turn: Turn, store: Chunks, *, is_last: bool) -> _Step:
        tree = BaseTree(turn.sent, store)
        edits = {
            path: Edit(edit.sent, edit.sent, edit.result)
            for path, edit in edits_of(tree.tree, turn.result, store).items()
            if edit.sent != edit.result and (tree.base(path) or not is_cache(path))
        }
        if is_last or (tree.record and tree.record.head == self.head):  # else she has heard of them before
            paths = (path for path in edits.keys() & self._unreachable if self._disk.get(path) != edits[path].base)
            self._refused |= {path: self._unreachable[path] for path in paths}
        edits = {
            path: edit for path, edit in edits.items() if path in self._changed and path not in self._unreachable
        }
        moved = edits and tree.record and committed_between(self._disk.directory, tree.record.head, self.head)
        return _Step(turn.prompt, edits, moved or ())

    def _replay_turns(self, steps: Sequence[_Step]) -> Changes:
        """Return the files of the user's commit, with the changes of all turns."""
        files = dict(self._old)
        for step in steps:
            merge = Merge(self._on_disk(step.edits), Overlay(self._disk, files))
            mixed = [path for path in merge.conflicts if path in files and path not in step.moved]
            writes = {path: blob for path, blob in merge.writes.items() if path not in merge.conflicts}
            for path in (*writes, *mixed):
                self._prompts.setdefault(path, step.message)
            self._mixed.update(mixed)
            files |= writes
        return files

    def _replay_commits(self, steps: Sequence[_Step], returned: Mapping[bytes, Edit]) -> list[tuple[str, Changes]]:
        """Return the agent's commits as changes of the user's commit.

        They decide the last version of each file that the agent has not changed since.
        """
        files, stuck, last, found = dict(self._old), set[bytes](), Changes(), list[tuple[str, Changes]]()
        for step in steps:
            edits = step.edits
            if all(edit.base == edit.result == self._disk.get(path) for path, edit in edits.items()):
                edits = {path: Edit(files[path], files[path], edit.result) for path, edit in edits.items()}  # hers
            merge = Merge(Edits(edits), Overlay(self._disk, files))
            stuck.update(merge.conflicts)
            files |= {path: blob for path, blob in merge.writes.items() if path not in stuck}
            last |= {path: edit.result for path, edit in edits.items()}
            found.append((step.message, {path: files[path] for path in edits}))
        for path, blob in last.items():
            if path in stuck:
                next(changes for _, changes in reversed(found) if path in changes)[path] = self.final[path]
            elif blob == (returned[path].result if path in returned else self._base.sent(path)):
                self.final[path] = files[path]
        return found

    def _on_disk(self, edits: Mapping[bytes, Edit]) -> Edits:
        """Return the edits of which the working tree has anything. The user has taken the others back."""
        back = {path: Edit(edit.result, edit.result, edit.base) for path, edit in edits.items()}
        merge = Merge(Edits(back), self._disk)
        return Edits({path: one for path, one in edits.items() if path in merge.writes or path in merge.conflicts})

    def _edits_to(self, files: Changes) -> dict[bytes, Edit]:
        return {path: Edit(self._old[path], self._old[path], blob) for path, blob in files.items()}


def _reset(place: Path, tree: str, paths: Collection[bytes]) -> None:
    """Set these paths of the user's index to those of `tree`."""
    if paths:
        with tempfile.NamedTemporaryFile() as names:  # a kill would cut a pipe off, and half a name can match more
            names.write(b"".join(b":(literal)%s\0" % path for path in paths))
            names.flush()
            git.run(place, "reset", "-q", f"--pathspec-from-file={names.name}", "--pathspec-file-nul", tree)


def _digests(place: Path, paths: Collection[bytes]) -> dict[bytes, bytes]:
    with working_tree(place) as disk:
        return {path: blob.digest for path in paths if (blob := disk.get(path))}


def _unreachable(known: git.Known) -> dict[bytes, str]:
    """Return the files that no commit of this repository takes, each with the reason."""
    inner = under((path[:-1] for path in known.submodules), known.tracked | known.untracked)
    unwatched = dict.fromkeys(known.unwatched, "is marked skip-worktree or assume-unchanged")
    return unwatched | dict.fromkeys(inner, "is in a submodule")


def _commits_of(base: BaseTree, result: bytes, paths: Collection[bytes]) -> list[_Step]:
    """Return the agent's commits as far as they change `paths`, the oldest first. A merge becomes a plain commit.

    There are none if they are damaged or do not start from the base. Their changes then become one commit.
    """
    with suppress(ManifestError):
        data = base.latest(result)
        work = data.work() or Work()
        by_id, line, at = {one.id: one for one in work.commits}, list[Commit](), work.commit_of(work.head)
        while one := by_id.pop(at, None):
            line.append(one)
            at = next(iter(one.parents), BASE)
        files, steps = Changes(), list[_Step]()
        for one in reversed(line if at == BASE else []):
            changes = {version.path: data.blob(version) for version in one.changes if version.path in paths}
            before = {path: files[path] if path in files else base.base(path) for path in changes}
            edits = {path: Edit(before[path], before[path], blob) for path, blob in changes.items()}
            steps.append(_Step(plain_message(one.message.encode("latin-1")), edits))
            files |= changes
        return steps
    return []
