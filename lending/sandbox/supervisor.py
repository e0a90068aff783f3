"""The program that starts agents and cleans up all their processes. Each node runs one.

On Linux it needs only the standard library; elsewhere it also needs psutil. For each agent, the node sends one byte
with four file descriptors: the agent's stdin, stdout and stderr, and one end of a control socket. Each agent gets a
supervisor:

    node ── fork server ─┬─ supervisor, a fork ── agent ── whatever it starts
                         └─ supervisor, a thread ── bubblewrap ── agent ── …

A fork costs 1.5 MB. An agent in bubblewrap needs only a thread, because its processes cannot leave its PID namespace.

From the control socket, the supervisor first reads what to start (`marshal`, see `processes.py`). TERM then asks the
agent to exit, and EOF kills it immediately. Once no descendant is left, the supervisor reports how the agent ended.
If the node dies for any reason, the supervisor sees EOF and kills the agent.

PAUSE stops all of the agent's processes, and is acknowledged with the same byte once they have stopped. RESUME
continues them. A process could resume itself with a timer that sends SIGCONT, so the supervisor kills any agent that
runs while it should be paused.

WATCH asks to be notified of activity. The supervisor echoes the byte when the agent has used CPU time since the last
notification. An idle agent uses no additional memory, processes or disk, so neither the supervisor nor the node
measures it. The supervisor checks once every `LOOK_S`, which limits the rate of notifications. One thread reads
the CPU clocks of all sandboxes, so the threads of idle agents sleep.

On Linux the fork server and its forks are subreapers: an orphaned process becomes their child, even if it created its
own session. If a fork is killed, the fork server adopts its agent and kills it. If the fork server is killed, its
forks survive and keep serving the node, but all bubblewrap sandboxes are killed. On other systems, the supervisor
walks the process tree instead, so it cannot find an orphaned process that has created its own session.
"""

from __future__ import annotations

import array
import contextlib
import ctypes
import fcntl
import marshal
import os
import resource
import select
import signal
import socket
import stat
import struct
import sys
import threading
import time
from collections.abc import Sequence
from io import FileIO

START, START_SANDBOX = b"+", b"s"
TERM, PAUSE, RESUME, WATCH = b"t", b"p", b"r", b"w"
DESCRIPTORS = 4  # input, output, error, and the agent's socket
LOOK_S = 0.2  # the interval between checks of an agent's resource use

_SET_ADDRESS, _SET_NETMASK = 0x8916, 0x891C  # SIOCSIFADDR and SIOCSIFNETMASK
_FREEBIND = 15  # IP_FREEBIND
_SUBREAPER = 36  # PR_SET_CHILD_SUBREAPER
_SUBREAPS = sys.platform == "linux"
_MANY = 1 << 16  # the assumed number of descriptors if there is no limit
_NICE = 5  # the node has priority, or its peers would consider it dead
_IDLE_LOOK_S = 15.0  # the interval between checks of an idle agent, whose files another process may still change
_PAUSED_LOOK_S = 1.0
_EXIT_LOOK_S = 0.01  # no signal tells the fork server that its last thread has ended
_PAUSE_S = 8.0  # the time allowed for all processes to stop; one that is syncing to a busy disk stops only afterwards
_STILL = (b"T", b"t", b"Z", b"X")  # states in /proc


