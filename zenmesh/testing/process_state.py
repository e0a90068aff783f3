"""Gives a worker in the test's process the working directory and the `sys.argv` that it would have on a node."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager

from zenmesh.forking import new_lock

_lock = new_lock()
_undo = ExitStack()
_workers = 0  # the number of workers that are running


@contextmanager
def as_on_a_node(parent: str | None) -> Iterator[None]:
    """Run the block without command-line arguments, in an empty temporary directory inside `parent`.

    This state belongs to the whole process, so concurrent workers share it, and the last one to finish restores it.
    """
    global _workers
    with _lock:
        if not _workers:
            _undo.enter_context(_replace_state(parent))
        _workers += 1
    try:
        yield
    finally:
        with _lock:
            _workers -= 1
            if not _workers:
                _undo.close()


@contextmanager
def _replace_state(parent: str | None) -> Iterator[None]:
    argv = sys.argv
    # Relative entries, such as the "" that `python -c` adds, must keep pointing to the test's directory.
    relative = {os.path.abspath(entry): entry for entry in sys.path if not os.path.isabs(entry)}
    added = [path for path in relative if path not in sys.path]
    with tempfile.TemporaryDirectory(prefix="zenmesh-agent-", dir=parent) as directory, chdir(directory):
        for path in added:
            sys.path.insert(sys.path.index(relative[path]), path)
        sys.argv = argv[:1]
        try:
            yield
        finally:
            sys.argv = argv
            sys.path[:] = [entry for entry in sys.path if entry not in added]
