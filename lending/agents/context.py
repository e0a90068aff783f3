"""The resources that agents use: `Host` per node, `PoolContext` per pool, and `AgentContext` per agent.

    agents/NAME/                   the agent's directories (`workspaces/workspace.py`)
    agents/NAME.log                the agent's log
    agents/.private/agents/NAME/   the node's private files for the agent's workspace
    agents/.private/pools/         project copies, cached repositories and standby files; emptied at startup
    agents/.private/interrupted/   what tasks saved for their next attempt
    agents/.private/workspaces/    files kept between the turns of conversations, and setup results
    agents/.private/images/        unpacked images, with their own size limit (`sandbox/images/store.py`)
    agents/.private/releases/      copies of the code of lent Python functions
    agents/.private/trash/         files that are waiting to be deleted

`workspaces/cache.py` manages the cached repositories, and the `interrupted` and `workspaces` directories.
"""

from __future__ import annotations

import logging
import math
import os
from collections import Counter
from collections.abc import Callable, Container
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

import msgspec
import trio

from lending.agents.calls import CallServer
from lending.agents.pacing import StartQueue
from lending.agents.stream_pacer import StreamPacer
from lending.coding.acp.vendor import PRELOAD
from lending.coding.projects.knows import update_copy
from lending.common.log import AgentLog
from lending.common.threads import in_thread
from lending.gateway.control import Gateway, uses_gateway
from lending.gateway.private.tokens import trust_variables
from lending.protocol.effects.agent_io import Lack, Mode, Pool, Project, RunEnded
from lending.sandbox import consent
from lending.sandbox.endpoints import endpoints_of
from lending.sandbox.images import store
from lending.sandbox.launch import GATEWAY_DIR
from lending.sandbox.needs import equipped, explained, lack_in, request_text
from lending.sandbox.processes import READ_BYTES, Launcher, Process
from lending.sandbox.program import Setup, write_shared_files
from lending.sandbox.sandbox import Sandbox
from lending.sandbox.seccomp import has_filter
from lending.storage.chunks import ChunkStore
from lending.workspaces.cache import Cache
from lending.workspaces.interrupted import Interrupted
from lending.workspaces.kept_trees import KeptTrees
from lending.workspaces.kept_workspaces import KeptWorkspaces
from lending.workspaces.recovery import has_note
from lending.workspaces.task_workspace import TaskWorkspace
from lending.workspaces.trash import Trash
from lending.workspaces.warm import WarmWorkspaces
from lending.workspaces.workspace import Retention, Workspace
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.presets import PRESETS
from zenmesh.common.checker import CHECKER
from zenmesh.common.manifest import read_root

LOGGER = logging.getLogger("zenmesh.agents")

MAX_VALUE = 1024 * 1024  # the maximum size of a result in bytes; anything larger belongs in files
MAX_ERROR = 8000  # characters
MAX_REQUESTS = 4  # how many unmet project requirements a pool shows to its lender
STOP_S = 5.0  # between SIGTERM and SIGKILL
QUIET_S = 0.02  # the pause for an agent that floods its output, so that the node can do other things
SPARE_DISK = 256 * 1024 * 1024  # bytes that agents leave free

Report = Callable[[msgspec.Struct], None]


class Notifier:
    """Lets tasks wait for conditions on plain attributes. Code that changes such an attribute must call `notify`."""

    def __init__(self) -> None:
        self._waiting = trio.lowlevel.ParkingLot()

    def notify(self) -> None:
        """Wake all waiting tasks to recheck their conditions."""
        if self._waiting:
            self._waiting.unpark_all()

    async def until(self, condition: Callable[[], object]) -> None:
        """Return once `condition` is true."""
        while not condition():
            await self._waiting.park()

    async def within(self, seconds: float, condition: Callable[[], object]) -> bool:
        """Wait up to `seconds` for `condition`, and return whether it is true."""
        with nullcontext() if seconds == math.inf else trio.move_on_after(max(0.0, seconds)):
            await self.until(condition)
        return bool(condition())


