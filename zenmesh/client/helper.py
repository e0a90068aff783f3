"""Calls the helper process, which starts local nodes and edits their home directories for a Python program.

A separate process is used because this work needs zenmesh's internal packages. Those are slow to import, and a user's
own modules could shadow them. Requests and responses are JSON lines on a private socket. The helper exits when this
process does.
"""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import threading
import weakref
from collections.abc import Mapping
from typing import Any

from zenmesh.codes import Coded
from zenmesh.common import launch
from zenmesh.common.option_names import OF_NODES, for_python
from zenmesh.common.waiting import pause
from zenmesh.errors import BY_CODE, NotRunning, OperationFailed, UsageError, ZenmeshError

_POLL_S = 0.1  # how often a wait checks whether its asynchronous caller was cancelled


class Helper:
    """One helper process. It is thread-safe, and handles one request at a time."""

    def __init__(self) -> None:
        check_not_importing()
        self._socket, theirs = socket.socketpair()
        with theirs:
            # The helper runs in its own session, so Ctrl-C reaches only the caller, whose `finally` blocks can still
            # use the nodes.
            process = subprocess.Popen(
                launch.command("frontends.cli.helper", str(os.getpid())),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,
            )
        self.environment = dict(os.environ)  # as inherited by the helper and its nodes
        self._lock = threading.Lock()
        self._received = b""
        self._number = 0
        self._pid = os.getpid()
        self._stop = weakref.finalize(self, _stop, process, self._socket, self._pid)

    def call(self, operation: str, **fields: object) -> dict[str, Any]:
        """Send a request and return its result. If the helper process reports an error, it is raised here."""
        if os.getpid() != self._pid:  # the two processes would read each other's responses
            raise UsageError("a forked child cannot manage its parent's nodes or agents: do that in the parent")
        with self._lock:
            self._number += 1
            try:
                request = json.dumps({"id": self._number, "operation": operation, "fields": fields}, default=_plain)
                self._socket.sendall(f"{request}\n".encode())
                while (response := self._read())["id"] != self._number:
                    pass  # the response to a call that was interrupted
            except (OSError, ValueError, EOFError):
                raise NotRunning("zenmesh's helper process has exited") from None
        if error := response.get("error"):
            raise error_from(error)
        return dict(response["result"])

    def close(self) -> None:
        """Stop the helper and its nodes, and wait until they have exited."""
        self._stop()

    def _read(self) -> Any:
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        while b"\n" not in self._received:
            pause()
            if poller.poll(_POLL_S * 1000):
                if not (data := self._socket.recv(1 << 16)):
                    raise EOFError
                self._received += data
        line, _, self._received = self._received.partition(b"\n")
        return json.loads(line)


def check_not_importing() -> None:
    """Raise UsageError if this process is a worker that is still importing the user's module.

    This catches a module that starts nodes or lends agents at import time, without an `if __name__ == "__main__":`
    guard.
    """
    if reference := os.environ.get(launch.IMPORTING):
        raise UsageError(
            f"importing {reference} starts nodes or lends agents: move that code under"
            ' `if __name__ == "__main__":`, or define the function in another module'
        )


def error_from(error: Mapping[str, Any]) -> ZenmeshError:
    """Return the exception for an error object in the format of the CLI's `--json`."""
    message = for_python(Coded(error["error_code"], error["message"]), OF_NODES)
    return BY_CODE.get(error["code"], OperationFailed)(message)


def _plain(value: object) -> object:
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    raise UsageError(f"expected a string, number, boolean, list or dict, got {value!r}")


def _stop(process: subprocess.Popen[bytes], channel: socket.socket, owner: int) -> None:
    if os.getpid() == owner:  # a forked child must not stop its parent's nodes
        process.terminate()
        process.wait()
        channel.close()
