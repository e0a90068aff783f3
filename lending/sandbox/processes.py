"""Starts agents through the supervisor (`supervisor.py`), so that no child process outlives its agent.

process = await launcher.start(Program(command=("python3", "agent.py"), directory=path))
process.write(b"…")
ended = await process.wait()        # once no descendant is left
"""

from __future__ import annotations

import array
import marshal
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import trio

from lending.sandbox import supervisor

READ_BYTES = 64 * 1024
_FIRST_LINE = re.compile(rb"#![ \t]*(?:\S*/env[ \t]+)?([^ \t\r\n]+)(\r\n)?")  # the interpreter of a script
_INTERPRETER = re.compile(r"(python|pypy|node|nodejs|bun|ruby|perl|php|lua|Rscript|bash|sh|dash|ksh|zsh)[\d.]*")
_SCRIPT = re.compile(r"[^-].*\.(py|pyz|js|mjs|cjs|ts|rb|pl|php|lua|R|sh|bash)", re.DOTALL)
_CODE = ("-c", "-m", "-e", "-r", "--eval")  # interpreter options after which no script file follows
_PYTHON_OPTIONS = ("-I", "-S") if sys.platform == "linux" else ("-I",)  # elsewhere the fork server imports psutil
# safe, because its forks take no lock that another thread may hold.
_FORKS_IN_THREADS = "-Wignore::DeprecationWarning"
_RUN_BYTE_CODE = (  # run cached bytecode: Python would recompile a script at each start, and retain 1.6 MB of memory
    "import sys; from importlib.machinery import SourceFileLoader; "
    "exec(SourceFileLoader('__main__', sys.argv[1]).get_code('__main__'))"
)
END_S = 8.0  # the longest wait for a process that cannot be killed, such as one blocked on a lost disk


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """A command with its directory, environment and limits."""

    command: tuple[str, ...]
    directory: Path
    environment: Mapping[str, str] = field(default_factory=dict)
    memory: int = 0  # the limit in bytes for the process and its descendants; 0: no limit
    processes: int = 0  # the limit on concurrent processes; 0: no limit
    disk: int = 0  # the limit in bytes on deleted files that it holds open; 0: no limit
    limits: Mapping[str, int] = field(default_factory=dict)  # by name in `resource`: RLIMIT_…
    seccomp: bytes = b""  # a filter of system calls, if the command is bubblewrap
    sandboxed: bool = False  # the command is bubblewrap, with a PID namespace and --die-with-parent
    binds: int = 0  # how many sockets the supervisor may bind for the bridge in the sandbox


@dataclass(frozen=True, slots=True)
class Ended:
    """How a process ended: its exit status, and the reason if it was killed or failed to start."""

    status: int  # its exit status, negative for a signal
    failure: str = ""  # why the process was killed or failed to start

    @property
    def killer(self) -> str:
        """The name of the signal that killed the process, or "".

        A status above 128 also counts as a signal, because that is how an enclosing shell or sandbox reports one.
        """
        with suppress(ValueError):
            return signal.Signals(-self.status if self.status < 0 else self.status - 128).name
        return ""

    def __str__(self) -> str:
        if self.failure:
            return self.failure
        return f"it was killed by {self.killer}" if self.killer else f"it exited with status {self.status}"


def script_of(command: Sequence[str]) -> int | None:
    """Return the position in `command` of the script or executable file that it runs.

    If `command` runs a script with an interpreter, return the position of the script. Otherwise, return 0 if the
    program is given as a path, and None if it is a bare name.
    """
    if _INTERPRETER.fullmatch(os.path.basename(command[0])):
        for index, word in enumerate(command[1:], 1):
            if word in _CODE:
                break
            if _SCRIPT.fullmatch(word):
                return index
    return 0 if "/" in command[0] else None


def obstacle(program: str, *arguments: str) -> str:
    """Return the reason why `program` cannot be started, or "" if no problem is detected."""
    found = shutil.which(program)
    if found is None and os.path.isfile(program):
        return f"{program!r} is not executable by the node's user: run `chmod +x` on it"
    if found is None and " " in program and "/" not in program.partition(" ")[0]:
        return (
            f'program {program!r} not found: list each argument separately, or use ["sh", "-c", "…"] to run a shell'
            " command"
        )
    if found is None:
        return f"program {program!r} not found"
    if script := _FIRST_LINE.match(_beginning(found)):
        interpreter, from_windows = os.fsdecode(script[1]), script[2]
        if from_windows:  # the interpreter's name would end in "\r"
            return f"{program!r} cannot run because it has Windows line endings: save it with Unix line endings"
        if not interpreter.startswith("-") and "=" not in interpreter and shutil.which(interpreter) is None:
            return (
                f"{program!r} requires {interpreter!r}, which was not found: install it, or fix the script's #! line"
            )
    command = (program, *arguments)
    if (index := script_of(command)) and os.path.isabs(command[index]) and not os.path.exists(command[index]):
        return f"{command[index]!r} not found: create it, or correct the path in the pool's `command`"
    return ""