def main() -> None:
    """Run the fork server: start a supervisor for each agent, until the node closes standard input."""
    _become_subreaper()
    node = socket.socket(fileno=0)
    wake = _wake_on_child()
    supervisors: dict[int, int] = {}  # each agent's socket by supervisor pid; open until its processes have exited
    orphaned: list[int] = []  # sockets of supervisors that were killed
    threads: list[threading.Thread] = []
    listening = True
    orphans: list[int] = []
    while listening or supervisors or orphans or orphaned or threads:
        timeout_s = LOOK_S if orphaned else None
        for ready in _wait([wake, node.fileno()], timeout_s) if listening else _wait([wake], _EXIT_LOOK_S):
            if ready == wake:
                _drain(wake)
                continue
            word, handles = _receive(node)
            if not handles:
                listening = False
            elif word == START_SANDBOX:
                threads += _supervise_in_thread(handles)
            elif child := _supervise_in_fork(handles):
                supervisors[child] = handles[-1]
        threads = [thread for thread in threads if thread.is_alive()]
        with _Sandbox.lock:
            ended = _reap()[0]
            for child in ended.keys() & _Sandbox.running.keys():
                _Sandbox.running.pop(child).exited(ended[child])
            children = _children(os.getpid()) if _SUBREAPS else []
            orphans = [child for child in children if child not in supervisors and child not in _Sandbox.running]
        for child, status in ended.items():
            if child in supervisors:
                control = supervisors.pop(child)
                if status == 0:  # a supervisor that exits cleanly leaves no processes
                    os.close(control)
                else:
                    orphaned.append(control)
        _kill([*orphans, *(below for orphan in orphans for below in _descendants(orphan))])
        if not orphans and not ended:  # the list of children may be incomplete while some exit
            while orphaned:
                os.close(orphaned.pop())


def _receive(node: socket.socket) -> tuple[bytes, list[int]]:
    """Receive the start byte and file descriptors for the next agent. Both are empty if the node has exited."""
    private = getattr(socket, "MSG_CMSG_CLOEXEC", 0)  # another thread may be starting another agent
    size = array.array("i").itemsize
    with contextlib.suppress(ConnectionError):
        word, attached, _, _ = node.recvmsg(1, socket.CMSG_SPACE(DESCRIPTORS * size), private)
        handles = array.array("i")
        for level, kind, data in attached:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                handles.frombytes(data[: len(data) - len(data) % size])
        if word and len(handles) == DESCRIPTORS:
            return word, handles.tolist()
    return b"", []


# one agent


class _Tree:
    """The process tree of one agent, which consists of all descendants of this supervisor process."""

    outside = 0  # how many processes at the start of `processes()` are out of the agent's reach

    def __init__(self, wake: int) -> None:
        self.agent = 0
        self.wake = wake  # readable when the agent may have exited
        self._look_at = _next_look()

    def start(self, order: dict[str, object], streams: list[int]) -> str:
        """Fork and exec the agent. Return the reason if it could not be started, or ""."""
        reading, writing = os.pipe()  # closed by a successful exec
        with FileIO(reading) as failure:
            with FileIO(writing, "w"):
                if self._fork() == 0:
                    try:
                        self._become(order, streams)
                    except Exception as error:
                        os.write(writing, _cannot_start(error).encode())
                    finally:
                        os._exit(127)
            return failure.readall().decode(errors="replace")

    def processes(self) -> list[int]:
        return _descendants(os.getpid())

    def wait(self, control: int, activity: _Activity) -> tuple[list[int], bool]:
        """Wait until `wake` or `control` is readable, or until the next resource check is due.

        Return the readable file descriptors, and whether a resource check is due.
        """
        ready = _wait([self.wake, control], max(0, self._look_at - time.monotonic()))
        if is_due := time.monotonic() >= self._look_at:
            self._look_at = _next_look()
        return ready, is_due

    def status(self) -> int | None:
        """Return the agent's exit status if it has just exited, or None.

        Call this when the file descriptor `wake` is readable, which signals that a child process has exited.
        """
        _drain(self.wake)
        return _reap()[0].get(self.agent)

    def end(self) -> int:
        """Kill all of the agent's processes, wait for them to exit, and return the agent's exit status.

        If `status()` has already reaped the agent, its real exit status is no longer available, and the result is
        `-SIGKILL`.
        """
        return _end_all(self.agent).get(self.agent, -signal.SIGKILL)

    def _fork(self) -> int:
        self.agent = os.fork()
        return self.agent

    def _become(self, order: dict[str, object], streams: list[int]) -> None:
        _become(order, streams)


