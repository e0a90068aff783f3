"""The token file, which maps each client's name to the SHA-256 hash of its bearer token.

The file contains no secret and belongs to no home, so every machine of a fleet can use a copy of it.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bootstrap.home import checksummed_file
from consensus.fields import NAME_RULE, is_name
from mesh.storage.files import disk_errors
from wire.errors import UsageError

_KIND = "A2A tokens"
_REMEDY = "create it with `zenmesh a2a-token add NAME --tokens FILE`, or copy it again"


class Tokens:
    """A token file. Every method raises ConfigError if the file is missing or damaged."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._content: bytes | None = None
        self._names: dict[str, str] = {}  # by hash

    def add(self, name: str) -> str:
        """Return a new token for `name`, creating the file if necessary. Raises UsageError."""
        if not is_name(name):
            raise UsageError(f"{name!r} is not a valid name: use {NAME_RULE}")
        token = f"zma2a_{secrets.token_urlsafe(32)}"
        with self._locked() as path:
            hashes = self._read() if path.exists() else {}
            if name in hashes:
                raise UsageError(f"{name} already has a token: to replace it, revoke it first")
            checksummed_file.write(path, _KIND, {**hashes, name: _hash(token)})
        return token

    def revoke(self, name: str) -> None:
        """Remove the token of `name`. Raises UsageError if there is none."""
        with self._locked() as path:
            hashes = self._read()
            if hashes.pop(name, None) is None:
                raise UsageError(f"{name} has no token in {self._path}")
            checksummed_file.write(path, _KIND, hashes)

    def names(self) -> list[str]:
        return sorted(self._read())

    def authenticate(self, token: str) -> str | None:
        """Return the name of a token, or None if it is not in the file."""
        content = None
        with suppress(OSError):
            content = self._path.read_bytes()  # a copy may preserve the size and the modification time
        if content is None or content != self._content:
            self._names = {digest: name for name, digest in self._read().items()}
            self._content = content
        return self._names.get(_hash(token))

    def _read(self) -> dict[str, str]:
        return checksummed_file.read(self._path, _KIND, _REMEDY)

    @contextmanager
    def _locked(self) -> Iterator[Path]:
        """Lock the file's directory, because the file itself is replaced. Yield the path without symlinks."""
        path = self._path.resolve()
        with disk_errors(path.parent):
            handle = os.open(path.parent, os.O_RDONLY)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX)
            yield path
        finally:
            os.close(handle)


def _hash(token: str) -> str:
    return hashlib.sha256(token.encode()).hexdigest()
