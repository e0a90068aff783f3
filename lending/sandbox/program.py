"""The command line and environment of one agent's process: what it sees, and at which paths.

A closed sandbox uses the same paths on every node. Files that contain absolute paths, such as a venv or a coding
agent's history, therefore keep working when a run moves to another node. The paths are:

    /task  /out  /home/agent  /agent    the directories task, out, state and work, each a mount of its own
    /tmp  /dev/shm                      on disk, and new for each process
    /knows                              the copy of the lender's project, read-only
    /run/zenmesh  /run/gateway          the sockets, read-only
    /run/python                         the package `zenmesh`, read-only
    /run/lender                         on an image: the lender's system, read-only

Outside a closed sandbox, an agent sees its four directories at their real paths. They share one mount, so the agent
can rename files from one directory to another.
"""

from __future__ import annotations

import os
import resource
import shutil
import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from typing import Any

import zenmesh
from lending.gateway.authorities import SYSTEM_BUNDLES
from lending.gateway.control import uses_proxy
from lending.gateway.private.tokens import BUNDLE
from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.accounts import account_files
from lending.sandbox.endpoints import endpoints_of, hosts_file
from lending.sandbox.images import installed, lender
from lending.sandbox.images.root import PATH, Root
from lending.sandbox.launch import GATEWAY_DIR, KNOWS_DIR, Launch, launch_of, proxy_exemption, proxy_options
from lending.sandbox.packages import index_variables, install_variables, installed_programs
from lending.sandbox.processes import Program, obstacle
from lending.sandbox.sandbox import Isolation, Mount, Sandbox, is_below, read_only
from lending.sandbox.seccomp import closed_filter
from lending.sandbox.settings import DIRECTORY as SETTINGS_DIR
from lending.sandbox.settings import YARNRC, settings_variables
from lending.sandbox.system import SYSTEM, closed_path, follow_visible_links
from lending.sandbox.tools import ToolMounts, activation_scripts, needs_of
from lending.workspaces.workspace import Retention, Workspace
from zenmesh.coding.personal.places import links_of
from zenmesh.coding.presets import PRESETS
from zenmesh.common.release_imports import FILES, RELEASE_VARIABLE

