"""Ensures that the three standard streams are open at startup and flushed at exit.

If a program starts with a standard stream closed (`zenmesh run >&-`, some service managers), the next file that it
opens reuses that descriptor. For example, the journal could be opened as descriptor 2, and library warnings would
then be written into the journal.
"""

from __future__ import annotations

import io
import os
import sys


def keep_open() -> None:
    """Redirect any closed standard streams to /dev/null. Call this before opening any file.

    Also configures standard output to escape characters that its encoding cannot represent.
    """
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # reuses the lowest free descriptor, which is `number`
            os.set_inheritable(number, True)
        if getattr(sys, name) is None:
            setattr(sys, name, open(number, mode, errors="backslashreplace", closefd=False))  # noqa: SIM115
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace", line_buffering=True)  # a pipe's reader may wait for a line


def share_a_file() -> bool:
    """Return True if standard output and standard error refer to the same terminal, pipe or file."""
    try:
        return os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except (OSError, ValueError):
        return False


def write_out() -> OSError | None:
    """Flush standard output, and return the error if that fails.

    If the flush were left to interpreter exit, the error would print a traceback and change the exit code.
    """
    try:
        sys.stdout.flush()
    except OSError as error:
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, sys.stdout.fileno())
        os.close(nowhere)
        return error
    return None
