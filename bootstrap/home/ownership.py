"""What root leaves in the home of another user belongs to that user.

`sudo zenmesh recover` mends a service, and `sudo zenmesh run` is tried when something fails. A key or a journal that
only root can read would then keep the node from starting as its own user.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_PLAINLY = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
_MAX_DEPTH = 100  # the walks recurse, and a task can leave directories of any depth


def hand_to_owner(home: Path) -> None:
    """Give what belongs to root in `home` to whom the home belongs. Only root can, and only root needs to."""
    if os.geteuid() != 0 or not home.exists():  # it may have been moved from below its node
        return
    owner = home.stat()
    if owner.st_uid == 0:
        return
    for directory, directories, files, within in os.fwalk(home):
        if directory.count(os.sep) > _MAX_DEPTH:
            directories.clear()
        for name in (*directories, *files):
            with suppress(OSError):  # a link, or gone meanwhile
                handle = os.open(name, _PLAINLY, dir_fd=within)
                try:
                    found = os.fstat(handle)
                    # Another name of the same file may be one of the system's.
                    if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                        os.fchown(handle, owner.st_uid, owner.st_gid)
                finally:
                    os.close(handle)


def give_to_neighbours(directory: Path) -> None:
    """Give the new `directory` to whom the one around it belongs: root makes a home there for that user."""
    owner = directory.parent.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        with suppress(PermissionError):  # root of a container may lack the right
            os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)


def out_of_reach(home: Path) -> Iterator[Path]:
    """What others own in `home` and keep from this user, though the disk could be written."""
    if os.statvfs(home).f_flag & os.ST_RDONLY:
        return
    for directory, directories, files in os.walk(home):
        if directory.count(os.sep) > _MAX_DEPTH:
            directories.clear()
        for name in sorted((*directories, *files)):
            path = Path(directory) / name
            try:
                theirs = path.lstat().st_uid != os.geteuid()  # a program may well be read-only
            except OSError:  # the node has removed it meanwhile
                continue
            if theirs and not path.is_symlink() and not os.access(path, os.R_OK | os.W_OK):
                yield path