class Host:
    """The resources that all agents of a node share. `report` sends a notice to the node without blocking."""

    def __init__(self, directory: Path, chunks: ChunkStore, report: Report, call_server: CallServer | None) -> None:
        self.directory = directory
        self.private = directory / ".private"
        self.chunks = chunks
        self.report = report
        self.call_server = call_server
        self.launcher = Launcher()
        self.streams = StreamPacer(report)
        self.trash = Trash(self.private / "trash")
        self.cache = Cache(self.private, self.trash)
        self.interrupted = Interrupted(self.private / "interrupted", self.trash, self.cache)
        self.workspaces = KeptWorkspaces(self.private / "workspaces", self.trash, self.cache)
        self.warm = WarmWorkspaces()
        self.images = store.ImageStore(self.private / store.DIRECTORY, self.trash, self.launcher)
        self.recovered: list[RunEnded] = []  # reports of interrupted runs, kept until the node listens
        self.failures: Counter[str] = Counter()  # agent processes that crashed or could not start, by type

    def workspace(self, name: str, keeps: Retention) -> Workspace:
        side = self.private / "agents" / name
        return Workspace(self.directory / name, side, self.chunks, self.trash, keeps)

    def clean_up(self, recovering: Container[str] = ()) -> None:
        """Remove the task files left over from before the node restarted. This call blocks.

        The files of pools that no longer exist are removed too. `recovering` contains the names of agents that
        recover their own interrupted runs. If such an agent has a run to recover, its files are left in place.
        """
        self.workspaces.load()
        self.images.load()
        with suppress(OSError, ZenmeshError):
            self.interrupted.load()
        with suppress(OSError, ZenmeshError):
            self.trash.take(self.private / "pools")
        for side in self.private.glob("agents/*"):
            if side.name in recovering and has_note(side):
                continue
            with suppress(OSError, ZenmeshError):  # an agent that needs this directory reports the error
                workspace = self.workspace(side.name, Retention.WORK)
                for space in (workspace, *TaskWorkspace.interrupted_in(workspace)):
                    space.keep_attempt(self.interrupted)
                workspace.reset()
                self.trash.take(side)


class PoolContext:
    """The resources that the agents of one pool share."""

    has_remote_gateway = False

    def __init__(self, host: Host, pool: Pool, sandbox: Sandbox) -> None:
        self.host = host
        self.directory = host.private / "pools" / os.urandom(4).hex()
        knows = self.directory / "knows"
        self.setup = Setup(pool=pool, sandbox=sandbox, directory=host.directory, shared=host.private, knows=knows)
        self.gateway = Gateway(pool) if uses_gateway(pool) or pool.type == CHECKER else None
        self.starts = StartQueue()
        self.is_on_trial = False  # its code is being tested, and the deployment reports any failure
        self.requests: list[Lack] = []  # the most recent unmet project requirements
        self.trees = KeptTrees(self.directory / "trees", host.trash, pool, host.cache, pool.closed and has_filter())
        self.own = None
        if pool.works_on:
            from lending.coding.projects.works_on import OwnProject  # most nodes never need it

            self.own = OwnProject(pool, host.chunks, sandbox.hidden)
        self.watch = None
        if pool.project:
            from lending.coding.projects.project_watch import ProjectWatch

            self.watch = ProjectWatch(pool, host.report)
        self._followed = None
        if pool.follow and not pool.works_on:
            from lending.coding.projects.followed import FollowedFiles

            self._followed = FollowedFiles(pool, host.chunks, sandbox.hidden, self.directory / "followed")
        self._project = Path(os.path.expanduser(pool.knows))
        self._copying = trio.Lock()

    def prepare(self) -> None:
        """Create the files and directories that the sandbox mounts for the whole pool. Raises OSError."""
        self.host.private.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_shared_files(self.host.private)
        if self.setup.pool.knows:
            self.setup.knows.mkdir(parents=True, exist_ok=True)

    def note_request(self, lack: Lack) -> None:
        """Record and log a project requirement that this pool does not meet."""
        if lack not in self.requests:
            self.requests = [*self.requests, lack][-MAX_REQUESTS:]
            LOGGER.warning("%s", request_text(self.setup.pool.type, lack))

    async def update_knows(self) -> str:
        """Update the copy of the lender's project, if any, and return its commit. Raises ZenmeshError."""
        setup = self.setup
        if not setup.pool.knows:
            return ""
        try:
            async with self._copying:
                if self._followed is not None:
                    return await in_thread(self._followed.update_copy, setup.knows)
                await in_thread(update_copy, self._project, setup.knows, setup.sandbox.hidden)
                if self.watch is None:
                    return ""
                await self.watch.look()
                return self.watch.seen.commit
        except (OSError, ZenmeshError) as error:
            LOGGER.error("agents of type %s: failed to copy %s: %s", setup.pool.type, setup.pool.knows, error)
            raise ZenmeshError("failed to copy the lender's project: the cause is in the lender's log") from error

    async def pack_knows(self) -> bytes:
        """Update the copy of the lender's project and pack it for a remote agent. Raises ZenmeshError."""
        await self.update_knows()
        async with self._copying:
            return await in_thread(files.snapshot, self.setup.knows, self.host.chunks, LOGGER.debug)


