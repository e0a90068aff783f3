"""Builds the bubblewrap options that limit an agent's view of the machine.

An *open* sandbox exposes the whole machine, except the node's home, its socket and its pools' key files. A *closed*
sandbox exposes only the system's programs and the agent's own mounts. It has no network access, and only the agent's
own directories are writable. Both kinds hide other processes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from lending.protocol.effects.agent_io import Pool
from lending.sandbox.remedies import sandbox_remedy
from lending.sandbox.system import SYSTEM, closed_path, shown_and_hidden

_PROBE_S = 30.0  # generous, because a node caches the result until it exits


class Isolation(StrEnum):
    """The kind of sandbox around the agents of a pool."""

    CLOSED = "closed"
    OPEN = "open"
    NONE = "none"


class Mount(NamedTuple):
    """A host file or directory, and the path at which the agent sees it."""

    source: Path
    target: Path
    writable: bool = False
    link: bool = False  # the agent gets a symbolic link to `source`


def read_only(paths: Iterable[str | Path]) -> list[Mount]:
    """Return read-only mounts that expose each of `paths` at the same path inside the sandbox."""
    return [Mount(Path(path), Path(path)) for path in paths]


@dataclass(frozen=True, slots=True, kw_only=True)
class Sandbox:
    """Isolates agents, and hides the files and directories in `hidden` from them.

    `program` is the path of bubblewrap. If `program` is None, agents can access everything that the node's user can,
    and `problem` explains why there is no sandbox.
    """

    program: str | None = None
    hidden: tuple[Path, ...] = ()
    problem: str = ""
    limits_namespaces: bool = False  # bubblewrap supports --disable-userns (since 0.8)
    is_installed: bool = True

    @property
    def remedy(self) -> str:
        """Return advice for the lender on fixing `problem`."""
        return sandbox_remedy(self.problem, is_installed=self.is_installed)

    def isolation(self, pool: Pool) -> Isolation:
        """Return the isolation that the agents of `pool` actually get on this machine."""
        if self.program is None:
            return Isolation.NONE
        return Isolation.CLOSED if pool.confined else Isolation.OPEN

    def around(
        self,
        pool: Pool,
        mounts: Sequence[Mount],
        directory: Path,
        root: Sequence[Mount] = (),
        variables: Mapping[str, str] | None = None,
    ) -> tuple[str, ...]:
        """Return the command prefix that runs a command in the pool's sandbox, starting in `directory`.

        In a closed sandbox, the mounts in `root` replace this machine's system directories. `variables` are set only
        inside the sandbox. They must not be in bubblewrap's own environment, where a variable such as LD_PRELOAD
        would take effect outside the sandbox.
        """
        if self.program is None:
            return ()
        closed = pool.confined
        hidden = [Path(os.path.realpath(path)) for path in self.hidden if os.path.exists(path)]
        if closed and root:
            covers = dict(_covers(mounts, hidden))
            mounts = [*root, *mounts]
        elif closed:
            settings, secrets = shown_and_hidden()
            named = [mount.target for mount in mounts]
            system = [*SYSTEM, *(path for path in settings if not is_below(Path(path), named))]
            hidden += filter(os.path.exists, secrets)
            mounts = [*read_only(system), *mounts]
            covers = dict(_covers(mounts, hidden))
        else:  # an open sandbox shows the whole machine, so it needs only writable and otherwise hidden mounts
            mounts = [mount for mount in mounts if mount.writable or is_below(mount.source, (*self.hidden, *hidden))]
            outermost = [path for path in hidden if not is_below(path.parent, hidden)]
            covers = {path: path.is_dir() for path in outermost} | dict(_covers(mounts, hidden))
        steps = [(mount.target, (_option(mount), mount.source)) for mount in mounts]
        masks = [(path, ("--tmpfs",) if is_dir else ("--ro-bind", os.devnull)) for path, is_dir in covers.items()]
        words = [self.program, "--die-with-parent", *(_closed() if closed else _open())]
        if closed and pool.gpus:
            words += _gpus()
        for target, how in sorted([*steps, *masks], key=lambda step: len(step[0].parts)):  # parents first
            words += map(str, (*how, target))
        if closed or pool.memory_mib:  # make each tmpfs read-only: its files would escape the memory limit
            in_memory = [str(path) for path, is_dir in covers.items() if is_dir] + (["/dev", "/"] if closed else [])
            words += [word for path in in_memory for word in ("--remount-ro", path)]
        if closed and pool.memory_mib and self.limits_namespaces:  # without this, the agent could mount its own tmpfs
            words += _NO_NAMESPACES
        words += [word for name, value in (variables or {}).items() for word in ("--setenv", name, value)]
        return (*words, "--chdir", str(directory), "--")


_NO_NAMESPACES = ("--unshare-user", "--disable-userns")


def _option(mount: Mount) -> str:
    return "--symlink" if mount.link else "--bind" if mount.writable else "--ro-bind-try"


def is_below(path: Path, tops: Iterable[str | Path]) -> bool:
    """Return True if `path` is one of `tops`, or is inside one."""
    return f"{path}/".startswith(tuple(f"{str(top).rstrip('/')}/" for top in tops))


def _covers(mounts: Iterable[Mount], hidden: Sequence[Path]) -> Iterator[tuple[Path, bool]]:
    """Find the `hidden` paths that `mounts` would expose. Yield (path in the sandbox, is a directory) for each."""
    for mount in mounts:
        if not mount.writable and not mount.link:
            source = os.path.realpath(mount.source)
            inside = [path for path in hidden if is_below(path, [source])]
            for path in inside:
                if not is_below(path.parent, inside):
                    yield mount.target / path.relative_to(source), path.is_dir()


def _open() -> list[str]:
    """Return the bubblewrap options for an open sandbox, which exposes most of the machine to the agent.

    The options drop CAP_SYS_ADMIN and CAP_SYS_PTRACE, so that the agent cannot unmount whatever hides the node's
    secrets.
    """
    drops = ["--cap-drop", "CAP_SYS_ADMIN", "--cap-drop", "CAP_SYS_PTRACE"]
    return ["--dev-bind", "/", "/", "--unshare-pid", "--proc", "/proc", *drops]


def _closed() -> list[str]:
    words = ["--unshare-all", "--new-session", "--cap-drop", "ALL", "--proc", "/proc", "--dev", "/dev"]
    if os.access("/proc/sys/kernel/core_pattern", os.W_OK):  # root needs no capability to change kernel settings
        words += ["--ro-bind", "/proc/sys", "/proc/sys"]
    return words


def _gpus() -> list[str]:
    """Return the options that expose NVIDIA and AMD GPU devices, and /sys, where GPU libraries discover them."""
    devices = (*map(str, Path("/dev").glob("nvidia*")), "/dev/kfd", "/dev/dri")
    return ["--ro-bind-try", "/sys", "/sys", *(word for path in devices for word in ("--dev-bind-try", path, path))]


def find_sandbox(*hidden: Path) -> Sandbox:
    """Find and test this machine's bubblewrap. Return a sandbox that hides the paths in `hidden`."""
    program = shutil.which("bwrap")
    if program is None:
        return Sandbox(hidden=hidden, problem="bubblewrap is not installed", is_installed=False)
    problem = _probe(Sandbox(program=program), closed=False)
    if not problem and not _probe(Sandbox(program=program, limits_namespaces=True), closed=True):
        return Sandbox(program=program, hidden=hidden, limits_namespaces=True)
    if problem := problem or _probe(Sandbox(program=program), closed=True):
        return Sandbox(hidden=hidden, problem=f"bubblewrap failed to run: {problem}")
    return Sandbox(program=program, hidden=hidden)


def _probe(sandbox: Sandbox, *, closed: bool) -> str:
    pool = Pool(type="probe", command=("true",), closed=closed, memory_mib=1)
    command = [*sandbox.around(pool, (), Path("/")), *pool.command]
    environment = os.environ | {"PATH": os.pathsep.join(closed_path())}
    try:
        tried = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=_PROBE_S
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    if tried.returncode == 0:
        return ""
    return tried.stderr.decode(errors="replace").strip() or f"exit status {tried.returncode}"
