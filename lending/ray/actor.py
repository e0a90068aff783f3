"""The Ray actor for one agent. It reserves CPUs and GPUs, starts the worker process, and relays its data.

Ray sends this module's code to the cluster, and the module imports nothing from zenmesh. The actor can therefore
start even on a machine where zenmesh is not installed, and report that zenmesh is missing.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import tempfile
from contextlib import suppress

# The worker is detached, because Ray kills an actor's children and the worker must survive to remove its files.
_WORKER = '"$0" -P -m zenmesh_launcher lending.ray.worker 3<&1 >&2 &'


class ZenmeshAgent:
    """The Ray actor, shown under this name in Ray's dashboard. `read` and `write` run in separate threads."""

    def __init__(self) -> None:
        self._socket, other = socket.socketpair()
        self._errors = tempfile.TemporaryFile("a+b")  # noqa: SIM115 (it lives as long as the process)
        with other:
            command = ["/bin/sh", "-c", _WORKER, sys.executable]
            subprocess.run(command, stdout=other.fileno(), stderr=self._errors, start_new_session=True, check=True)

    def read(self, most: int) -> bytes | str:
        """Read the next output from the worker. If the worker has exited, return the last line of its stderr."""
        with suppress(ConnectionError):
            if data := self._socket.recv(most):
                return data
        self._errors.seek(0)
        lines = (line.strip(" |+-") for line in reversed(self._errors.read().decode(errors="replace").splitlines()))
        return next(filter(None, lines), "it was killed")

    def write(self, data: bytes) -> None:
        """Send bytes to the worker. If the worker has exited, the error is reported by `read` instead."""
        with suppress(ConnectionError):
            self._socket.sendall(data)

    def whereabouts(self) -> tuple[str, str]:
        """Return this Ray node's ID and hostname."""
        import ray

        return ray.get_runtime_context().get_node_id(), socket.gethostname()
