"""Keeps a home's files with the user of its node, and away from other users.

Users run `sudo zenmesh recover` to repair a service, and try `sudo zenmesh run` after a failure. A key or a journal
that only root can read would then keep the node from starting as its own user.

A volume often belongs to root, and the node may write there through its group. Kubernetes gives that group read and
write rights on every file at each mount (`fsGroup`). The node takes them away again.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from bootstrap.home.format import CONFIG, OF_THE_VOLUME

_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
_MAX_DEPTH = 100  # the walks recurse, and a task can leave directories of any depth
_OTHERS = stat.S_IRWXG | stat.S_IRWXO


def owner_of(home: Path) -> os.stat_result:
    """Return the status of a file of the node's user: the home, or its keys on a volume that belongs to root."""
    found = home.stat()
    if found.st_uid == 0:
        with suppress(FileNotFoundError):
            return (home / "keys").stat()
    return found


def make_private(home: Path, keys: Path) -> None:
    """Take the rights of other users from `home`, and from the key files in `keys`. Warn if a key had any.

    If the directory cannot be closed, each of the user's files and directories in it is. That protects all below.
    Errors are ignored: `read_key` refuses a key that has stayed open.
    """
    with suppress(OSError):
        user = owner_of(home).st_uid
        _close([home], user)
        if home.stat().st_mode & _OTHERS:
            _close((path for path in home.iterdir() if not OF_THE_VOLUME.fullmatch(path.name)), user)
        if _close(keys.glob("*.key"), user):
            sys.stderr.write(f"zenmesh: other users had rights on the keys in {keys}. They are private now\n")


def _close(paths: Iterable[Path], user: int) -> list[Path]:
    """Take the rights of others from those `paths` that belong to `user`. Return the paths that have changed."""
    closed = []
    for path in paths:
        with suppress(OSError):  # a link or a socket, or the disk is read-only
            found = path.lstat()
            if found.st_uid != user or not found.st_mode & _OTHERS:
                continue
            handle = os.open(path, _OPEN_FLAGS)
            try:
                os.fchmod(handle, found.st_mode & stat.S_IRWXU)
                if not os.fstat(handle).st_mode & _OTHERS:  # some file systems ignore the call
                    closed.append(path)
            finally:
                os.close(handle)
    return closed


def hand_to_owner(home: Path) -> None:
    """Give root's files in `home` to the user of its node. Does nothing unless run as root."""
    if os.geteuid() != 0 or not home.exists():  # it may have been moved while its node ran
        return
    owner = owner_of(home)
    if owner.st_uid == 0:
        return
    for directory, directories, files, within in os.fwalk(home):
        _prune(directory, directories)
        for name in (*directories, *files):
            with suppress(OSError):  # a link, or gone meanwhile
                handle = os.open(name, _OPEN_FLAGS, dir_fd=within)
                try:
                    found = os.fstat(handle)
                    # A file with several hard links may be a system file.
                    if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                        os.fchown(handle, owner.st_uid, owner.st_gid)
                finally:
                    os.close(handle)


def _prune(directory: str, directories: list[str]) -> None:
    """Keep a walk out of the volume's own directories, and out of those that lie too deep."""
    directories[:] = [name for name in directories if not OF_THE_VOLUME.fullmatch(name)]
    if directory.count(os.sep) > _MAX_DEPTH:
        directories.clear()


def give_to_neighbours(directory: Path) -> None:
    """Give the new `directory` to its parent's owner, when root makes a home for that user."""
    owner = directory.parent.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        with suppress(PermissionError):  # root of a container may lack the right
            os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)


def out_of_reach(home: Path) -> Iterator[Path]:
    """Yield other users' files in `home` that this user cannot read or write. Yield none on a read-only disk."""
    if os.statvfs(home).f_flag & os.ST_RDONLY:
        return
    for directory, directories, files in os.walk(home):
        _prune(directory, directories)
        for name in sorted((*directories, *files)):
            path = Path(directory) / name
            try:
                theirs = path.lstat().st_uid != os.geteuid()  # the user's own files may be read-only on purpose
            except OSError:  # the node has removed it meanwhile
                continue
            needed = os.R_OK if path == home / CONFIG else os.R_OK | os.W_OK
            if theirs and not path.is_symlink() and not os.access(path, needed):
                yield path