class AgentContext:
    """The directories, log and pool of one agent. The constructor may raise OSError."""

    process_sockets: Path | None = None  # for a task in a shared process: the sockets directory of that process

    def __init__(self, name: str, shared: PoolContext, workspace: Workspace | None = None) -> None:
        shared.prepare()
        self.name = name
        self.shared, self.host, self.setup, self.pool = shared, shared.host, shared.setup, shared.setup.pool
        self.report = self.host.report
        self.workspace = workspace or self.host.workspace(name, self.setup.keeps)
        self.view = self.setup.view(self.workspace)
        self.log = AgentLog(self.host.directory / f"{name}.log")
        self.changes = Notifier()  # notified by this context, its agent, its process and its run
        self.retired = False  # True once the agent accepts no more runs
        self.is_loading = False  # True while the agent's process starts concurrently with writing a run's files

    @property
    def trust(self) -> dict[str, str]:
        """The environment variables that make the agent trust the lender's and the gateway's CA certificates."""
        pool, is_remote = self.setup.pool, self.shared.has_remote_gateway
        return trust_variables(self.pool.index_tokens, GATEWAY_DIR, pool.indexes, pool.allow_hosts, is_remote)

    @property
    def authority(self) -> int:
        """A number that changes with the gateway's CA certificates, which an agent may have loaded at import."""
        gateway = self.shared.gateway
        return 0 if gateway is None or self.pool.coding_agent else gateway.restarts

    async def meet_needs(self, project: Project, sent: bytes | None) -> tuple[Lack, str] | None:
        """Provide the hosts, tools and environment variables that `project` requires.

        These settings apply to all new processes until `leave_image` is called. `sent` is the root chunk ID of the
        files that the borrower sent.

        Return None on success. Otherwise, return the unmet requirements and an error message for the borrower.
        """
        setup = self.shared.setup
        if project.hosts or project.tools:
            is_own = self.pool.type == CHECKER
            allowed = await in_thread(self._consent, project, sent) if is_own else None
            if allowed is not None:
                setup = replace(setup, pool=await in_thread(equipped, self.pool, project, allowed.programs))
            if (lack := await in_thread(lack_in, setup, project)) is not None:
                awaits_consent = is_own and allowed is None
                if not awaits_consent:
                    self.shared.note_request(lack)
                return lack, explained(self.pool.type, lack, awaits_consent)
        self.setup = replace(setup, env=project.env) if project.env else setup
        return None

    def _consent(self, project: Project, sent: bytes | None) -> consent.Consent | None:
        """Return the user's stored consent to the hosts and tools that `project` requires, or None if there is none.

        If the project uses a container image, only the hosts need consent, because the tools come from the image.
        """
        origin = read_root(self.host.chunks.get(sent)).origin if sent else b""
        tools = () if project.image else project.tools
        return consent.given(consent.consent_file(self.host.directory, origin, project.hosts, tools))

    async def use_image(self, name: str, tell: Callable[[str], None]) -> None:
        """Run new processes in the image `name` until `leave_image` is called. Raises ZenmeshError and OSError."""
        root = await self.host.images.hold(self.name, name, self.pool, self.setup.sandbox, tell)
        self.setup = replace(self.setup, image=root)

    def leave_image(self) -> None:
        """Stop using the project's image and settings, so that new processes run on the lender's system."""
        self.host.images.release(self.name)
        self.setup = self.shared.setup

    def retire(self) -> None:
        """Mark the agent as retired, so that it exits after its current run."""
        self.retired = True
        self.changes.notify()

    async def pause(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the agent is retired."""
        await self.changes.within(seconds, lambda: self.retired)

    async def until_loaded(self) -> None:
        """Wait until the agent's process has finished loading, so that it is safe to write files to its home.

        A process that is still loading might execute the borrower's files as soon as they appear. The borrower's code
        could then interfere while the node is writing the remaining files.
        """
        await self.changes.until(lambda: not self.is_loading)

    async def start_preloaded(self) -> Process:
        """Start the pool's command, and preload the vendor's agent if the preset supports that. Raises OSError.

        The agent's directories must be empty.
        """
        preloads = self.pool.preset and PRESETS[self.pool.preset].preloads
        return await self.start((), ZENMESH_EPOCH="1", **({PRELOAD: str(self.view.task)} if preloads else {}))

    async def start(self, prefix: tuple[str, ...] = (), **variables: str) -> Process:
        """Start the pool's command, wrapped in the command `prefix`. Raises OSError."""
        variables |= (trust := self.trust)
        # A long-running agent may create an HTTP client or connect to a database at import, before its first run.
        is_early = self.pool.mode is Mode.LINES and not self.pool.coding_agent and not prefix
        if is_early and (trust or endpoints_of(self.pool)) and self.shared.gateway is not None:
            await self.shared.gateway.prepare_process(self.workspace.sockets)
        command = prefix and self.setup.launch(command=(*prefix, *self.pool.command)).command
        program = self.setup.program(self.workspace, {"ZENMESH_AGENT": self.name, **variables}, command)
        return await self.host.launcher.start(program)

    def count_failure(self) -> None:
        """Record for the metrics that one of the pool's processes has crashed or could not start."""
        self.host.failures[self.pool.type] += 1

    def record_restart(self, failure: str, pause: float) -> None:
        """Count and log the failure of a long-running process that restarts in `pause` seconds."""
        if not self.shared.is_on_trial:
            self.count_failure()
            LOGGER.warning("agent %s: %s; restarting in %.1f s", self.name, self.log.without_quotes(failure), pause)

    async def log_errors(self, process: Process, show: Callable[[str, bytes], None] | None = None) -> None:
        """Copy a process's standard error to the log until end of file. Also pass the output to `show`, if given."""
        async for part in process.errors:
            self.log.write(part)
            if show is not None:
                show("stderr", part)
            if len(part) > READ_BYTES // 2:
                await trio.sleep(QUIET_S)


def first_error(group: BaseException) -> BaseException:
    """Return the first error in a possibly nested exception group."""
    while isinstance(group, BaseExceptionGroup):
        group = group.exceptions[0]
    return group


def is_json(text: bytes) -> bool:
    """Return True if `text` is valid JSON in UTF-8."""
    try:
        msgspec.json.decode(text.decode())
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    return True


class Backoff:
    """The delay before a process is restarted. It doubles after each failure, and resets after a stable run."""

    FIRST_S = 0.1
    LONGEST_S = 60.0

    def __init__(self) -> None:
        self._next = 0.0

    def pause(self, *, proved: bool) -> float:
        """Return the next delay in seconds. If the last process was stable, set `proved` to reset the delay."""
        if proved:
            self._next = 0.0
        pause, self._next = self._next, min(self.LONGEST_S, max(self.FIRST_S, 2 * self._next))
        return pause
