"""Pairs a sent tree with its local directory and with the rules of its conversation."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from zenmesh._manifest import Checkout, Kind, read_root
from zenmesh.files import git, origins
from zenmesh.files.blobs import Blob
from zenmesh.files.disk import opened, parent_of
from zenmesh.files.errors import DirectoryError, explained
from zenmesh.files.git_rules import GitRules
from zenmesh.files.paths import IGNORE_FILE, MAX_LINKS, in_git
from zenmesh.files.rules import Rules, decoded
from zenmesh.files.store import Chunks, Contents, Entries, listed
from zenmesh.files.survey import Survey


class SentTree:
    """The files of a task. Raises ManifestError."""

    def __init__(self, sent: bytes, store: Chunks) -> None:
        root = read_root(store.get(sent))
        self.checkout = root.checkout
        self.prefix = root.checkout.prefix if root.checkout else b""
        self.entries = Entries(sent, store)  # as the agent got them
        self.local = {entry.path: entry for entry in listed(root.local, store)}
        self.contents = Contents(store)

    def base(self, path: bytes) -> Blob | None:
        """Return the file or link that the sender had at `path`."""
        return Blob.stored(self.local.get(path) or self.entries.get(path), self.contents)

    def base_paths(self) -> list[bytes]:
        """Return the paths of all files and links that the sender had."""
        return list(filter(self.base, dict.fromkeys((*self.entries, *self.local))))

    def followed(self, path: bytes) -> Blob | None:
        """Return the file that the sender had at `path`, following any links."""
        for _ in range(MAX_LINKS):
            if (blob := self.base(path)) is None or blob.kind is not Kind.LINK:
                return blob
            path = os.path.normpath(os.path.join(os.path.dirname(path), blob.read()))
        return None

    def rules(self) -> Rules:
        """Return the sender's rules, as far as they can be rebuilt from the files that were sent."""
        blob = self.followed(os.fsencode(IGNORE_FILE))
        rules = Rules(ignore_files=(decoded(blob.read()) if blob else "",))
        if self.checkout is None:
            return rules
        paths = self.base_paths()
        files = ((path, self.base(path)) for path in paths if os.path.basename(path) == b".gitignore")
        texts = [(path.removesuffix(b".gitignore"), blob.read()) for path, blob in files if blob]
        tracked = GitRules.of(self.checkout, texts).ignored_among(paths)
        return replace(rules, git=(GitRules.of(self.checkout, texts, tracked),))


class Conversation:
    """Opens the tree `sent` for a diff, an apply or the next turn. Raises DirectoryError, ManifestError and OSError.

    `directory` may be anywhere in a repository. By default it is where `sent` came from. If that is gone and not
    `required`, `survey` is None. With `note`, the current ignore rules are added to the conversation's rules.
    """

    def __init__(
        self, sent: bytes, store: Chunks, directory: Path | None = None, *, required: bool = True, note: bool = True
    ) -> None:
        self.root = sent
        self.sent = SentTree(sent, store)
        self.origin = origin = origins.recall(sent)
        self.survey: Survey | None = None
        try:
            place = place_of(self.sent.checkout, directory, origin)
            self.survey = Survey(place, repo=self.sent.checkout is not None, note=note)
        except DirectoryError:
            if required or directory is not None:
                raise
        if origin is not None and origin.rules is not None:
            self.rules = origin.rules
        else:
            self.rules = self.sent.rules().joined(Rules(tuple(origin.exclude if origin else ())))
        if self.survey is not None:
            self.rules = self.rules.joined(self.survey.rules)
        if note and origin is not None and origin.rules != self.rules:  # applying a result may delete a new rule
            origin.rules = self.rules
            origins.remember(sent, origin)

    @property
    def place(self) -> Path:
        """The local directory that corresponds to the sent tree now."""
        assert self.survey is not None
        return self.survey.place

    def was_applied(self, result: bytes) -> bool:
        """Return True if zenmesh has applied `result` in `place`."""
        origin = self.origin
        return origin is not None and origin.directory == str(self.place) and result.hex() in origin.applied


def place_of(checkout: Checkout | None, directory: Path | None, origin: origins.Origin | None) -> Path:
    """Return the local directory that corresponds to a sent tree now. Raises DirectoryError and OSError."""
    if directory is None or (origin is not None and os.path.realpath(directory) == origin.directory):
        if origin is None:
            raise DirectoryError("the task's directory was sent by another user or machine: name it with --repo")
        place = Path(origin.directory)
        if not place.is_dir() or os.path.realpath(place) != origin.directory:
            raise DirectoryError(f"the task's directory is no longer at {place}: name it with --repo")
        if checkout is not None and git.top_of(place) / os.fsdecode(checkout.prefix) != place:
            raise DirectoryError(f"{place} is no longer in the repository that was sent: name that one with --repo")
        return place
    if checkout is not None:
        directory = git.top_of(directory)
        with explained(directory), opened(directory) as top, parent_of(top, checkout.prefix + b"file"):
            directory /= os.fsdecode(checkout.prefix.rpartition(b"/")[0])  # `parent_of` has checked this path
    place = Path(os.path.realpath(directory))
    if in_git(os.fsencode(place)):
        raise DirectoryError(f"{directory} lies in a .git")
    return place
