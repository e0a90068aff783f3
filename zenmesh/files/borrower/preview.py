"""List the files that would be sent with a task, without uploading them."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import sha256
from typing import IO

from zenmesh.common.manifest import Kind, read_root
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.store import Chunks, entries_of


@dataclass(frozen=True, slots=True)
class Preview:
    """The files that a task would send, as returned by `Client.preview`.

    `files` maps the path of each file or symlink to its size in bytes, and `personal` does the same for your personal
    files. `git_bytes` is the size of the git data: commits, and the history if it is sent.
    """

    files: dict[str, int]  # the size of each file or symlink, by path
    git_bytes: int  # the size of the commits and any history
    personal: dict[str, int] = field(default_factory=dict)  # the size of each personal file, by path


def preview(send: Callable[[Chunks], bytes], node: Chunks) -> Preview:
    """Call the `send` function with a temporary store, and list the files that it stored.

    Chunks that are not in the temporary store are read from `node`. Nothing is written to the node. Raises
    DirectoryError.
    """
    with as_directory_error(), tempfile.TemporaryFile() as file:
        root = send(store := _Scratch(file, node))
        entries = (entry for entry in entries_of(root, store) if entry.kind is not Kind.DIRECTORY)
        return Preview({os.fsdecode(one.path): one.size for one in entries}, read_root(store.get(root)).git.size)


class _Scratch:
    def __init__(self, file: IO[bytes], node: Chunks) -> None:
        self._file, self._node = file, node
        self._places: dict[bytes, tuple[int, int]] = {}  # the offset and the size of each chunk

    def put(self, chunk: bytes) -> bytes:
        name = sha256(chunk).digest()
        if name not in self._places:
            self._places[name] = self._file.seek(0, os.SEEK_END), self._file.write(chunk)
        return name

    def settle(self) -> None:
        """Do nothing, because the chunks of a preview do not need to be persisted."""

    def get(self, name: bytes) -> bytes:
        if name not in self._places:
            return self._node.get(name)
        offset, size = self._places[name]
        self._file.seek(offset)
        return self._file.read(size)