def _beginning(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(256)
    except OSError:  # a file may be executable but not readable
        return b""


class Process:
    """One running agent. `output` and `errors` are its output streams."""

    def __init__(self, control: trio.SocketStream, pipes: tuple[int, int, int]) -> None:
        self._control = control
        self._input = pipes[0]
        self.output = trio.lowlevel.FdStream(pipes[1])
        self.errors = trio.lowlevel.FdStream(pipes[2])
        self._unsent = bytearray()
        self._more = trio.Event()
        self._closing = False
        self._received = bytearray()
        self.is_paused = False
        self._stands = trio.Event()  # set when the process is paused or has ended
        self._has_run = trio.Event()
        os.set_blocking(self._input, False)

    def write(self, data: bytes) -> None:
        """Write to the process's stdin without blocking. Data that does not fit is buffered for `pump`."""
        if self._input < 0 or self._closing:
            return
        if not self._unsent:
            data = data[self._write(data) :]
        if data:
            self._unsent += data
            self._more.set()

    def write_soon(self, data: bytes) -> None:
        """Like `write`, but leave it to `pump`, which needs one system call for all that has been buffered."""
        if self._input >= 0 and not self._closing:
            self._unsent += data
            self._more.set()

    @property
    def unsent(self) -> int:
        """The number of bytes that `write` has buffered."""
        return len(self._unsent)

    async def send(self, data: bytes) -> None:
        """Write `data`, and wait until the pipe has accepted it or is closed. Do not call this while `pump` runs."""
        self.write(data)
        while self._unsent and self._input >= 0:
            await self._send_some()

    def close_input(self) -> None:
        """Close the process's stdin once all buffered data has been written."""
        self._closing = True
        self._more.set()

    async def pump(self) -> None:
        """Flush the data that `write` buffered, until the input is closed."""
        while self._input >= 0:
            if self._unsent:
                await self._send_some()
            elif self._closing:
                self._drop_input()
            else:
                self._more = trio.Event()
                await self._more.wait()

    async def _send_some(self) -> None:
        with suppress(trio.ClosedResourceError):
            del self._unsent[: self._write(bytes(self._unsent[:READ_BYTES]))]
            if self._unsent:
                await trio.lowlevel.wait_writable(self._input)

    def _write(self, data: bytes) -> int:
        try:
            return os.write(self._input, data)
        except BlockingIOError:
            return 0
        except BrokenPipeError:  # it closed its input, but may still be running
            self._unsent.clear()
            self._drop_input()
            return len(data)

    def _drop_input(self) -> None:
        if self._input >= 0:
            trio.lowlevel.notify_closing(self._input)
            os.close(self._input)
            self._input = -1
            self._more.set()

    async def read_output(self) -> bytes:
        """Like `output.receive_some`, but with one turn of the event loop instead of two if it has to wait."""
        while True:
            await trio.lowlevel.wait_readable(self.output.fileno())
            with suppress(BlockingIOError):
                return os.read(self.output.fileno(), READ_BYTES)

    async def terminate(self) -> None:
        """Send SIGTERM to the process group."""
        await self._order(supervisor.TERM)

    async def pause(self) -> bool:
        """Pause the process and its descendants. Return False if it has exited.

        This works only on Linux, and only while another task is running `wait`.
        """
        if not self._stands.is_set():
            await self._order(supervisor.PAUSE)
            await self._stands.wait()
        return self.is_paused

    async def resume(self) -> None:
        """Resume the process, if it is paused."""
        if self.is_paused:
            self.is_paused, self._stands = False, trio.Event()
            await self._order(supervisor.RESUME)

    async def until_active(self) -> None:
        """Wait until the process has used CPU time since the previous call.

        This requires that the process was started with a resource limit, and that another trio task is waiting in
        `wait`.
        """
        if not self._has_run.is_set():
            await self._order(supervisor.WATCH)
        await self._has_run.wait()
        self.forget_activity()

    def forget_activity(self) -> None:
        """Make `until_active` ignore all CPU activity so far. Do not call this while `until_active` is waiting."""
        self._has_run = trio.Event()

    async def _order(self, word: bytes) -> None:
        with suppress(OSError, trio.ClosedResourceError):
            await self._control.socket.send(word)  # unlike the stream, the socket lets several tasks send

    def kill(self) -> None:
        """Kill the process and its descendants."""
        with suppress(OSError):
            self._control.socket.shutdown(socket.SHUT_WR)

    async def wait(self) -> Ended:
        """Wait until the process and all its descendants have exited, and return how it ended."""
        with suppress(trio.BrokenResourceError):
            async for part in self._control:
                self._received += part
                # A marshalled result never starts with these bytes.
                while self._received[:1] in (supervisor.PAUSE, supervisor.WATCH):
                    if self._received.startswith(supervisor.PAUSE):
                        self.is_paused = True
                        self._stands.set()
                    else:
                        self._has_run.set()
                    del self._received[:1]
        self.is_paused = False
        self._stands.set()
        if not self._received:
            return Ended(-signal.SIGKILL, "its supervisor was killed")
        return Ended(**marshal.loads(bytes(self._received)))

    async def close(self) -> None:
        """Kill the process if it still runs, and close its pipes."""
        with trio.CancelScope(shield=True):
            self._drop_input()
            await trio.aclose_forcefully(self._control)
            await trio.aclose_forcefully(self.output)
            await trio.aclose_forcefully(self.errors)


class Launcher:
    """Starts agent processes through a fork server.

    `open` or the first `start` launches the server; `close` stops it.
    """

    def __init__(self) -> None:
        self._fork_server: _ForkServer | None = None
        self._lock = trio.Lock()

    async def open(self) -> None:
        """Start the fork server now, rather than on first use.

        If zenmesh is upgraded while the node is running, a fork server that starts later would run a different
        version from the node. If the fork server fails to start, the next call to `start` tries again.
        """
        async with self._lock:
            with suppress(OSError):
                self._fork_server = self._fork_server or await trio.to_thread.run_sync(_start_fork_server)

    async def start(self, program: Program) -> Process:
        """Start a program. If it fails to start, the error is reported by `Process.wait`."""
        mine, its = socket.socketpair()
        pipes = [os.pipe() for _ in range(3)]
        handles = [pipes[0][0], pipes[1][1], pipes[2][1], its.fileno()]
        process = Process(
            trio.SocketStream(trio.socket.from_stdlib_socket(mine)), (pipes[0][1], pipes[1][0], pipes[2][0])
        )
        try:
            await self._hand_over(supervisor.START_SANDBOX if program.sandboxed else supervisor.START, handles)
            with suppress(trio.BrokenResourceError):  # `wait` says why
                await process._control.send_all(_pack(program))
        except BaseException:
            await process.close()
            raise
        finally:
            its.close()
            for handle in handles[:3]:
                os.close(handle)
        return process

    async def _hand_over(self, word: bytes, handles: list[int]) -> None:
        attached = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", handles).tobytes())]
        async with self._lock:
            for _ in range(2):  # retry once, with a new fork server
                if self._fork_server is None:
                    self._fork_server = await trio.to_thread.run_sync(_start_fork_server)
                try:
                    await self._fork_server.socket.sendmsg([word], attached)
                except (BrokenPipeError, ConnectionResetError):
                    await self._end_fork_server()
                else:
                    return
        raise ConnectionError("the agent launcher process exited immediately")

    async def close(self) -> None:
        """Stop the fork server, and wait until all processes that have been closed have exited."""
        async with self._lock:
            await self._end_fork_server()

    async def _end_fork_server(self) -> None:
        if self._fork_server is not None:
            server, self._fork_server = self._fork_server, None
            server.socket.close()
            with trio.move_on_after(END_S):
                await trio.to_thread.run_sync(server.process.wait, abandon_on_cancel=True)  # type: ignore[call-arg]


@dataclass(frozen=True, slots=True)
class _ForkServer:
    process: subprocess.Popen[bytes]
    socket: trio.socket.SocketType


def _start_fork_server() -> _ForkServer:
    mine, its = socket.socketpair()
    with its:
        process = subprocess.Popen(
            [sys.executable, *_PYTHON_OPTIONS, _FORKS_IN_THREADS, "-c", _RUN_BYTE_CODE, supervisor.__file__],
            stdin=its.fileno(),
            stdout=subprocess.DEVNULL,
            start_new_session=True,
            env={},
        )
    return _ForkServer(process, trio.socket.from_stdlib_socket(mine))


def _pack(program: Program) -> bytes:
    order = marshal.dumps(
        {
            "command": list(program.command),
            "directory": str(program.directory),
            "environment": dict(program.environment),
            "quota": {"memory": program.memory, "processes": program.processes, "disk": program.disk},
            "limits": dict(program.limits),
            "seccomp": program.seccomp,
            "binds": program.binds,
        }
    )
    return len(order).to_bytes(4, "big") + order