# The environment variables that an agent inherits from the node. Others may be secret; a pool lists any extra ones.
INHERITED = ("PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "LANGUAGE", "TZ", "TMPDIR")
TASK_SOCKET = "task.sock"
AFTER_FILE = "after.json"  # beside the sockets, where the agent cannot write

_SOCKETS = Path("/run/zenmesh")
_PACKAGE = Path(zenmesh.__file__).parent
PYTHON = tuple(  # not the whole prefix, which may be ~/.local or a project
    f"{prefix}/{part}"
    for prefix in dict.fromkeys((sys.prefix, sys.base_prefix, os.path.realpath(sys.base_prefix)))
    for part in ("bin", "lib", "lib64", "pyvenv.cfg")
)


@dataclass(frozen=True, slots=True)
class View:
    """The paths at which an agent sees its directories."""

    work: Path
    task: Path
    out: Path
    state: Path


_FIXED = ("/agent", "/task", "/out", "/home/agent")  # in the order of `View`
MAX_ENTRY_MOUNTS = 32  # for one directory of a release; bubblewrap's startup time is quadratic in its mounts


def crowded_directories(entries: Iterable[str | Path]) -> list[str]:
    """Return the directories that contain too many of a release's top-level `entries` to mount each one."""
    return [path for path, count in Counter(map(os.path.dirname, entries)).items() if count > MAX_ENTRY_MOUNTS]


def keeps_process(pool: Pool) -> bool:
    """Return True if the pool's agents reuse the same process and working directory across tasks."""
    return pool.mode is Mode.LINES and not pool.runs_code


def write_shared_files(shared: Path) -> None:
    """Populate the directory `shared` with the files that all sandboxes mount.

    These are the `passwd` and `group` files, each preset's settings files, and a symlink to the `zenmesh`
    package.
    """
    (shared / "python").mkdir(mode=0o700, parents=True, exist_ok=True)
    texts: dict[Path, str] = {}
    for name, preset in PRESETS.items():
        texts |= {shared / "presets" / name / path.lstrip("/"): text for path, text in preset.settings.items()}
    contents = {file: text.encode() for file, text in texts.items()}
    contents |= {shared / name: content for name, content in account_files().items()}
    for file, content in contents.items():
        _update(file, content)
    links = {shared / "python" / _PACKAGE.name: _PACKAGE}
    for name, preset in PRESETS.items():
        outside = {place: target for place, target in links_of(preset.personal).items() if place.startswith("/")}
        links |= {shared / "presets" / name / place[1:]: _SOCKETS / target for place, target in outside.items()}
    for link, target in links.items():
        if not link.is_symlink() or link.readlink() != target:
            link.unlink(missing_ok=True)
            link.symlink_to(target)


def _update(file: Path, content: bytes) -> None:
    if not file.exists() or file.read_bytes() != content:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The settings with which the processes of one pool start."""

    pool: Pool
    sandbox: Sandbox
    directory: Path  # the parent directory of all agents
    shared: Path  # see `write_shared_files`
    knows: Path  # the copy of the lender's project
    image: Root | None = None  # the image that replaces the lender's system, if any
    env: tuple[str, ...] = ()  # the project's variables, as NAME=VALUE

    @property
    def of_project(self) -> object | None:
        """The project's container image and environment variables, or None if the project sets neither.

        Either setting lets the borrower inject code as soon as a process starts, for example through LD_PRELOAD.
        """
        return (self.image, self.env) if self.image or self.env else None

    @property
    def _closed(self) -> bool:
        return self.sandbox.isolation(self.pool) is Isolation.CLOSED

    @property
    def _has_fixed_paths(self) -> bool:
        return self._closed and (self.pool.closed or self.pool.mode is not Mode.LINES)

    @property
    def keeps(self) -> Retention:
        """The `Retention` policy that determines which of an agent's directories are kept after a task."""
        if keeps_process(self.pool):
            return Retention.WORK
        return Retention.NOTHING if self.pool.runs_code and not self._has_fixed_paths else Retention.TOP

    @property
    def stays_warm(self) -> bool:
        """Whether an agent's process may be kept alive between the turns of a conversation.

        This is allowed only in a closed sandbox, where the process cannot replace the directories that it works in.
        """
        return bool(self.pool.coding_agent and self.pool.warm_s) and self._closed

    def obstacle(self) -> str:
        """Return the reason why the pool's processes cannot currently start, or "" if no problem is detected."""
        if self.pool.closed and self.sandbox.problem:
            return f"it requires the closed sandbox, but {self.sandbox.problem}: {self.sandbox.remedy}"
        return obstacle(*self.pool.command)

    def view(self, space: Workspace) -> View:
        """Return the paths at which the agent sees the directories of `space`."""
        if self._has_fixed_paths:  # move one below /zenmesh if programs live there, as for a user named "agent"
            shown = (*self._readable, *self.pool.released)
            taken = [fixed for fixed in _FIXED if any(is_below(Path(path), [fixed]) for path in shown)]
            return View(*(Path(f"/zenmesh{fixed}" if fixed in taken else fixed) for fixed in _FIXED))
        top = space.top
        if self.pool.standby and self.sandbox.program:  # a standby is mounted before it becomes a specific agent
            top = self.directory / f"{self.pool.type}-{'1' if self.pool.count == 1 else 'standby'}"
        return View(*(top / directory.name for directory in (space.work, space.task, space.out, space.state)))

    def sockets_view(self, sockets: Path) -> Path:
        """Return the path at which the agent sees its `sockets` directory."""
        return _SOCKETS if self._closed else sockets

    def launch(self, **changes: Any) -> Launch:
        """Return the command that starts the pool's program, with `changes` applied to the pool's settings."""
        return launch_of(replace(self.pool, **changes), on_image=self.image is not None)

    def program(self, space: Workspace, variables: Mapping[str, str], command: tuple[str, ...] = ()) -> Program:
        """Return the `Program` that runs a command in the sandbox, on the workspace `space`.

        `command` defaults to the pool's command. `variables` are added to the environment.
        """
        pool, view, launch = self.pool, self.view(space), self.launch()
        real, seen = (space.task, view.task) if pool.mode is Mode.ONCE else (space.work, view.work)
        mounts, environment = self._mounts(space, view), {**self._environment(space, view), **variables}
        if self._closed and f"{GATEWAY_DIR}/{BUNDLE}" in variables.values():
            mounts += self._ca_store_mounts(space)
        chosen = self._chosen(environment)
        sandbox = self.sandbox
        if self._closed:
            sandbox = replace(sandbox, hidden=(*sandbox.hidden, *activation_scripts(self._readable)))
        if pool.release:  # a file may have become a secret, such as a pool's key file, after it was copied
            copies = (self._copy_of(os.path.realpath(path)) for path in sandbox.hidden)
            sandbox = replace(sandbox, hidden=(*sandbox.hidden, *filter(os.path.isfile, copies)))
            mounts += self._release_mounts(mounts)
        if self.image is None:
            around = sandbox.around(pool, [*read_only(self._readable), *mounts], seen, variables=chosen)
        else:
            mounts += lender.mounts(self._readable)
            of_image = self._of_image(self.image, environment, view) | chosen
            if pool.mode is Mode.ACP and (lacking := lender.lacking_in(self.image, pool.command)):
                mounts += lacking
                libraries = of_image.get("LD_LIBRARY_PATH"), lender.LIBRARY_DIR
                of_image["LD_LIBRARY_PATH"] = os.pathsep.join(filter(None, libraries))
            around = sandbox.around(pool, mounts, seen, self.image.mounts(mounts), of_image)
        return Program(
            command=(*around, *(command or launch.command)),
            directory=real,
            environment=environment if around else environment | chosen,
            memory=pool.memory_mib << 20,
            processes=pool.max_processes,
            disk=pool.disk_mib << 20,
            limits={"RLIMIT_CORE": 0, **_open_files(pool)},
            seccomp=closed_filter() if self._closed else b"",
            sandboxed=bool(around),
            binds=len(endpoints_of(pool)) if self._closed else 0,
        )

    def missing(self, dependencies: Iterable[str]) -> tuple[str, ...]:
        """Return the "program:NAME" and "variable:NAME" dependencies that are unavailable to this pool's agents."""
        variables = {*self._inherited(), *launch_of(self.pool).environment}
        shown = (*SYSTEM, *self._readable, *map(str, self._links)) if self._closed else ("/",)

        def is_here(kind: str, name: str) -> bool:
            # a peer must not probe for arbitrary paths
            if kind == "program" and "/" not in name and name.isprintable():
                found = (shutil.which(name, path=directory) for directory in self._search_path)
                return any(path and is_below(Path(path), shown) for path in found)
            return kind == "variable" and name in variables

        return tuple(needed for needed in dependencies if not is_here(*needed.partition(":")[::2]))

    @cached_property
    def _tools(self) -> ToolMounts:
        return needs_of(self.pool.tools, self.pool.readable)

    @cached_property
    def _links(self) -> dict[Path, Path]:
        """Return the symlinks to recreate in the sandbox, as a dict of path to target.

        They are needed when a tool or the pool's program is started through a symlink that is outside the system
        directories.
        """
        program = Path(self.pool.command[0])
        is_link = program.is_absolute() and os.path.islink(program) and not is_below(program, SYSTEM)
        return self._tools.links | ({program: Path(os.path.realpath(program))} if is_link else {})

    @property
    def _search_path(self) -> list[str]:
        """Return the directories for the agent's PATH.

        The order is: the pool's tools, the directory of a coding agent's executable (such as Node.js), and then the
        node's own PATH.
        """
        beside = os.path.dirname(self.pool.command[0]) if self.pool.mode is Mode.ACP else ""
        return [*self._tools.path, *filter(None, [beside]), *(closed_path() if self._closed else os.get_exec_path())]

    @cached_property
    def _readable(self) -> list[str]:
        """The paths to mount read-only in addition to the system directories, with nested paths removed."""
        pool = self.pool
        python = PYTHON if pool.closed or pool.command[0] == sys.executable else ()
        named = (*pool.readable, *pool.libraries, *self._tools.readable, *launch_of(pool).readable)
        paths = list(dict.fromkeys((*python, *named)))
        return [
            path
            for path in paths
            if is_below(Path(path), self.sandbox.hidden) or not _is_shown(path, [*SYSTEM, *paths])
        ]

    def _mounts(self, space: Workspace, view: View) -> list[Mount]:
        own = {space.top: view.work.parent}
        if self._has_fixed_paths:
            own = {space.work: view.work, space.task: view.task, space.out: view.out, space.state: view.state}
        if self._closed:
            own |= {space.tmp: Path("/tmp"), space.shm: Path("/dev/shm")}
            accounts = () if self.image else account_files()  # an image has its own
            shown = [
                Mount(space.sockets, _SOCKETS),
                Mount(space.sockets, Path(GATEWAY_DIR)),
                self._hosts_mount(),
                *(Mount(self.shared / name, Path("/etc", name)) for name in accounts),
                Mount(_PACKAGE, Path("/run/python", _PACKAGE.name)),
                *([Mount(self.knows, Path(KNOWS_DIR))] if self.pool.knows else []),
            ]
            if name := self.pool.preset:
                directories = {Path(path).parent for path in PRESETS[name].settings}
                shown += [Mount(self.shared / "presets" / name / one.relative_to("/"), one) for one in directories]
            links = {link: to for link, to in self._links.items() if not is_below(link, self._readable)}
            if not is_below(YARNRC, self._readable):
                links[YARNRC] = Path(GATEWAY_DIR, SETTINGS_DIR, YARNRC.name)
            shown += [Mount(to, link, link=True) for link, to in links.items() if self.image is None]
        else:
            shown = read_only([space.sockets, self.shared / "python", _PACKAGE])
            if (temporary := os.environ.get("TMPDIR")) and is_below(Path(temporary), self.sandbox.hidden):
                own[space.tmp] = Path(temporary)  # the node's temporary directory is in its home
        return [*shown, *(Mount(source, target, writable=True) for source, target in own.items())]

    def _hosts_mount(self) -> Mount:
        """Write the pool's /etc/hosts, and return its mount. Pools with the same hosts share the file."""
        content = hosts_file(self.pool).encode()
        _update(file := self.shared / "pools" / f"hosts-{sha256(content).hexdigest()[:32]}", content)
        return Mount(file, Path("/etc/hosts"))

    def _release_mounts(self, others: list[Mount]) -> list[Mount]:
        """Return the mounts for the pool's release, and for its modules and packages at their original paths.

        A path that the sandbox already exposes is not mounted over, because the user might delete the mount point.
        The worker still imports its code from the release.
        """
        exposed, mounts = (*SYSTEM, *self._readable), read_only([self.pool.release])
        paths = {path for path in map(Path, self.pool.released) if not is_below(path, exposed)}
        around = [*read_only(exposed), *others, *mounts]
        for directory in crowded_directories(paths) if self.image is None else ():
            if all(self._has_mount_point(one) for one in around if is_below(one.target, [directory])):
                paths.add(Path(directory))
        outermost = sorted(path for path in paths if paths.isdisjoint(path.parents))
        return [*mounts, *(Mount(self._copy_of(str(path)), path) for path in outermost)]

    def _has_mount_point(self, mount: Mount) -> bool:
        """Return True if `mount` works inside the release's copy of a directory, which is read-only."""
        point = self._copy_of(str(mount.target))
        if mount.link or mount.writable or os.path.islink(point):
            return False
        exists = os.path.isdir if os.path.isdir(mount.source) else os.path.isfile
        return exists(point) or not os.path.exists(mount.source)

    def _copy_of(self, path: str) -> Path:
        return Path(self.pool.release, FILES, path.lstrip("/"))

    def _ca_store_mounts(self, space: Workspace) -> list[Mount]:
        """Return mounts that replace the system's CA bundle with one that also contains the gateway's CA certificate.

        This is needed for programs such as wget, which ignore variables like SSL_CERT_FILE. If the gateway has not
        written its bundle yet, an empty file is created and mounted, and the gateway fills it in later.
        """
        (bundle := space.sockets / BUNDLE).touch()
        if self.image is None:
            stores = [follow_visible_links(path, self._readable) for path in SYSTEM_BUNDLES if os.path.isfile(path)]
        else:
            stores = list(filter(None, map(self.image.resolve_file, SYSTEM_BUNDLES)))
        return [Mount(bundle, store) for store in dict.fromkeys(stores)]

    def _inherited(self) -> dict[str, str]:
        wanted = {*INHERITED, *self.pool.environment} - {self.pool.key_env}
        passed = {name: value for name, value in os.environ.items() if name in wanted or name.startswith("LC_")}
        return passed | dict(self.pool.variables)

    def _environment(self, space: Workspace, view: View) -> dict[str, str]:
        """Return a process's full environment. The lender's pass-through variables override the defaults."""
        installs = self._closed and not keeps_process(self.pool)
        search = [*(installed_programs(view.state) if installs else ()), *self._search_path]
        environment = install_variables(view.state) if installs else {}
        environment |= {} if self.image else self._tools.variables
        environment |= settings_variables(GATEWAY_DIR) if uses_proxy(self.pool) else {}
        environment |= proxy_options(self.pool, environment) | self._inherited() | index_variables(self.pool.indexes)
        environment |= proxy_exemption(self.pool, environment)
        environment["PATH"] = os.pathsep.join(dict.fromkeys(search))
        package = "/run/python" if self._closed else str(self.shared / "python")
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (environment.get("PYTHONPATH"), package)))
        sockets = self.sockets_view(space.sockets)
        environment |= {"ZENMESH_TYPE": self.pool.type, "ZENMESH_SOCKET": str(sockets / TASK_SOCKET)}
        environment |= {"ZENMESH_AFTER": str(sockets / AFTER_FILE)}
        if self.pool.release:
            environment[RELEASE_VARIABLE] = self.pool.release
        if self.pool.mode is Mode.ONCE:
            environment["ZENMESH_STATE"] = str(view.state)
        else:
            environment["PYTHONUNBUFFERED"] = "1"  # otherwise an agent that forgets to flush would wait forever
        if self.pool.mode is Mode.LINES:  # a replay must iterate over a set of strings in the same order
            environment.setdefault("PYTHONHASHSEED", "0")
        if self._closed:  # a coding agent keeps its history in HOME, so that is `state`
            home = view.state if self.pool.mode is Mode.ACP else Path("/tmp")
            environment |= {"HOME": str(home), "TMPDIR": "/tmp"}
        return environment | launch_of(self.pool).environment

    def _chosen(self, own: Mapping[str, str]) -> dict[str, str]:
        """Return the environment variables that the project configures.

        The project cannot override the variables that configure the agent's model or proxy.
        """
        chosen = dict(entry.split("=", 1) for entry in self.env)
        if "PYTHONPATH" in chosen:
            chosen["PYTHONPATH"] += os.pathsep + own["PYTHONPATH"]
        return chosen and chosen | launch_of(self.pool).environment

    def _of_image(self, image: Root, own: Mapping[str, str], view: View) -> dict[str, str]:
        """Return the environment variables to add or override when running in `image`.

        `own` is the environment that the sandbox would have without an image.
        """
        of_lender = {name: "" for name in own if name in ("LANGUAGE", "TZ") or name.startswith("LC_")}
        of_lender |= {"LANG": "C.UTF-8", "SHELL": image.shell}  # the image may lack the lender's locale and shell
        added = {name: value for name, value in image.variables.items() if name not in own.keys() - of_lender}
        added |= installed.variables(image, view.state, own)
        search = [*installed_programs(view.state), image.variables.get("PATH") or PATH]
        modules = filter(None, (image.variables.get("PYTHONPATH"), own["PYTHONPATH"]))
        return of_lender | added | {"PATH": os.pathsep.join(search), "PYTHONPATH": os.pathsep.join(modules)}


def _open_files(pool: Pool) -> dict[str, int]:
    """Return the open file limit of a shared process, in which each task may have several connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 1024 + 8 * pool.concurrency
    if pool.concurrency == 1 or soft == resource.RLIM_INFINITY:
        return {}
    return {"RLIMIT_NOFILE": max(soft, wanted if hard == resource.RLIM_INFINITY else min(wanted, hard))}


def _is_shown(path: str, others: list[str]) -> bool:
    """Return True if `path` is inside one of the directories in `others`.

    Such a path needs no mount of its own, and mounting it would fail if it is a symlink.
    """
    return path != "/" and is_below(Path(path).parent, others)
