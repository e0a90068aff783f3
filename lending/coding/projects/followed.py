"""Provides the project files for a pool that follows a git branch (the `knows` and `follow` settings).

The files come from the last fetched commit of that branch, not from the lender's working tree.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from lending.coding.projects.knows import copy_files
from lending.protocol.effects.agent_io import Pool
from lending.storage.chunks import ChunkStore
from zenmesh import files
from zenmesh.client.restrictions import own_excludes
from zenmesh.coding.change_requests.commit_packing import CommitPacker
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.git.rules import Rules


class FollowedFiles:
    """Keeps a checkout of the followed commit in `directory`, excluding the paths in `hidden`."""

    def __init__(self, pool: Pool, store: ChunkStore, hidden: tuple[Path, ...], directory: Path) -> None:
        self._pool, self._store, self._directory = pool, store, directory
        self._top = Path(os.path.expanduser(pool.knows))
        self._packer = CommitPacker(self._top, store, hidden)
        self._commit = ""  # the commit that is checked out in `directory`

    def update_copy(self, copy: Path) -> str:
        """Update the directory `copy` from the followed commit, and return that commit's ID. This blocks.

        Files that the owner's ignore rules exclude are left out.
        """
        repository, source = OwnRepository(self._top), self._directory
        tip = repository.tip(self._pool.start_ref(self._pool.base or repository.default_branch()))
        if tip != self._commit:
            self._commit = ""
            source.mkdir(parents=True, exist_ok=True)
            files.empty(source)
            files.restore(self._packer.pack_commit(tip, tip), self._store, source)
            self._commit = tip
        stays_home = _own_exclusion(self._top)
        paths = (Path(parent, name) for parent, folders, names in os.walk(source) for name in (*folders, *names))
        found = {str(path.relative_to(source)): path.lstat() for path in paths}
        copy_files(source, {name: seen for name, seen in found.items() if not stays_home(os.fsencode(name))}, copy)
        return tip


def _own_exclusion(top: Path) -> Callable[[bytes], bool]:
    """Return a predicate that is true for the paths that the project's owner has excluded from sharing.

    It applies the owner's own exclusion settings, and the ignore rules in the working tree at `top`.
    """
    rules = Rules(own_excludes())
    if os.path.lexists(top / ".git"):  # else it is a bare repository
        rules = DirectoryScan(top.resolve(), repo=True, note=False).rules.joined(rules)
    return rules.exclusion()
