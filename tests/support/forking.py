"""Fast starts for commands and nodes: one server process imports the code, and forks for each.

    process = forked([sys.executable, "-m", "frontends.cli", "version"], stdout=PIPE)

A start takes 0.4 s of CPU for a command and 1.5 s for a node; a fork takes a few ms. The fork gets its own arguments,
environment, directory and streams, and runs the same code. A fork does not test how that code is found and
imported, or how `run` execs the node. Tests of that use `Popen`, as do tests that set an interpreter option
such as PYTHONPATH. What a fork starts is forked too: the nodes of `zenmesh demo`, or a node's gateway.
A fork takes more memory than a node. With FRESH_NODES in its environment, `run` execs the node as it does for a user.

The first command of a test run starts the server. The server and its forks end with the run. Each earlier release has
its own server, which also runs this file. This file therefore imports only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import inspect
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
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar, NoReturn

ROOT = Path(__file__).parents[2]
AVAILABLE = hasattr(os, "pidfd_open")  # on Linux
FRESH_NODES = {"ZENMESH_FRESH_NODES": "1"}

_MOST_BYTES = 200_000  # the largest request that a Unix socket takes as one message
_PARENT_DEATH = 1  # PR_SET_PDEATHSIG of <sys/prctl.h>
_ON_INTERRUPT = signal.getsignal(signal.SIGINT)  # the handler at start; a script's background jobs ignore SIGINT
# Few forks need these. They would double the server's start, and make each fork larger.
_RARE = ("frontends.coding.acp.", "frontends.coding.chat.", "frontends.mcp.", "lending.coding.acp.", "lending.ray.")
_RARE += ("frontends.a2a.", "frontends.acp.", "frontends.chat.")  # the last two are in 0.11
_RARE += ("bootstrap.acp.", "bootstrap.chat.", "bootstrap.mcp.", "mesh.agents.acp.", "mesh.agents.ray.")  # old paths
_LATE = ("multiaddr.codecs.cid", "multiaddr.codecs.ip4", "libp2p.network.connection.swarm_connection")  # on first use
_AS_HELPER = """
import os, subprocess, frontends.cli.helper.forking as nodes
nodes.preload_node, nodes.launch_node = lambda: None, subprocess.Popen
os.getppid = lambda: {caller}  # the helper exits if its parent is another process
"""
_OPTIONS = inspect.signature(subprocess.Popen._execute_child)
_starting = threading.Lock()


class _Here:
    """This process's sockets to the fork servers, and its network namespace if it is a fork."""

    servers: ClassVar[dict[str, socket.socket]] = {}  # by the directory of a release's packages; "" is this version
    netns = ""
    packages = str(ROOT)  # where the release that this process runs is installed


