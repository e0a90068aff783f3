"""Ensures that a home's files are owned by the node's user and are inaccessible to other users.

Commands such as `sudo zenmesh recover` and `sudo zenmesh run` create files as root. If a key or journal were left
readable only by root, the node could no longer start as its usual user.

A mounted volume is often owned by root, and the node relies on group permissions to write to it. On every mount,
Kubernetes grants that group read and write permission on all files (`fsGroup`). The node revokes these permissions
again.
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
    """Return a stat result whose `st_uid` is the user that the node runs as.

    This is normally the owner of `home`. If root owns `home`, it is the owner of the `keys` directory inside it.
    """
    found = home.stat()
    if found.st_uid == 0:
        with suppress(FileNotFoundError):
            return (home / "keys").stat()
    return found


def make_private(home: Path, keys: Path) -> None:
    """Remove group and other permissions from `home` and from the key files in `keys`.

    Prints a warning if a key was accessible to other users. If the mode of `home` itself cannot be changed, the
    permissions are removed from each top-level file and directory that the node's user owns instead. Errors are
    ignored, because `read_key` later rejects any key that other users can still access.
    """
    with suppress(OSError):
        user = owner_of(home).st_uid
        _close([home], user)
        if home.stat().st_mode & _OTHERS:
            _close((path for path in home.iterdir() if not OF_THE_VOLUME.fullmatch(path.name)), user)
        if _close(keys.glob("*.key"), user):
            sys.stderr.write(
                f"zenmesh: the keys in {keys} were accessible to other users. They have been made private\n"
            )


def _close(paths: Iterable[Path], user: int) -> list[Path]:
    """Remove group and other permissions from the `paths` that `user` owns. Return the paths that changed."""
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


def chown_to_node_user(home: Path) -> None:
    """Transfer all root-owned files in `home` to the user that the node runs as. Does nothing unless run as root."""
    if os.geteuid() != 0 or not home.exists():  # it may have been moved while its node ran
        return
    owner = owner_of(home)
    if owner.st_uid == 0:
        return
    for directory, directories, files, within in os.fwalk(home):
        _prune(directory, directories)
        for name in (*directories, *files):
            with suppress(OSError):  # a symlink, or already deleted
                handle = os.open(name, _OPEN_FLAGS, dir_fd=within)
                try:
                    found = os.fstat(handle)
                    # A file with several hard links may be a system file.
                    if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                        os.fchown(handle, owner.st_uid, owner.st_gid)
                finally:
                    os.close(handle)


def _prune(directory: str, directories: list[str]) -> None:
    """Remove from `directories` the subdirectories that a directory walk should skip.

    These are directories that belong to the file system, such as `lost+found`, and any that are nested too deeply.
    """
    directories[:] = [name for name in directories if not OF_THE_VOLUME.fullmatch(name)]
    if directory.count(os.sep) > _MAX_DEPTH:
        directories.clear()


def chown_to_parent_owner(directory: Path) -> None:
    """Give the new `directory` the same owner as its parent, if root is creating a home for another user."""
    owner = directory.parent.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        with suppress(PermissionError):  # root in a container may lack this capability
            os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)


def inaccessible_files(home: Path) -> Iterator[Path]:
    """Yield the files in `home` that belong to another user and that this user cannot read or write.

    Yields nothing if the file system is read-only.
    """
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
