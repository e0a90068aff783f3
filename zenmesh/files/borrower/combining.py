"""Combine the results of earlier tasks into the starting changes for a later task on the same repository.

    the later task's files - the commits of the first result ---- a merge commit
                           \\ the commits of the second result -/

Anything that an agent left uncommitted becomes a commit. Commits are content-addressed, so two results that started
from the same earlier result share that result's commits, and the newest shared commits are their merge base. This
also holds if the user edited files between the tasks, because each commit is replayed onto the edited files
deterministically.

Only the chunk store is read, never the user's directory. Each result contributes the tree that its branch would have
(see `patch.py`), and the combination is stored as an ordinary result.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import sha1

import msgspec
from msgspec.structs import replace

from zenmesh.codes import Code, Coded
from zenmesh.common.manifest import Checkout, Entry, Kind, ManifestError, order, read_root, shown
from zenmesh.files.borrower.admission import unsafe
from zenmesh.files.borrower.forks import files_of, paths_of
from zenmesh.files.borrower.merging import Fork, Merge, Overlay, SentFiles, Writes
from zenmesh.files.borrower.patch import Patch, Target
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import CommitFilter
from zenmesh.files.git.commit_writer import subject_of
from zenmesh.files.git.commits import (
    BASE,
    MAX_COMMITS,
    MODES,
    OF_A_STEP,
    WORK,
    Commit,
    Sent,
    Version,
    Work,
    write_files,
)
from zenmesh.files.git.diffing import diff_of
from zenmesh.files.git.git_rules import GitRules
from zenmesh.files.git.ignoring import MAX_TEXT
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import Report, as_directory_error
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.paths import parents
from zenmesh.files.trees.store import Chunks


@dataclass(frozen=True, slots=True)
class Part:
    """The result of an earlier task. `subject` identifies it in commit messages and conflict markers.

    `checked` is the ID of the tree on which its check passed.
    """

    subject: str
    sent: bytes
    result: bytes
    checked: str = ""


@dataclass(frozen=True, slots=True)
class Combined:
    """The outcome of merging several task results: the root hash of the merged changes, and any conflicts.

    Conflict markers are stored as uncommitted changes.
    """

    root: bytes
    conflicts: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()  # one message per agent change that was omitted
    paths: tuple[str, ...] = ()  # the conflicting paths


def same_repository(one: bytes, other: bytes, store: Chunks) -> bool:
    """Return True if two file trees were sent from the same directory of a repository. Raises DirectoryError."""
    with as_directory_error():
        first, second = (read_root(store.get(root)) for root in (one, other))
    return bool(first.checkout and second.checkout and first.origin) and first.origin == second.origin


def diff_for(sent: bytes | None, part: Part, store: Chunks, limit: int) -> bytes:
    """Return the diff of an earlier task's result (`part`), truncated to `limit` bytes. Raises DirectoryError.

    The diff is meant for a later task, and `sent` is the root hash of that task's files.
    """
    with as_directory_error():
        later = SentTree(sent, store) if sent and same_repository(sent, part.sent, store) else None
        patch = Patch.stored(part.sent, part.result, store, Target.COMMITS, checked=part.checked)
        return diff_of(_for_later(patch, later), patch.prefix, limit)


def combine(sent: bytes, parts: Sequence[Part], store: Chunks) -> Combined:
    """Merge results from the same repository, in order, into changes on top of `sent`. Raises DirectoryError."""
    left_out: list[str] = []
    with as_directory_error(), remembering():
        history = _History(sent, store)
        with Report(left_out.append) as report:
            tips = {history.add(part, report): subject_of(part.subject) for part in parts}
        below = {one for tip in tips for one in history.ancestors(tip) if one != tip}
        newest = [tip for tip in tips if tip not in below]  # each contains its ancestors, with conflicts resolved
        history.mark(newest)
        for tip in newest:
            history.merge(tip, tips[tip])
        return history.store(tuple(dict.fromkeys(map(str, left_out))))


def _for_later(patch: Patch, later: SentTree | None) -> dict[bytes, Edit]:
    """Return the edits in `patch`. Edits to existing files are omitted if the `later` task lacks those files."""
    edits = patch.edits.items()
    return {path: edit for path, edit in edits if later is None or edit.base is None or later.base(path) is not None}


class _History:
    """Builds the commit history that merges earlier results on top of the sent files."""

    def __init__(self, sent: bytes, store: Chunks) -> None:
        self._sent, self._store = sent, store
        self._tree = BaseTree(sent, store)
        self._files = SentFiles(self._tree.tree)
        self._commits: dict[str, Commit] = {}  # parents first
        self._changes: dict[str, Writes] = {}
        self._tip = BASE
        self._uncommitted: Writes = {}  # files with conflict markers
        self._conflicts: dict[bytes, str] = {}
        self._clashes: list[tuple[str, Edits, Fork, str]] = []  # results that conflict with the user's edits

    def add(self, part: Part, report: Report) -> str:
        """Add the commits from one earlier result, and return the last of those commits."""
        earlier = self._tree if part.sent == self._sent else BaseTree(part.sent, self._store)
        patch = Patch.stored(part.sent, part.result, self._store, Target.COMMITS, report, part.checked)
        # Under the same rules, a file missing from this task is not private: the user has deleted or renamed it.
        same_rules = len({read_root(self._store.get(root)).rules for root in (part.sent, self._sent)}) == 1
        edits = Edits(_for_later(patch, None if same_rules else self._tree.tree))
        for path in sorted(patch.edits.keys() - edits.edits.keys()):
            report(
                path,
                Coded(Code.LEFT_OUT, "was not sent with this task, so an earlier task's change to it is omitted"),
            )
        fork = Fork(files_of(earlier.tree), partial(self._moved_since, earlier), self._unsafe)
        merge = Merge(edits, self._files, fork=fork)
        # Under different rules, a commit may contain a copy of a file that this task's lender must not receive.
        last = Overlay(SentFiles(earlier.tree), {path: edit.result for path, edit in edits.edits.items()})
        gate = None if same_rules else CommitFilter(earlier.base, last.get, strict=True)
        tip = BASE if earlier.older else self._add_commits(earlier, part.result, patch.left_out, gate)
        rest, subject = self._between(self._at(tip).writes, merge.writes), subject_of(part.subject)
        if rest or merge.conflicts:  # an empty commit lets us see if a later result builds on these conflicts
            tip = self._commit((tip,), subject, rest)
        if merge.conflicts:
            self._clashes.append((tip, edits, fork, subject))
        return tip

    def mark(self, tips: Sequence[str]) -> None:
        """Write conflict markers wherever an earlier task's result conflicts with the user's edits.

        `tips` selects the results to consider, each identified by its last commit.
        """
        for tip, edits, fork, subject in self._clashes:
            if tip in tips:
                merge = Merge(edits, self._files, subject, fork)
                self._note(merge.conflicts, subject)
                marked = {path: merge.writes[path] for path in merge.conflicts if path in merge.writes}
                self._uncommitted = marked | self._uncommitted

    def merge(self, other: str, subject: str) -> None:
        """Merge the commit `other` into the combined history.

        Any conflict markers are left as uncommitted changes.
        """
        theirs, ours = self.ancestors(other), self._at(self._tip).writes
        base, new = self._base(self.ancestors(self._tip), theirs), self._at(other).writes
        committed, conflicts = self._merged(base, ours, new)
        if conflicts or self._uncommitted:
            marked, more = self._merged(base, ours | self._uncommitted, new, subject)
            differing = self._between(committed, marked)
            self._note({*conflicts, *more, *differing.keys() - self._conflicts.keys()}, subject)
            self._uncommitted = differing
        if self._tip in theirs:
            self._tip = other
        else:
            self._tip = self._commit((self._tip, other), f"Merge {subject}", self._between(ours, committed))

    def store(self, left_out: tuple[str, ...]) -> Combined:
        """Store the combined changes in the same format as a task's result."""
        writes = {**self._at(self._tip).writes, **self._uncommitted}
        conflicts = tuple(f"{shown(path)}: {why}" for path, why in sorted(self._conflicts.items()))
        commits = [self._commits[one] for one in reversed(self.ancestors(self._tip)) if one != BASE]
        if len(commits) > MAX_COMMITS:
            raise ManifestError(f"the combined changes exceed the limit of {MAX_COMMITS} commits")
        branch = (self._tree.record or Sent()).branch
        work = Work(
            tuple(commits), branch or self._tip, {branch: self._tip} if branch else {}, forced=self._ignored(writes)
        )
        blobs = (blob for commit in commits for blob in self._changes[commit.id].values() if blob)
        data = {_file_of(blob): blob.pieces() for blob in blobs} | {WORK: [msgspec.json.encode(work)]}
        packer = Packer(self._store)
        pack_writes(packer, writes, self._tree)
        paths = tuple(map(shown, sorted(self._conflicts)))
        return Combined(packer.finish(git=write_files(data, self._store)), conflicts, left_out, paths)

    def _ignored(self, writes: Writes) -> tuple[str, ...]:
        """Return the new files in `writes` that git ignores.

        The caller must mark these files as committed. Otherwise the lender would treat them as ignored, and leave
        them out of the later task's result.
        """
        new = [path for path, blob in writes.items() if blob and not self._files.get(path)]
        files, folders = Overlay(self._files, writes), {b"", *(one + b"/" for path in new for one in parents(path))}
        found = ((folder, files.get(folder + b".gitignore")) for folder in folders)
        texts = [(folder, blob.read()) for folder, blob in found if blob and blob.size <= MAX_TEXT]
        rules = GitRules.of(self._tree.tree.checkout or Checkout(), texts)
        return tuple(path.decode("latin-1") for path in sorted(rules.ignored_among(new)))

    def _note(self, conflicts: Iterable[bytes], subject: str) -> None:
        self._conflicts |= dict.fromkeys(conflicts, f"conflicts with the changes from '{subject}'")

    def _merged(self, base: Writes, ours: Writes, theirs: Writes, label: str = "") -> tuple[Writes, list[bytes]]:
        """Merge two versions of the sent files. Return the result and the conflicting paths."""
        start, changes = Overlay(self._files, base), self._between(base, theirs)
        edits = {path: Edit(was := start.get(path), was, blob) for path, blob in changes.items()}
        fork = Fork(start, lambda: {*base, *ours}, self._unsafe)
        merge = Merge(Edits(edits), Overlay(self._files, ours), label, fork)
        return ours | merge.writes, list(merge.conflicts)

    def _base(self, ours: Collection[str], theirs: Collection[str]) -> Writes:
        """Return the files at the merge base of two histories. As in git, multiple merge bases are merged first."""
        shared = [one for one in ours if one in theirs]
        older = {parent for one in shared if one != BASE for parent in self._commits[one].parents}
        first, *others = (one for one in shared if one not in older)
        files, history = self._at(first).writes, self.ancestors(first)
        for other in others:
            base, new = self._base(history, above := self.ancestors(other)), self._at(other).writes
            merged, conflicts = self._merged(base, files, new, "another base")
            # Reset a conflict without markers to its base, so that neither side's resolution looks unchanged.
            start, one, two, marked = (Overlay(self._files, writes) for writes in (base, files, new, merged))
            undone = {
                path: start.get(path) for path in conflicts if marked.get(path) in (one.get(path), two.get(path))
            }
            files, history = merged | undone, history | above
        return files

    def _between(self, old: Writes, new: Writes) -> Writes:
        """Return the file changes that turn `old` into `new`. Each argument is a set of changes to the sent files."""
        before, after = Overlay(self._files, old), Overlay(self._files, new)
        return {path: blob for path in sorted({*old, *new}) if (blob := after.get(path)) != before.get(path)}

    def _moved_since(self, earlier: BaseTree) -> set[bytes]:
        """Return the files that the user has added or deleted between an earlier task and this one."""
        if earlier is self._tree:
            return set(earlier.tree.local)
        return paths_of(earlier.tree) ^ set(self._files.below(b""))

    def _unsafe(self, writes: Writes) -> dict[bytes, str]:
        """Map each path in `writes` that is unsafe to write to the reason why.

        This is only the basic safety check. `Patch` enforces the remaining rules when the combined result is applied.
        """
        return {path: why for path, blob in writes.items() if (why := unsafe(self._tree.tree.prefix + path, blob))}

    def _add_commits(
        self, earlier: BaseTree, result: bytes, left_out: Container[bytes], gate: CommitFilter | None
    ) -> str:
        """Add an agent's commits to the history, and return the last commit.

        If the commits are corrupt, or do not descend from the files that the conversation started with, return
        `BASE`. That constant is the placeholder commit ID for those starting files.
        """
        names = {BASE: BASE}
        try:
            data = earlier.latest(result)
            work = data.work() or Work()
            last = work.commit_of(work.head)
            for commit in work.leading_to(last):
                if not names.keys() >= set(commit.parents):
                    return BASE
                blobs = {one.path: data.blob(one) for one in commit.changes if one.path not in left_out}
                safe = {path: blob for path, blob in blobs.items() if not unsafe(self._tree.tree.prefix + path, blob)}
                above = tuple(names[parent] for parent in commit.parents) or (BASE,)
                changes = self._replayed(gate.passed(safe) if gate else safe, earlier, above[0])
                if commit.changes and not changes and len(above) == 1:
                    names[commit.id] = above[0]
                else:
                    names[commit.id] = self._keep(replace(commit, parents=above, submodules=()), changes)
        except ManifestError:
            return BASE
        return names.get(last, BASE)

    def _replayed(self, changes: Writes, earlier: BaseTree, parent: str) -> Writes:
        """Return a commit's changes, merged with the edits that the user has made since the `earlier` task was sent.

        A change is omitted if its file was sent with the earlier task but not with the later task.
        """
        before = {path: was for path in changes if (was := earlier.sent(path)) != self._files.get(path)}
        if not before:
            return changes
        edits = Edits({path: Edit(was, was, changes[path]) for path, was in before.items()})
        merged, now = Overlay(self._files, Merge(edits, self._files).writes), self._at(parent)
        replayed = changes | {path: merged.get(path) for path in before}
        return {path: blob for path, blob in replayed.items() if path not in before or blob != now.get(path)}

    def _commit(self, above: tuple[str, ...], subject: str, changes: Writes) -> str:
        message = f"{subject}\n".encode(errors="replace").decode("latin-1")
        return self._keep(Commit(BASE, above, OF_A_STEP, OF_A_STEP, message, ()), changes)

    def _keep(self, commit: Commit, changes: Writes) -> str:
        versions = tuple(
            Version(path.decode("latin-1"), MODES[blob.kind], _file_of(blob))
            if blob
            else Version(path.decode("latin-1"))
            for path, blob in sorted(changes.items())
        )
        unnamed = replace(commit, id=BASE, changes=versions, alone=False)
        name = sha1(msgspec.json.encode(unnamed), usedforsecurity=False).hexdigest()
        self._commits[name], self._changes[name] = replace(unnamed, id=name), changes
        return name

    def ancestors(self, tip: str) -> dict[str, None]:
        """Return `tip` and its ancestors, newest first and ending with the base."""
        commits = Work(tuple(self._commits.values())).leading_to(tip)
        return dict.fromkeys([*(commit.id for commit in reversed(commits)), BASE])

    def _at(self, tip: str) -> Overlay:
        writes: Writes = {}
        while tip != BASE:
            writes = self._changes[tip] | writes
            tip = self._commits[tip].parents[0]
        return Overlay(self._files, writes)


def pack_writes(packer: Packer, writes: Mapping[bytes, Blob | None], tree: BaseTree) -> None:
    """Pack the file changes in `writes` in the same format as a task's result.

    Files that are identical to their version in `tree` are skipped.
    """
    written = {path: blob for path, blob in writes.items() if blob and blob != tree.sent(path)}
    directories = {parent for path in written for parent in parents(path)}
    entries = [Entry(path, Kind.DIRECTORY) for path in directories] + [
        Entry(path, blob.kind, target=blob.read() if blob.kind is Kind.LINK else b"")
        for path, blob in written.items()
    ]
    for entry in sorted(entries, key=order):
        blob = written.get(entry.path)
        packer.add(entry, blob.pieces() if blob and blob.kind is not Kind.LINK else None)
    for path in sorted(writes):
        if writes[path] is None and tree.sent(path) and path not in directories:
            packer.add(Entry(path, Kind.DELETED))


def _file_of(blob: Blob) -> str:
    return f"blob-{blob.digest.hex()}"
