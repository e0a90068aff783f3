"""Key files: root.key, node.key, queen-<term>.key, backup.key.

| role | what it does | what losing it costs |
|---|---|---|
| root | signs the swarm's certificates; kept offline once set up | the swarm can never get a new queen key |
| node | the libp2p identity of one process | the address that others know |
| queen | signs the swarm's messages during one term | nothing: a new term uses a new key |
| backup | signs after this node takes over as queen | nothing: set up another backup |

Each is a checksummed text file (see `checksummed_file`), 0600, with its role and public key. A key file is never
overwritten, and no message shows its secret.
"""

from __future__ import annotations

import os
import re
import shlex
import stat
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from bootstrap.home import checksummed_file
from wire.errors import ConfigError
from wire.keys import SigningKey

_QUEEN_FILE = re.compile(r"queen-([1-9][0-9]{0,8}|0)\.key")


class Role(StrEnum):
    """The purpose of a key."""

    ROOT = "root"
    NODE = "node"
    QUEEN = "queen"
    BACKUP = "backup"


_NOTES = {
    Role.ROOT: "secret; keep a copy offline, because anyone with this file owns the swarm",
    Role.NODE: "secret; the network identity of this node",
    Role.QUEEN: "secret; anyone with this file can act as the swarm during this term",
    Role.BACKUP: "secret; anyone with this file can act as the swarm once the federation makes this backup the queen",
}

MAX_KEY_FILE = 1 << 16  # bytes; real key files are a few hundred
_ROOT_KEY = re.compile(rb"zenmesh root key\r?\nnote: ")

_REMEDIES = {
    Role.ROOT: "restore your offline copy",
    Role.NODE: "restore this file from a backup (`zenmesh home restore`)",
    Role.QUEEN: "restore this file from a backup, or run `zenmesh recover --new-term` with the root key",
    Role.BACKUP: "restore this file from a backup (`zenmesh home restore`), or set up a new backup node",
}


@dataclass(frozen=True, slots=True)
class KeyName:
    """Identifies a key by its role, and a queen key also by its term."""

    role: Role
    term: int | None = None

    def __post_init__(self) -> None:
        assert (self.role is Role.QUEEN) == (self.term is not None), (
            "a key must have a term if and only if it is a queen key"
        )

    @property
    def file(self) -> str:
        return f"{self.role}.key" if self.term is None else f"{self.role}-{self.term}.key"


ROOT = KeyName(Role.ROOT)
NODE = KeyName(Role.NODE)
BACKUP = KeyName(Role.BACKUP)


def queen(term: int) -> KeyName:
    return KeyName(Role.QUEEN, term)


def new_key() -> SigningKey:
    return SigningKey(os.urandom(32))


def write_key(directory: Path, name: KeyName, key: SigningKey) -> None:
    """Save `key` in `directory`.

    Raises:
        ConfigError: the key file already exists.
        StoreError: a disk operation failed.
    """
    path = directory / name.file
    if path.exists():
        raise ConfigError(
            str(path), "present", "the key already exists, and keys are never overwritten; move it elsewhere first"
        )
    fields = {"note": _NOTES[name.role]}
    if name.term is not None:
        fields["term"] = str(name.term)
    fields |= {"public": key.public.hex(), "secret": key.seed.hex()}
    checksummed_file.write(path, _kind(name.role), fields)


def read_key(directory: Path, name: KeyName) -> SigningKey:
    """Read the key `name` from `directory`.

    Raises:
        ConfigError: it is missing, damaged, readable by others, or of another role or term.
    """
    return _read(directory / name.file, name, private=True)


def read_key_file(path: Path, name: KeyName) -> SigningKey:
    """Read the key `name` from any file, such as a root key on a USB stick.

    Raises the same errors as `read_key`, but accepts any file mode. Most USB sticks are read-only or do not store
    permissions, so the user could not fix the mode with `chmod`.
    """
    return _read(path, name, private=False)


def _read(path: Path, name: KeyName, *, private: bool) -> SigningKey:
    remedy = _REMEDIES[name.role]
    fields = checksummed_file.read(path, _kind(name.role), remedy)
    if path.stat().st_mode & 0o077 and (private or _supports_chmod(path)):
        advice = _permissions_advice(path) if private else f"make it private: chmod 600 {shlex.quote(str(path))}"
        raise ConfigError(str(path), "readable by others", advice)
    if fields.get("term") != (None if name.term is None else str(name.term)):
        raise ConfigError(str(path), f"term {fields.get('term')}", f"expected the key for term {name.term}; {remedy}")
    try:
        key = SigningKey(bytes.fromhex(fields["secret"]))
    except (KeyError, ValueError):
        raise ConfigError(str(path), "damaged", f"it does not contain a key; {remedy}") from None
    if key.public.hex() != fields.get("public"):
        raise ConfigError(str(path), "damaged", f"its public key does not match its secret key; {remedy}")
    return key


def _permissions_advice(path: Path) -> str:
    """Return instructions for fixing the permissions of a key file that other users can read."""
    directory, owner = shlex.quote(str(path.parent)), path.stat().st_uid
    if os.geteuid() not in (0, owner):
        return f"it is owned by user {owner}, and only the owner can make it private: run zenmesh as that user"
    if not _supports_chmod(path):
        return f"chmod has no effect in {directory}. To make it private, mount that disk with mode 0700"
    return f"make it private: chmod -R go= {directory}"


def _supports_chmod(path: Path) -> bool:
    """Return True if `chmod 600` would make the file private.

    To find out, this function temporarily changes the file's mode.
    """
    found = path.stat()
    if os.statvfs(path).f_flag & os.ST_RDONLY:  # as for a mounted secret, which belongs to root
        return False
    if os.geteuid() not in (0, found.st_uid):
        return True
    try:
        path.chmod(0o600)
        kept = path.stat().st_mode != found.st_mode
        path.chmod(stat.S_IMODE(found.st_mode))
    except OSError:
        return False
    return kept


def has_key(directory: Path, name: KeyName) -> bool:
    """Return True if `directory` has a file for the key `name`. The root key is often kept elsewhere."""
    return (directory / name.file).exists()


def holds_root_key(data: bytes) -> bool:
    """Return True if `data`, the first bytes of a file, shows that the file contains a root key.

    Checking the file name would not be enough, because an editor or a user may have copied the key to a file with any
    name.
    """
    return _ROOT_KEY.search(data[:MAX_KEY_FILE].replace(b"\0", b"")) is not None  # in UTF-16 every other byte is 0


def queen_terms(directory: Path) -> list[int]:
    """Return the terms that have a queen key in `directory`, in ascending order."""
    matches = map(_QUEEN_FILE.fullmatch, (path.name for path in directory.iterdir()))
    return sorted(int(match[1]) for match in matches if match)


def _kind(role: Role) -> str:
    return f"{role} key"