class _Sandbox(_Tree):
    """The processes of one agent in bubblewrap. The main thread reaps bubblewrap, and kills any orphans."""

    outside = 1  # bubblewrap's first process stays outside the PID namespace
    lock = threading.Lock()  # without it, the main thread could take a new child for an orphan
    running: dict[int, _Sandbox] = {}  # noqa: RUF012  # `typing` would take a megabyte

    def __init__(self, wake: int, waking: int, alarm: int) -> None:
        super().__init__(wake)
        self._waking = waking
        self._alarm = alarm  # an eventfd, readable when a resource check is due
        self._status: int | None = None
        self._init = 0  # the first process of the namespace, which exits after all others
        self._binder: socket.socket | None = None  # the bridge's end of the socket that `_bind_for_bridge` serves

    def start(self, order: dict[str, object], streams: list[int]) -> str:
        if order["binds"]:
            own, self._binder = socket.socketpair(type=socket.SOCK_SEQPACKET)
            try:
                threading.Thread(target=_bind_for_bridge, args=(own, order["binds"]), daemon=True).start()
            except RuntimeError as error:
                return _cannot_start(error)
        reading, writing = os.pipe()
        with FileIO(reading) as info:
            with FileIO(writing, "w"), self._binder or contextlib.nullcontext():
                failure = super().start(order, [*streams, writing])
            pid_fields = info.readall().partition(b'"child-pid":')[2].replace(b",", b" ").split()
        self._init = int(pid_fields[0]) if pid_fields else 0
        return failure

    def exited(self, status: int) -> None:
        self._status = status
        os.write(self._waking, b"\0")

    def processes(self) -> list[int]:
        return [self.agent, *_descendants(self.agent)] if self._status is None else []

    def wait(self, control: int, activity: _Activity) -> tuple[list[int], bool]:
        _ALARMS.set(self._alarm, activity)
        try:
            ready = _wait([self.wake, control, self._alarm])
        finally:
            _ALARMS.cancel(self._alarm)
        if is_due := self._alarm in ready:
            ready.remove(self._alarm)
            _drain(self._alarm)
        return ready, is_due

    def status(self) -> int | None:
        return self._status

    def end(self) -> int:
        _kill(self.processes())
        _wait([self.wake])
        while _stat(f"/proc/{self._init}"):
            time.sleep(0.001)
        assert self._status is not None, "the exit status must be set before this thread is woken"
        return self._status

    def _fork(self) -> int:
        with self.lock:
            self.running[super()._fork()] = self
        return self.agent

    def _become(self, order: dict[str, object], streams: list[int]) -> None:
        os.set_inheritable(info := streams.pop(), True)
        options = ["--info-fd", str(info)]
        if self._binder:
            self._binder.set_inheritable(True)
            options += "--setenv", "ZENMESH_BINDER", str(self._binder.fileno())
        _become(order, streams, options)


def _bind_for_bridge(bridge: socket.socket, most: int) -> None:
    """Bind the sockets that the bridge sends before it starts the agent, each with a message "ADDRESS PORT".

    Nothing in the sandbox may add an address to its interface, or bind a port below 1024. The user who created the
    sandbox may do both from outside, without root. Each call acts on the network namespace of the socket, and a
    closed sandbox has no IP socket of any other namespace.
    """
    with bridge, contextlib.suppress(OSError, ValueError):
        for number in range(most):
            message, (handle,), _, _ = socket.recv_fds(bridge, 64, 1, socket.MSG_CMSG_CLOEXEC)
            with socket.socket(fileno=handle) as listener, contextlib.suppress(OSError):
                address, port = message.decode().split()
                packed = socket.inet_pton(listener.family, address)
                with contextlib.suppress(OSError):  # the interface may already have the address
                    if listener.family == socket.AF_INET6:
                        fcntl.ioctl(listener, _SET_ADDRESS, struct.pack("16sIi", packed, 128, 1))
                    elif packed[0] != 127:
                        for request, value in ((_SET_ADDRESS, packed), (_SET_NETMASK, b"\xff" * 4)):
                            fields = b"lo:%d" % number, socket.AF_INET, 0, value
                            fcntl.ioctl(listener, request, struct.pack("16sHH20s", *fields))
                listener.setsockopt(socket.IPPROTO_IP, _FREEBIND, True)  # a new IPv6 address is briefly tentative
                listener.bind((address, int(port)))
            bridge.send(b"\0")


