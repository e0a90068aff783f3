"""The scratch directory of a worker process.

A running worker holds a lock on its directory, so any unlocked directory is a leftover that can safely be removed.
"""

from __future__ import annotations

import fcntl
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from wire.errors import ZenmeshError
from zenmesh import files


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Create a private directory, and remove it afterwards. Its parent is shared by all agents on this machine."""
    parent = Path(os.environ.get("ZENMESH_RAY_DIR") or "~/.cache/zenmesh-ray").expanduser().resolve() / "workers"
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    prefix = f"{socket.gethostname()}@"  # machines may share a home directory without sharing its file locks
    with ExitStack() as stack:
        with _locked(parent, fcntl.LOCK_EX):
            for left in parent.glob(f"{prefix}*"):
                with suppress(OSError, ZenmeshError), _locked(left, fcntl.LOCK_EX | fcntl.LOCK_NB):
                    files.remove(left)
            directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
            stack.enter_context(_locked(directory, fcntl.LOCK_EX))
        stack.callback(files.remove, directory)
        yield directory


@contextmanager
def _locked(directory: Path, how: int) -> Iterator[None]:
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(handle, how)
        yield
    finally:
        os.close(handle)
