"""The files that were sent with a task, and the sender's own versions of them."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace

from zenmesh.common.manifest import Entry, Kind, shown
from zenmesh.files.git.git_rules import GitRules
from zenmesh.files.git.rules import IgnoreFile, Rules, decode_ignore_file
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.paths import IGNORE_FILE, links_from
from zenmesh.files.trees.store import Chunks, Contents, Entries, entries_of, listed, root_of


class SentTree:
    """A view of the files that were sent with a task. Raises ManifestError."""

    def __init__(self, sent: bytes, store: Chunks) -> None:
        root = root_of(sent, store)
        self.checkout = root.checkout
        self.prefix = root.checkout.prefix if root.checkout else b""
        self.entries = Entries(sent, store)  # as the agent received them
        self.local = {entry.path: entry for entry in listed(root.local, store)}
        self.contents = Contents(store)
        self._root, self._store = sent, store

    def files(self) -> Iterator[Entry]:
        """Yield the files and symlinks that the agent received."""
        return (entry for entry in entries_of(self._root, self._store) if entry.kind is not Kind.DIRECTORY)

    def base(self, path: bytes) -> Blob | None:
        """Return the sender's own version of the file or symlink at `path`, or None if there is none."""
        return Blob.stored(self.local.get(path) or self.entries.get(path), self.contents)

    def got(self, path: bytes) -> Blob | None:
        """Return the file or symlink that the agent received at `path`."""
        return Blob.stored(self.entries.get(path), self.contents)

    def base_paths(self) -> list[bytes]:
        """Return the paths of the sender's own files and symlinks, as they were when the task was sent."""
        return list(filter(self.base, dict.fromkeys((*self.entries, *self.local))))

    def followed(self, path: bytes) -> Blob | None:
        """Return the sender's own version of the file at `path`, following any symlinks."""
        blob = self.base(self.links_from(path)[-1])
        return None if blob is None or blob.kind is Kind.LINK else blob

    def links_from(self, path: bytes) -> list[bytes]:
        """Return the chain of symlinks that `path` resolves through in the sender's files, ending with the file."""
        return links_from(
            path, lambda one: blob.read() if (blob := self.base(one)) and blob.kind is Kind.LINK else None
        )

    def rules(self) -> Rules:
        """Return the sender's ignore rules, reconstructed from the ignore files among the files that were sent.

        The result may be incomplete.
        """
        paths, name = self.base_paths(), os.fsencode(IGNORE_FILE)
        inner = (path for path in paths if path.endswith(b"/" + name))
        others = (IgnoreFile(self._text(path), below=os.fsdecode(path.removesuffix(name))) for path in inner)
        rules = Rules(ignore_files=(self._text(name),), other_ignore_files=tuple(others))
        if self.checkout is None:
            return rules
        files = ((path, self.base(path)) for path in paths if os.path.basename(path) == b".gitignore")
        texts = [(path.removesuffix(b".gitignore"), blob.read()) for path, blob in files if blob]
        tracked = GitRules.of(self.checkout, texts).ignored_among(paths)
        return replace(rules, git=(GitRules.of(self.checkout, texts, tracked),))

    def _text(self, path: bytes) -> str:
        name = f"start a new conversation: the {shown(path)} that this one has sent"
        return decode_ignore_file(blob.read(), name) if (blob := self.followed(path)) else ""