class _Activity:
    """Detects whether an agent has used any CPU time.

    It reads the processes' CPU clocks, which have nanosecond resolution and are far cheaper to read than /proc.
    """

    def __init__(self, tree: _Tree) -> None:
        self._tree = tree
        self.processes: list[int] = []
        self._clocks: list[int] | None = None
        self._due = 0.0

    def is_idle(self) -> bool:
        """Return True if no process has run since the last call of `may_have_run`."""
        return self._is_unchanged(self._read_clocks())

    def may_have_run(self) -> bool:
        """Return True if any process may have run since the last call. If so, also refresh `processes`."""
        if self._is_unchanged(clocks := self._read_clocks()):
            return False
        known, self.processes = self.processes, self._tree.processes()  # after the clocks, so that no fork is missed
        self._clocks, self._due = clocks if known == self.processes else None, time.monotonic() + _IDLE_LOOK_S
        return True

    def _is_unchanged(self, clocks: list[int] | None) -> bool:
        return bool(clocks) and clocks == self._clocks and time.monotonic() < self._due

    def _read_clocks(self) -> list[int] | None:
        if _SUBREAPS:
            with contextlib.suppress(OSError):  # one has ended
                return [time.clock_gettime_ns(~one << 3 | 2) for one in self.processes]  # clock_getcpuclockid(3)
        return None


class _Alarms:
    """A thread that polls the CPU clocks of all sandboxes, and wakes a sandbox's supervisor if it has been active.

    The slower work of measuring resource usage in /proc is left to each supervisor, so that one agent cannot delay
    the monitoring of the others.
    """

    def __init__(self) -> None:
        self._activities: dict[int, _Activity] = {}  # by the eventfd of a supervisor that sleeps
        self._changed = threading.Condition()
        self._is_started = False

    def start(self) -> None:
        """Start the thread unless it is already running. Raises RuntimeError if no more threads can be created."""
        if not self._is_started:
            threading.Thread(target=self._run, daemon=True).start()
            self._is_started = True

    def set(self, alarm: int, activity: _Activity) -> None:
        with self._changed:
            self._activities[alarm] = activity
            self._changed.notify()

    def cancel(self, alarm: int) -> None:
        with self._changed:
            del self._activities[alarm]

    def _run(self) -> None:
        while True:
            time.sleep(max(0, _next_look() - time.monotonic()))
            with self._changed:
                for alarm, activity in self._activities.items():
                    if not activity.is_idle():
                        os.eventfd_write(alarm, 1)
                self._changed.wait_for(lambda: self._activities)


_ALARMS = _Alarms()


