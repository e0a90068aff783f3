"""Calls a function in a separate process, so that the function does not increase the node's memory use.

Using pickle is safe here, because both processes run the node's own code and communicate over private pipes. The
child process exits when the node does.
"""

from __future__ import annotations

import gc
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import TypeVar

from zenmesh.common import launch

Result = TypeVar("Result")


def in_process(work: Callable[[], Result]) -> Result:
    """Call `work` in a separate process, and return its result or re-raise its exception. This blocks.

    Raises OSError if the process itself fails.
    """
    import pickle  # only nodes that get large repositories need it

    command, pipe = launch.command(__name__), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        pickle.dump(work, process.stdin)
        process.stdin.flush()
        try:
            outcome: Result | Exception = pickle.load(process.stdout)
        except (EOFError, pickle.UnpicklingError):
            raise ChildProcessError(f"a helper process of the node exited with status {process.wait()}") from None
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _serve() -> None:
    import pickle

    gc.disable()  # the process is short-lived
    try:
        work = pickle.load(sys.stdin.buffer)
    except (EOFError, pickle.UnpicklingError):  # its caller was killed
        return
    threading.Thread(target=_end_with_input, daemon=True).start()
    try:
        outcome = work()
    except Exception as error:
        outcome = error
    pickle.dump(outcome, sys.stdout.buffer)
    sys.stdout.flush()


def _end_with_input() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    _serve()
