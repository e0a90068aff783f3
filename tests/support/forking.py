"""Fast starts for commands and nodes: one server process imports everything, and forks for each.

    process = forked([sys.executable, "-m", "bootstrap.cli", "version"], stdin=DEVNULL, stdout=file, stderr=file)

A start takes 0.4 s of CPU for a command and 1.5 s for a node; a fork takes a few ms. The fork gets its own arguments,
environment, directory and streams, and runs the same code. A fork does not test how that code is found and
imported, or how `run` execs the node. Tests of that use `Popen`, as do tests that set an interpreter option
such as PYTHONPATH.

The first command of a test run starts the server. The server and its forks end with the run.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import gc
import io
import json
import os
import pkgutil
import runpy
import selectors
import signal
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from types import TracebackType
from typing import IO, NoReturn

ROOT = Path(__file__).parents[2]
AVAILABLE = hasattr(os, "pidfd_open")  # on Linux

_MOST_BYTES = 200_000  # the largest request that a Unix socket takes as one message
_PARENT_DEATH = 1  # PR_SET_PDEATHSIG of <sys/prctl.h>
_ON_INTERRUPT = signal.getsignal(signal.SIGINT)  # the handler at start; a script's background jobs ignore SIGINT
_starting = threading.Lock()


def _for_python(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that Python reads at its start, or that our stub modules read at import."""
    return {name: value for name, value in environment.items() if name.startswith(("PYTHON", "ZENMESH_NO_"))}


_SETTINGS = _for_python(os.environ)  # the fork server gets these, even if a test changes them before it starts


class Forked:
    """A handle of a forked process, which is not the test's child. It has the methods of `Popen` that tests use."""

    def __init__(self, command: Sequence[str], report: socket.socket) -> None:
        self.args = command
        self.returncode: int | None = None
        self._report = report
        self.pid = self._told()

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit code, which is negative for a signal. Raises TimeoutExpired."""
        if self.returncode is None:
            with selectors.DefaultSelector() as selector:
                selector.register(self._report, selectors.EVENT_READ)
                if not selector.select(timeout):
                    raise subprocess.TimeoutExpired(self.args, timeout or 0)
            self.returncode = self._told()
            self._report.close()
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, if it still runs."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __enter__(self) -> Forked:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.wait()

    def _told(self) -> int:
        told = self._report.recv(_MOST_BYTES)
        assert told, f"the process that forks has died, and with it {' '.join(self.args)}"
        return int(told)


def forked(
    command: Sequence[str],
    *,
    stdin: int | IO[bytes],
    stdout: int | IO[bytes],
    stderr: int | IO[bytes],
    env: Mapping[str, str] | None = None,
    netns: str = "",
    prelude: str = "",
) -> Forked | subprocess.Popen[bytes]:
    """Start `python -m MODULE ARGUMENTS` like `Popen`. A fork in the namespace `netns` still sees the host's /sys.
    The fork runs the Python code `prelude` first.
    """
    environment = dict(os.environ if env is None else env)
    if _for_python(environment) != _SETTINGS:
        assert not prelude, "only a fork runs it"
        command = ["ip", "netns", "exec", netns, *command] if netns else command
        return subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=environment)
    with _starting:
        server = started()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs, open(os.devnull, "r+b") as nothing:
        streams = [nothing if stream == subprocess.DEVNULL else stream for stream in (stdin, stdout, stderr)]
        files = [stream if isinstance(stream, int) else stream.fileno() for stream in streams]
        request = json.dumps([command, environment, os.getcwd(), netns, prelude]).encode()
        socket.send_fds(server, [request], [*files, theirs.fileno()])
    return Forked(command, ours)


@functools.cache
def started() -> socket.socket:
    """Start the fork server once, and return the socket that sends requests to it."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        number = theirs.fileno()
        environment = {name: value for name, value in os.environ.items() if name not in _for_python(os.environ)}
        command = [sys.executable, "-m", __name__, str(number)]
        subprocess.Popen(command, cwd=ROOT, env=environment | _SETTINGS, pass_fds=[number])
    return ours


# the fork server


def serve(control: socket.socket) -> None:
    """Fork for each request and report the exit codes, until the socket closes."""
    selector = selectors.DefaultSelector()
    selector.register(control, selectors.EVENT_READ)
    while True:
        for key, _ in selector.select():
            if key.fileobj is not control:
                pid, report = key.data
                selector.unregister(key.fileobj)
                os.close(key.fd)
                with report, contextlib.suppress(OSError):  # the caller may be gone
                    report.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                continue
            request, files, _, _ = socket.recv_fds(control, _MOST_BYTES, 4)
            if not request:
                return
            pid = os.fork()
            if not pid:
                _be(json.loads(request), files)
            *streams, told = files
            for number in streams:
                os.close(number)
            report = socket.socket(fileno=told)
            report.send(b"%d" % pid)
            selector.register(os.pidfd_open(pid), selectors.EVENT_READ, (pid, report))


def _be(request: tuple[list[str], dict[str, str], str, str, str], files: list[int]) -> NoReturn:
    """Turn this fork into the process that was asked for."""
    command, environment, directory, netns, prelude = request
    ctypes.CDLL(None).prctl(_PARENT_DEATH, signal.SIGKILL, 0, 0, 0)
    signal.signal(signal.SIGINT, _ON_INTERRUPT)
    for number, file in enumerate(files[:3]):
        os.dup2(file, number)
    if netns and ctypes.CDLL(None).setns(os.open(f"/run/netns/{netns}", os.O_RDONLY), 0):
        os.write(2, f"cannot enter the network namespace {netns}\n".encode())
        os._exit(1)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    os.execv = lambda _, command: _end(command)  # type: ignore[assignment]  # `run` becomes the node
    exec(prelude, {})
    _end(command)


def _end(command: list[str]) -> NoReturn:
    """Run the module that `python -m` would run, and end with its exit code."""
    module, *sys.argv[1:] = command[command.index("-m") + 1 :]
    if not hasattr(sys.modules.get(module), "__path__"):
        sys.modules.pop(module, None)  # otherwise Python warns that it is imported twice
    code: object = None
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as ended:
        code = ended.code
    except BaseException:
        code = traceback.format_exc()
    if not isinstance(code, int | None):
        sys.stderr.write(f"{code}\n")
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code if isinstance(code, int) else code is not None)


def _import_all() -> None:
    """Import all that a command or a node may need, in the node's order."""
    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()
    for package in ("mesh", "bootstrap", "chaos"):
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if not module.name.endswith(("__main__", ".ray.bridge")):  # Ray is an extra
                import_module(module.name)
    with contextlib.redirect_stdout(io.StringIO()):
        import_module("bootstrap.cli.main").main(["version"])  # typer imports many modules only when it parses


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the test runner, which stops everything in order
    _import_all()
    gc.collect()
    gc.freeze()  # otherwise each fork's first garbage collection would copy the whole heap
    serve(socket.socket(fileno=int(sys.argv[1])))