def _next_look() -> float:
    """Return the time of the next resource check. All supervisors check at the same time, to minimize CPU wakeups."""
    return (time.monotonic() // LOOK_S + 1) * LOOK_S


def _supervise_in_fork(handles: list[int]) -> int:
    """Fork a supervisor process for one agent, and return its process ID, or 0 if the fork fails.

    `handles` are the agent's file descriptors. The parent closes its copies, except that it keeps the control socket
    open after a successful fork.
    """
    try:
        child = os.fork()
    except OSError as error:
        _refuse(handles, error)
        return 0
    if child:
        _close(handles[:-1])
        return child
    status = 1
    try:
        for number, handle in enumerate(handles):  # safe: each `handle` is above 4, so none is overwritten
            os.dup2(handle, number, inheritable=number < 3)
        most = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        os.closerange(DESCRIPTORS, most if most != resource.RLIM_INFINITY else _MANY)
        _become_subreaper()
        _supervise(_Tree(_wake_on_child()), list(range(DESCRIPTORS)))
        status = 0
    finally:
        os._exit(status)


def _supervise_in_thread(handles: list[int]) -> list[threading.Thread]:
    """Start a supervisor thread that takes ownership of `handles`. Return [thread], or [] on failure."""
    own: list[int] = []

    def supervise() -> None:
        _supervise(_Sandbox(*own), handles)
        _close(own)

    try:
        own += os.pipe()
        own.append(os.eventfd(0))
        _ALARMS.start()
        (thread := threading.Thread(target=supervise, daemon=True)).start()
    except (OSError, RuntimeError) as error:
        _close(own)
        _refuse(handles, error)
        return []
    return [thread]


def _refuse(handles: list[int], error: Exception) -> None:
    """Report to the node that an agent failed to start.

    This ignores write errors, because a crash of the fork server would kill all sandboxes.
    """
    with contextlib.suppress(OSError):
        os.write(handles[-1], marshal.dumps({"status": 127, "failure": _cannot_start(error)}))
    _close(handles)


def _supervise(tree: _Tree, handles: list[int]) -> None:
    """Start the agent, wait for all its processes to exit, and report the result to the node. Closes `handles`.

    In the report, `status` is the agent's exit status, which is negative for a signal. `failure` explains why the
    agent was killed or failed to start.
    """
    with socket.socket(fileno=handles.pop()) as control:
        try:
            size = int.from_bytes(control.recv(4, socket.MSG_WAITALL), "big")
            packed = control.recv(size, socket.MSG_WAITALL)
            if not size or len(packed) < size:  # the node has exited, or cancelled the start
                return
            failure = tree.start(order := marshal.loads(packed), handles)
        except OSError as error:
            failure = _cannot_start(error)
        finally:
            _close(handles)  # the agent alone holds its pipes
        try:
            status, failure = (127, failure) if failure else _watch(tree, control, order["quota"])
        finally:
            killed = tree.end() if tree.agent else None
        with contextlib.suppress(OSError):
            control.sendall(marshal.dumps({"status": killed if status is None else status, "failure": failure}))


def _watch(tree: _Tree, control: socket.socket, quota: dict[str, int]) -> tuple[int | None, str]:
    """Execute the node's orders and enforce the resource limits until the agent exits or must be killed.

    Return a tuple of the agent's exit status (None if it is still running) and the reason for killing it ("" if there
    is none).
    """
    activity, is_limited = _Activity(tree), any(quota.values())
    status, failure, is_asked, has_run = None, "", False, False
    while status is None and not failure:
        if is_limited:
            readable, is_due = tree.wait(control.fileno(), activity)
        else:
            readable, is_due = _wait([tree.wake, control.fileno()]), False
        for ready in readable:
            if ready == tree.wake:
                status = tree.status()
            elif status is not None:
                break
            elif (word := _word(control)) == TERM:
                _ask_to_end(tree.agent)
            elif word == PAUSE:
                failure, is_asked = _pause(tree, control), True  # WATCH may have come meanwhile
            elif word == WATCH:
                is_asked = True
            else:
                failure = "it was terminated"
        if is_due and not failure and activity.may_have_run():
            failure, has_run = _excess(activity.processes, tree.outside, **quota), True
        if is_asked and has_run:
            is_asked = has_run = False
            with contextlib.suppress(OSError):
                control.sendall(WATCH)
    return status, failure


def _cannot_start(error: Exception) -> str:
    if not isinstance(error, OSError):
        return f"it failed to start: {error}"
    what = f"{error.filename}: " if error.filename else ""
    return f"it failed to start: {what}{error.strerror}"


def _close(handles: Sequence[int]) -> None:
    for handle in handles:
        os.close(handle)


def _become(order: dict[str, object], streams: list[int], options: Sequence[str] = ()) -> None:
    for number, handle in enumerate(streams):
        os.dup2(handle, number)
    os.setsid()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and that would be inherited
        signal.signal(number, signal.SIG_DFL)
    command, environment, limits = order["command"], order["environment"], order["limits"]
    assert isinstance(command, list), "the node must send a list"
    assert isinstance(environment, dict), "the node must send a dict"
    assert isinstance(limits, dict), "the node must send a dict"
    for name, most in limits.items():
        kind = getattr(resource, name)
        hard = resource.getrlimit(kind)[1]
        most = most if hard == resource.RLIM_INFINITY else min(most, hard)
        resource.setrlimit(kind, (most, most))
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:
        file.write("500")  # so that the OOM killer chooses agents before the node
    os.nice(_NICE)
    os.chdir(str(order["directory"]))
    if seccomp := order["seccomp"]:
        assert isinstance(seccomp, bytes), "the node must send bytes"
        reading, writing = os.pipe()
        os.write(writing, seccomp)
        os.set_inheritable(reading, True)
        command[1:1] = "--seccomp", str(reading)
    os.execvpe(command[0], [command[0], *options, *command[1:]], environment)


def _word(control: socket.socket) -> bytes:
    try:
        return control.recv(1)
    except ConnectionError:
        return b""


def _pause(tree: _Tree, control: socket.socket) -> str:
    """Pause the agent's processes until the node sends RESUME.

    Return the reason if the agent must be killed, and "" otherwise.
    """
    deadline, before = time.monotonic() + _PAUSE_S, None
    while (still := _stand_still(tree)) is None or still != before:  # one scan may miss a process being forked
        if time.monotonic() > deadline:
            return "the process could not be paused"
        _kill(tree.processes(), signal.SIGSTOP)
        before = still
        time.sleep(0.001)
    with contextlib.suppress(OSError):
        control.sendall(PAUSE)
    activity, word = _Activity(tree), WATCH
    while word == WATCH:
        if control.fileno() in _wait([tree.wake, control.fileno()], _PAUSED_LOOK_S):
            word = _word(control)
        elif tree.status() is not None or (activity.may_have_run() and _stand_still(tree) != still):
            return "the process ran or exited while it was supposed to be paused"
    if word != RESUME:
        return "it was terminated"
    _kill(list(still), signal.SIGCONT)
    return ""


def _stand_still(tree: _Tree) -> dict[int, list[bytes]] | None:
    """Return the state and CPU times of each process, or None if any thread is still running."""
    found = {}
    for process in tree.processes():
        threads = (_stat(f"/proc/{process}/task/{thread}") for thread in _listed(f"/proc/{process}/task"))
        if any(fields and fields[0] not in _STILL for fields in threads):
            return None
        fields = _stat(f"/proc/{process}")
        found[process] = fields[:1] + fields[11:15]
    return found


def _stat(directory: str) -> list[bytes]:
    """Return a process's /proc stat fields, starting with its state, or [] if the process has exited."""
    return _read(f"{directory}/stat").rpartition(b")")[2].split()


def _read(path: str) -> bytes:
    """Return the contents of a /proc file, or b"" if its process has exited."""
    try:
        handle = os.open(path, os.O_RDONLY)  # a file object would nearly double the system calls
        try:
            return b"".join(iter(lambda: os.read(handle, 8192), b""))
        finally:
            os.close(handle)
    except OSError:
        return b""


# processes


def _become_subreaper() -> None:
    """Adopt orphaned descendants as children, if the system supports that."""
    if _SUBREAPS:
        ctypes.CDLL(None).prctl(_SUBREAPER, 1, 0, 0, 0)


def _end_all(agent: int) -> dict[int, int]:
    """Kill all descendants, wait until they have exited, and return the children's exit statuses."""
    ended: dict[int, int] = {}
    while True:
        below = _descendants(os.getpid())
        if not _SUBREAPS:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(agent, signal.SIGKILL)  # orphans are not adopted here, so kill the group
        _kill(below)
        more, left = _reap()
        ended |= more
        if not left:
            return ended
        time.sleep(0.001)


def _ask_to_end(agent: int) -> None:
    """Send SIGTERM to the agent and its descendants.

    Bubblewrap is skipped, because its exit would immediately kill all processes in the sandbox.
    """
    for process in [agent, *_descendants(agent)]:
        if not _is_sandbox(process):
            with contextlib.suppress(OSError):
                os.kill(process, signal.SIGTERM)


def _is_sandbox(process: int) -> bool:
    return _read(f"/proc/{process}/comm") == b"bwrap\n"


def _kill(processes: list[int], number: int = signal.SIGKILL) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)


