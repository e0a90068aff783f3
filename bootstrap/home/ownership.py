"""Gives the files that root creates in another user's home to that user.

Users run `sudo zenmesh recover` to repair a service, and try `sudo zenmesh run` after a failure. A key or a journal
that only root can read would then keep the node from starting as its own user.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
_MAX_DEPTH = 100  # the walks recurse, and a task can leave directories of any depth


def hand_to_owner(home: Path) -> None:
    """Give root's files in `home` to the home's owner. Does nothing unless run as root."""
    if os.geteuid() != 0 or not home.exists():  # it may have been moved while its node ran
        return
    owner = home.stat()
    if owner.st_uid == 0:
        return
    for directory, directories, files, within in os.fwalk(home):
        if directory.count(os.sep) > _MAX_DEPTH:
            directories.clear()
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
        if directory.count(os.sep) > _MAX_DEPTH:
            directories.clear()
        for name in sorted((*directories, *files)):
            path = Path(directory) / name
            try:
                theirs = path.lstat().st_uid != os.geteuid()  # the user's own files may be read-only on purpose
            except OSError:  # the node has removed it meanwhile
                continue
            if theirs and not path.is_symlink() and not os.access(path, os.R_OK | os.W_OK):
                yield path
