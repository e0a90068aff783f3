"""Look up the local directory that a task's files were sent from, and the conversation's ignore rules."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from zenmesh.common.manifest import Checkout, ManifestError
from zenmesh.errors import ZenmeshError
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.rules import Rules
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.disk import opened, parent_of
from zenmesh.files.trees.errors import Conflict, DirectoryError, as_directory_error
from zenmesh.files.trees.memo import remembered
from zenmesh.files.trees.paths import in_git
from zenmesh.files.trees.store import Chunks


class Conversation:
    """Provides a task's sent files (`sent`), local directory and ignore rules for a diff, an apply or the next turn.

    - `directory`: any directory in the repository. Defaults to where `sent` came from.
    - `required`: if False, a default directory that no longer exists is not an error, and `survey` is None.
    - `note`: add the current ignore rules to the conversation's stored rules.
    - `local`: if False, read only the chunk store, and not the user's directory.
    - `scan`: if False, `survey` is None until `scan` is called.

    Raises DirectoryError, ManifestError or OSError.
    """

    def __init__(
        self,
        sent: bytes,
        store: Chunks,
        directory: Path | None = None,
        *,
        required: bool = True,
        note: bool = True,
        local: bool = True,
        scan: bool = True,
    ) -> None:
        self.root, self._store = sent, store
        self.sent = SentTree(sent, store)
        self.is_local = local
        self.origin = origins.recall(sent) if local else None
        self.survey: DirectoryScan | None = None
        self._place: Path | None = None
        try:
            if local:
                self._place = place_of(self.sent.checkout, directory, self.origin)
                if scan:
                    self.scan(note=note)
        except DirectoryError:
            if required or directory is not None:
                raise

    def scan(self, *, note: bool = True) -> None:
        """Scan the directory, which is slow if it is large. Call this before reading `rules`."""
        origin, repo = self.origin, self.sent.checkout is not None
        self.survey = DirectoryScan(self.place, repo=repo, note=note, exclude=origin.exclude if origin else ())
        if note and origin is not None and origin.rules != self.rules:  # applying a result may delete a new rule
            origin.rules = self.rules
            origins.remember(self.root, origin)

    @cached_property
    def rules(self) -> Rules:
        """The ignore rules from all previous turns, combined with the current ignore rules."""
        if self.origin is not None and self.origin.rules is not None:
            rules = self.origin.rules
        else:
            excluded = Rules(tuple(self.origin.exclude if self.origin else ()))
            rules = remembered(("rules", self.root), self.sent.rules).joined(excluded)
        if self.survey is None:
            return rules
        return replace(rules.joined(self.survey.rules), withheld=self._unseen(self.survey.rules.withheld))

    def _unseen(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """Return the files whose contents the agent has never seen: it neither received nor wrote them."""
        seen = {path: [self.sent.base(path), self.sent.got(path)] for path in map(os.fsencode, names)}
        for result in self.origin.applied if self.origin and names else ():
            with suppress(ZenmeshError, ManifestError):  # the node no longer stores it
                edits = edits_of(self.sent, bytes.fromhex(result), self._store)
                for path in seen.keys() & edits.keys():
                    seen[path].append(edits[path].result)
        unseen = set(seen)
        with working_tree(self.place) as disk:
            for path, versions in seen.items():
                with suppress(Conflict, PermissionError):
                    if any(versions) and (own := disk.get(path)) and own in versions:
                        unseen.remove(path)
        return tuple(map(os.fsdecode, sorted(unseen)))

    @property
    def place(self) -> Path:
        """The current location of the directory that the task was sent from."""
        assert self._place is not None
        return self._place

    def was_applied(self, result: bytes) -> bool:
        """Return True if all or part of `result` was applied in `place`, even if it has since been reverted."""
        origin = self.origin
        return origin is not None and origin.directory == str(self.place) and result.hex() in origin.applied


def place_of(checkout: Checkout | None, directory: Path | None, origin: origins.Origin | None) -> Path:
    """Return the current location of the directory that a task was sent from. Raises DirectoryError or OSError."""
    if directory is None or (origin is not None and os.path.realpath(directory) == origin.directory):
        if origin is None:
            raise DirectoryError(
                "the task's directory was sent by another user or machine: specify your copy with --repo"
            )
        place = Path(origin.directory)
        if not place.is_dir() or os.path.realpath(place) != origin.directory:
            raise DirectoryError(
                f"the task's directory is no longer at {place}: specify its new location with --repo"
            )
        if checkout is not None and git.top_of(place) / os.fsdecode(checkout.prefix) != place:
            raise DirectoryError(
                f"{place} is no longer in the repository that was sent: specify that repository with --repo"
            )
        return place
    if checkout is not None:
        directory = git.top_of(directory)
        with as_directory_error(directory), opened(directory) as top, parent_of(top, checkout.prefix + b"file"):
            directory /= os.fsdecode(checkout.prefix.rpartition(b"/")[0])  # `parent_of` has checked this path
    place = Path(os.path.realpath(directory))
    if in_git(os.fsencode(place)):
        raise DirectoryError(f"{directory} is inside a .git directory")
    return place