def _reap() -> tuple[dict[int, int], bool]:
    """Reap the children that have ended. Return their exit statuses, and whether any child still runs."""
    ended: dict[int, int] = {}
    while True:
        try:
            child, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return ended, False
        if child == 0:
            return ended, True
        ended[child] = os.waitstatus_to_exitcode(status)


def _descendants(process: int) -> list[int]:
    found: list[int] = []
    ahead = [process]
    while ahead:
        below = _children(ahead.pop())
        found += below
        ahead += below
    return found


def _children(process: int) -> list[int]:
    """Return the process IDs of a process's children.

    The list may be incomplete if some children are exiting. To kill all children, a caller must therefore repeat the
    call until the list is empty.
    """
    children: list[int] = []
    if not _SUBREAPS:
        import psutil

        with contextlib.suppress(psutil.Error):
            children = [child.pid for child in psutil.Process(process).children()]
        return children
    for thread in _listed(f"/proc/{process}/task"):
        children += map(int, _read(f"/proc/{process}/task/{thread}/children").split())
    return children


def _listed(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:  # its process has ended
        return []


# limits


def _excess(tree: list[int], outside: int, memory: int, processes: int, disk: int) -> str:
    """Return a message that describes the resource limit that the agent has exceeded, if any.

    The first `outside` processes are not measured. A limit of 0 means unlimited.
    """
    # Two of the processes are bubblewrap's.
    if 0 < processes < len(tree) and len(tree) - sum(map(_is_sandbox, tree[:2])) > processes:
        return f"the task ran more than {processes} processes"
    tree = [_living_thread(process) for process in tree[outside:]]
    in_memory, on_disk = _unnamed_files(tree) if memory or disk else (0, 0)
    if disk and on_disk > disk:  # only deleted files; the node measures the others
        return f"the task exceeded the disk limit of {disk >> 20} MiB"
    if memory:
        used = [_memory_of(process) for process in tree]
        shared = max(in_memory, sum(shared for _, shared in used))  # both sums count a mapped memfd
        if shared + sum(private for private, _ in used) > memory:
            return f"the task exceeded the memory limit of {memory >> 20} MiB"
    return ""


def _living_thread(process: int) -> int:
    """Return the ID of one of the process's live threads.

    After the main thread exits, /proc shows the process's memory and files only under its other threads.
    """
    if os.path.exists(f"/proc/{process}/root"):
        return process
    return next((int(thread) for thread in _listed(f"/proc/{process}/task") if int(thread) != process), process)


def _memory_of(process: int) -> tuple[int, int]:
    """Return a process's private memory and its proportional share of shared memory, in bytes."""
    if not _SUBREAPS:
        import psutil

        with contextlib.suppress(psutil.Error):
            return psutil.Process(process).memory_info().rss, 0
        return 0, 0
    status = _read(f"/proc/{process}/status")
    if shared := _size(status, b"RssShmem"):  # the share is slow to read, and most processes have none
        shared = _size(_read(f"/proc/{process}/smaps_rollup"), b"Pss_Shmem", shared)
    return _size(status, b"RssAnon") + _size(status, b"VmSwap"), shared


def _size(text: bytes, name: bytes, default: int = 0) -> int:
    """Parse the line `name: N kB` in the text of a /proc file, and return the size in bytes."""
    rest = text.partition(b"\n%s:" % name)[2]
    return int(rest.split(None, 1)[0]) << 10 if rest else default


def _unnamed_files(processes: list[int]) -> tuple[int, int]:
    """Return the total sizes of the processes' open memfd files, and of their open but deleted disk files."""
    in_memory: dict[int, int] = {}  # by inode
    on_disk: dict[int, int] = {}
    for process in processes:
        for handle in _listed(f"/proc/{process}/fd"):
            with contextlib.suppress(OSError):
                found = os.stat(path := f"/proc/{process}/fd/{handle}")
                if stat.S_ISREG(found.st_mode) and not found.st_nlink:
                    kind = in_memory if os.readlink(path).startswith("/memfd:") else on_disk
                    kind[found.st_ino] = found.st_blocks * 512
    return sum(in_memory.values()), sum(on_disk.values())


# waiting


def _wake_on_child() -> int:
    """Return a file descriptor that becomes readable when a child process exits."""
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    return reading


def _drain(wake: int) -> None:
    with contextlib.suppress(BlockingIOError):
        os.read(wake, 4096)


def _wait(handles: list[int], timeout_s: float | None = None) -> list[int]:
    """Wait until some of `handles` are readable, and return them. Return [] after the timeout."""
    waiting = select.poll()
    for handle in handles:
        waiting.register(handle, select.POLLIN)
    return [handle for handle, _ in waiting.poll(None if timeout_s is None else timeout_s * 1000)]


if __name__ == "__main__":
    main()
