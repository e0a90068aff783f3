"""Keep the changes that are planned for later commits out of the current commit, even if a hook stages whole files.

The working tree already contains the changes of all planned commits. A formatting hook that runs `git add` would
therefore put all of a file's changes into the first commit.
"""

from __future__ import annotations

from collections.abc import Sequence

from zenmesh.coding.git.commit_plan import Plan
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git.building import Step
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.blobs import Blob, Edit, Edits


class LaterWork:
    """Keeps a hook from adding the changes of later commits to the current commit. Raises DirectoryError.

    `steps` are the planned commits. Create this object before any hook runs, because it takes a snapshot of their
    files.
    """

    def __init__(self, plan: Plan, steps: Sequence[Step]) -> None:
        self._plan = plan
        self._later: dict[str, set[bytes]] = {}  # the paths that change after each step
        paths = set[bytes]()
        for step in reversed(steps):
            self._later[step.id] = paths
            paths = paths.union(step.changes, step.entries or ())
        blobs = {path: plan.disk.get(path) for path in set[bytes]().union(*self._later.values())}
        self._before = {path: blob and Blob.of(blob.kind, blob.read()) for path, blob in blobs.items()}

    def left_out(self, step: Step, planned: str, commit: str) -> str:
        """Return the tree of `commit`, without any changes that a git hook staged but that belong to later commits.

        Return "" if there are no such changes. `planned` is the tree that was staged before the hook ran. If the hook
        edited lines of that tree, for example to format them, those edits are kept.
        """
        plan = self._plan
        if not (later := self._later.get(step.id)):
            return ""
        paths = later.intersection(changed_between(plan.disk.directory, planned, commit))
        staged = plan.files.read(commit, paths)
        with working_tree(plan.disk.directory) as disk:
            whole = [path for path, blob in staged.items() if blob == disk.get(path)]
        files = plan.files.read(planned, whole)
        by_hook = {path: Edit(self._before[path], self._before[path], staged[path]) for path in whole}
        tree = plan.writer.tree(commit, files | Merge(Edits(by_hook), Overlay(plan.disk, files)).writes)
        return "" if tree == plan.writer.tree_of(commit) else tree