def _for_python(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that Python reads at its start, or that our stub modules read at import."""
    names = environment.keys() - {"PYTHONDONTWRITEBYTECODE"}  # conftest.py removes it, after it has imported us
    return {name: environment[name] for name in names if name.startswith(("PYTHON", "ZENMESH_NO_"))}


_SETTINGS = _for_python(os.environ)  # the fork server gets these, even if a test changes them before it starts


def _settings(packages: str) -> dict[str, str]:
    return _SETTINGS | ({"PYTHONPATH": packages} if packages else {})


class forked(subprocess.Popen[Any]):
    """A `Popen` that forks `python -m MODULE` from the server, and starts any other command as usual.

    A fork is not the caller's child. In the namespace `netns` it still sees the host's /sys. It runs the Python code
    `prelude` first. If `packages` names the directory of another release, that release runs the command.
    """

    _report: socket.socket | None = None  # gives the fork's process id, then its wait status

    def __init__(self, *words: Any, netns: str = "", prelude: str = "", packages: str = "", **options: Any) -> None:
        self._netns, self._prelude, self._packages = netns, prelude, packages
        super().__init__(*words, **options)

    def _execute_child(self, command: Any, *more: Any) -> None:
        given = _OPTIONS.bind(self, command, *more).arguments
        environment = dict(os.environ if given["env"] is None else given["env"])
        unusual = given["preexec_fn"] or given["pass_fds"] or _for_python(environment) != _settings(self._packages)
        if unusual or not AVAILABLE or not _is_ours(command):
            assert not self._prelude, "only a fork runs it"
            super()._execute_child(["ip", "netns", "exec", self._netns, *command] if self._netns else command, *more)
            return
        with _starting:
            if self._packages not in _Here.servers:
                _Here.servers[self._packages] = _start_server(self._packages)
        server = _Here.servers[self._packages]
        ends = [given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")]
        streams = [number if end == -1 else end for number, end in enumerate((ends[0], ends[3], ends[5]))]
        place = os.path.abspath(given["cwd"] or ".")
        request = command, environment, place, self._netns or _Here.netns, self._prelude, given["start_new_session"]
        self._report, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            socket.send_fds(server, [json.dumps(request, default=os.fspath).encode()], [*streams, theirs.fileno()])
        self._close_pipe_fds(*ends)
        self.pid = int(self._report.recv(_MOST_BYTES))

    def _internal_poll(self, _deadstate: int | None = None) -> int | None:
        if self._report is None:
            return super()._internal_poll(_deadstate)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._wait(0)
        return self.returncode

    def _try_wait(self, flags: int) -> tuple[int, int]:
        if self._report is None:
            return super()._try_wait(flags)
        try:
            told = self._report.recv(_MOST_BYTES, socket.MSG_DONTWAIT if flags & os.WNOHANG else 0)
        except BlockingIOError:
            return 0, 0
        assert told, f"the process that forks has died, and with it {self.args}"
        self._report.close()
        return self.pid, int(told)


def helper(command: list[str], **options: Any) -> subprocess.Popen[Any]:
    """Start the client's helper process as a fork, which also forks its nodes."""
    if not AVAILABLE or _for_python(os.environ) != _SETTINGS:
        return subprocess.Popen(command, **options)
    return forked(command, prelude=_AS_HELPER.format(caller=os.getpid()), **options)


def _module_and_arguments(command: Any) -> list[str]:
    """Return the words after `python -m` or after zenmesh's launcher. Another command has none."""
    words = list(command) if isinstance(command, list | tuple) else []
    for start in ([sys.executable, "-m"], [sys.executable, "-P", "-m"]):
        if words[: len(start)] == start:
            return words[len(start) :]
    launcher = Path(_Here.packages, "zenmesh_launcher.py")
    if words[:2] == [sys.executable, "-P"] and os.path.realpath(words[2]) == os.path.realpath(launcher):
        return words[3:]
    return []


def _is_ours(command: Any) -> bool:
    words = _module_and_arguments(command)
    return bool(words) and words[0].startswith(("bootstrap.", "frontends.cli", "lending.gateway", "tests."))


def _start_server(packages: str) -> socket.socket:
    """Start a fork server, and return the socket that sends requests to it."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        number = theirs.fileno()
        environment = {name: value for name, value in os.environ.items() if name not in _for_python(os.environ)}
        program = ["-P", __file__] if packages else ["-m", __name__]
        command = [sys.executable, *program, str(number), packages or str(ROOT)]
        subprocess.Popen(command, cwd=ROOT, env=environment | _settings(packages), pass_fds=[number])
    return ours


# the fork server


def serve(control: socket.socket) -> None:
    """Fork for each request and report the wait statuses, until `control` closes."""
    from_forks, for_forks = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    selector = selectors.DefaultSelector()
    selector.register(control, selectors.EVENT_READ)
    selector.register(from_forks, selectors.EVENT_READ)
    while True:
        for key, _ in selector.select():
            if key.data:
                pid, report = key.data
                selector.unregister(key.fileobj)
                os.close(key.fd)
                with report, contextlib.suppress(OSError):  # the caller may be gone
                    report.send(b"%d" % os.waitpid(pid, 0)[1])
                continue
            request, files, _, _ = socket.recv_fds(key.fileobj, _MOST_BYTES, 4)
            if not request:
                return
            pid = os.fork()
            if not pid:
                _be(json.loads(request), [*files[:3], for_forks.fileno()])
            *streams, told = files
            for number in streams:
                os.close(number)
            report = socket.socket(fileno=told)
            with contextlib.suppress(OSError):
                report.send(b"%d" % pid)
            selector.register(os.pidfd_open(pid), selectors.EVENT_READ, (pid, report))


def _be(request: tuple[list[str], dict[str, str], str, str, str, bool], files: list[int]) -> NoReturn:
    """Turn this fork into the process that was asked for. `files` are its three streams and the server's socket."""
    command, environment, directory, netns, prelude, new_session = request
    ctypes.CDLL(None).prctl(_PARENT_DEATH, signal.SIGKILL, 0, 0, 0)
    signal.signal(signal.SIGINT, _ON_INTERRUPT)
    if new_session:
        os.setsid()
    for number, file in enumerate(files):
        os.dup2(file, number, inheritable=number < 3)
    if netns and ctypes.CDLL(None).setns(os.open(f"/run/netns/{netns}", os.O_RDONLY), 0):
        os.write(2, f"cannot enter the network namespace {netns}\n".encode())
        os._exit(1)
    os.closerange(4, os.sysconf("SC_OPEN_MAX"))
    _Here.servers[""], _Here.netns = socket.socket(fileno=3), netns
    sys.stdin, sys.stdout, sys.stderr = map(_reopened, (sys.stdin, sys.stdout, sys.stderr))
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    if not FRESH_NODES.items() <= environment.items():
        os.execv = lambda _, command: _end(command)  # type: ignore[assignment]  # `run` becomes the node
    exec(prelude, {})
    _end(command)


def _reopened(old: Any) -> io.TextIOWrapper:
    """Open a standard stream again, because the old object remembers whether the server's file could seek."""
    file = open(old.fileno(), old.buffer.mode, 0 if isinstance(old.buffer, io.FileIO) else -1, closefd=False)  # noqa: SIM115
    return io.TextIOWrapper(file, old.encoding, old.errors, "\n", old.line_buffering, old.write_through)


def _end(command: list[str]) -> NoReturn:
    """Run the module that `python -m` would run, and end with its exit code."""
    module, *sys.argv[1:] = _module_and_arguments(command)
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
    """Import what most commands and nodes need, in the node's order."""
    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()
    for package in ("mesh", "lending", "bootstrap", "frontends", "chaos"):
        for module in pkgutil.walk_packages([os.path.join(_Here.packages, package)], f"{package}."):
            if not module.name.startswith(_RARE) and not module.name.endswith("__main__"):
                import_module(module.name)
    for name in _LATE:
        import_module(name)
    if cli := sys.modules.get("frontends.cli.main"):  # the oldest releases have it elsewhere
        with contextlib.redirect_stdout(io.StringIO()):
            cli.main(["version"])  # typer imports many modules only when it parses


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the test runner, which stops everything in order
    subprocess.Popen = forked  # type: ignore[misc]
    _Here.packages = sys.argv[2]
    gc.disable()
    _import_all()
    gc.enable()
    gc.freeze()  # otherwise each fork's first garbage collection would copy the whole heap
    serve(socket.socket(fileno=int(sys.argv[1])))
