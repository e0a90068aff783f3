"""Select the files for each commit on a branch.

The last commit has the same files as the task's `Patch`, except for anything that git cannot store.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from zenmesh.files.borrower.admission import ANY, ChangeFilter, unsafe
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.secret_files import looks_secret
from zenmesh.files.borrower.unchecked import OWN_VERSION
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commit_writer import why_git_refuses
from zenmesh.files.git.commits import Commit, GitData, digest_of
from zenmesh.files.git.rules import Refusal, under
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.errors import left_out
from zenmesh.files.trees.paths import parents

_SUBMODULE = b"160000"
_IN_THE_WAY = "would replace a file that the agent may not change"

Changes = dict[bytes, Blob | None]  # None deletes


class Omission(NamedTuple):
    """The reason why a path is omitted from a commit.

    `alternative` and `remedy` add advice, which is shown only when creating a branch.
    """

    why: str
    alternative: str = ""
    remedy: str = ""

    @property
    def sentence(self) -> str:
        return left_out(self.why + self.alternative, self.remedy)


_SECRET = Omission("looks like a private key or an .env file", remedy=" of the branch, until you `git add` it")
_ONLY_APPLY = ", so only `task apply` without --branch can apply it"


class BranchFiles:
    """Selects the files for a branch's commits.

    - `tracked`: maps each path in the branch's starting commit to its mode.
    - `refused`: paths whose changes have already been rejected and reported. The agent's changes to them are dropped
      without another message.
    - `aside`: paths that are not treated as part of the project unless they are committed.

    The `user_changes` attribute contains the user's uncommitted changes.
    """

    def __init__(
        self,
        conversation: Conversation,
        tree: BaseTree,
        tracked: Mapping[bytes, bytes],
        report: Callable[[bytes, Omission], None],
        refused: Collection[bytes] = (),
        aside: Collection[bytes] = (),
    ) -> None:
        self._conversation, self._tree, self._tracked, self._report = conversation, tree, tracked, report
        self._directories = {parent for path in tracked for parent in parents(path)}
        self._submodules = {path for path, mode in tracked.items() if mode == _SUBMODULE}
        self._refused, self._left_out = refused, set[bytes]()

        def is_dirty(path: bytes) -> bool:  # roots that early releases stored have no `record`
            return digest_of(path) in tree.record.dirty if tree.record else path in tracked and bool(tree.base(path))

        new = [path for path in tree.base_paths() if path not in tracked and not self._in_submodule(path)]
        later = {path for path in tree.older if tree.own(path) not in (None, tree.base(path))}  # since the first turn
        untracked = sorted({*new, *(path for path in later - tracked.keys() if not self._in_submodule(path))})
        # The user sent these with --include, but has not staged them.
        self._private = {path for path in git.ignored_among(conversation.place, untracked) if not is_dirty(path)}
        for path in self._unstaged_secrets([path for path in untracked if path not in self._private]):
            self._private.add(path)
            self._leave_out(path, _SECRET)
        paths = *filter(is_dirty, tracked.keys() - self._submodules), *new
        for path in sorted(filter(conversation.rules.exclusion(), later.union(paths))):
            self._private.add(path)
            self._leave_out(path, Omission(Refusal.EXCLUDED))
        # People keep local passwords in such files, and branches get pushed.
        self._unwatched = {one for one in git.unwatched_in(conversation.place) if tree.base(one) or tree.sent(one)}
        self._aside = {path for path in aside if path in new and tree.base(path) == tree.sent(path)}
        self._private |= self._unwatched | self._aside
        self.user_changes: Changes = {path: tree.base(path) for path in paths if path not in self._private}

    def of_commit(self, data: GitData, commit: Commit) -> Changes:
        """Return the changes that one of the agent's commits makes."""
        for name, _ in commit.submodules:
            self._leave_out(name.encode("latin-1"), Omission("is a submodule, which agents may not add or update"))
        return self.taken({one.path: data.blob(one) for one in commit.changes if one.path not in self._refused})

    def of_working_tree(
        self, edits: Mapping[bytes, Edit], committed: Collection[bytes], differing: Iterable[bytes]
    ) -> Changes:
        """Return the files in the agent's working tree that may differ from the agent's last commit.

        `committed` lists the paths that the agent's commits changed. `differing` lists the paths that differ between
        the agent's last commit and the commit that the user had checked out.
        """

        def final(path: bytes) -> Blob | None:
            return edits[path].result if path in edits else self._tree.sent(path)

        paths = sorted({*edits, *self._tree.older, *self.user_changes, *differing}.difference(committed))
        others = {path: final(path) for path in paths if final(path) or self._was_sent(path)}
        return self.taken({path: final(path) for path in committed}) | self.taken(others)

    def kept(self) -> Changes:
        """Return the paths that must keep their version from the user's commit, even if the agent changed them."""
        others = self._tracked.keys() - self._submodules - {entry.path for entry in self._tree.tree.files()}
        paths = self._left_out | self._private | {path for path in others if not self._was_sent(path)}
        return {path: OWN_VERSION if path in self._tracked else None for path in paths - self._aside}

    def changed_submodules(self) -> list[bytes]:
        """Return the submodules that had local changes when they were sent, relative to their recorded commits."""
        dirty = self._tree.record.dirty if self._tree.record else frozenset()
        return sorted(path for path in self._submodules if digest_of(path) in dirty)

    def _unstaged_secrets(self, new: Iterable[bytes]) -> list[bytes]:
        """Return the secret-looking files among `new` that the user has not staged.

        These files exist only in the user's working tree, and must stay off a branch that may be pushed.
        """
        versions = ((path, blob) for path in new for blob in (self._tree.base(path), self._tree.own(path)) if blob)
        found = {path for path, blob in versions if looks_secret(path, blob.size, blob.read)}
        staged = git.names(git.run(self._conversation.place, "ls-files", "-z").stdout) if found else ()
        return sorted(found.difference(staged))

    def taken(self, changes: Changes, include: Sequence[str] = ANY) -> Changes:
        """Return the subset of `changes` that may be committed, and report each change that is omitted."""
        new = {path: blob for path, blob in changes.items() if not self._is_user_version(path, blob)}
        refused = ChangeFilter(self._conversation, include).refusals(new)
        refused = dict.fromkeys(self._over_private_files(filter(new.get, new)), _IN_THE_WAY) | refused
        for path, blob in new.items():
            omission = Omission(refused[path]) if refused.get(path) else self._why_not(path, blob)
            if omission.why:
                refused[path] = omission.why
                self._leave_out(path, omission)
        taken = (path for path in changes if path not in refused and path not in self._private)
        return {path: changes[path] for path in taken if not self._in_submodule(path)}

    def _why_not(self, path: bytes, blob: Blob | None) -> Omission:
        if self._in_submodule(path):
            return Omission("is in a submodule", _ONLY_APPLY)
        if path in self._unwatched:
            return Omission("is marked skip-worktree or assume-unchanged", _ONLY_APPLY)
        if path in self._private:
            return Omission("is ignored by git", _ONLY_APPLY)
        if path in self._tracked and not self._was_sent(path):
            return Omission("was not sent")
        if blob is not None and not all(map(self._may_be_deleted, self._in_the_way(path))):
            return Omission(_IN_THE_WAY)
        return Omission(why_git_refuses(path, blob))

    def _over_private_files(self, paths: Iterable[bytes]) -> list[bytes]:
        """Return the subset of `paths` that would replace one of the user's ignored files.

        Git would silently delete the ignored file when the user checks out or merges the branch.
        """
        with working_tree(self._conversation.place) as disk:
            others = {path: [*filter(disk.get, parents(path)), *disk.below(path)] for path in paths}
        in_the_way = {other for found in others.values() for other in found}
        private = self._private.union(self._conversation.rules.refused(in_the_way))
        return [path for path, found in others.items() if not private.isdisjoint(found)]

    def _in_the_way(self, path: bytes) -> list[bytes]:
        """Return the user's files that git would delete in order to create `path`."""
        below = under([path], self._tracked) if path in self._directories else []
        return [*self._tracked.keys() & parents(path), *below]

    def _may_be_deleted(self, path: bytes) -> bool:
        return not (unsafe(path, None) or self._why_not(path, None))

    def _leave_out(self, path: bytes, omission: Omission) -> None:
        if path not in self._left_out:
            self._left_out.add(path)
            self._report(path, omission)

    def _is_user_version(self, path: bytes, blob: Blob | None) -> bool:
        is_own = blob == self._tree.base(path) or (path in self._private and blob == self._tree.own(path))
        return is_own and self._was_sent(path)

    def _was_sent(self, path: bytes) -> bool:
        return path in self.user_changes or bool(self._tree.base(path) or self._tree.sent(path))

    def _in_submodule(self, path: bytes) -> bool:
        return bool(self._submodules) and not self._submodules.isdisjoint((path, *parents(path)))
