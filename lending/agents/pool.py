"""Manages all of a node's agents: dispatches orders to them, and starts and stops their processes.

    agents = Agents(pools, home / "agents", lambda body: loop.post(Notice(body=body)), chunks)
    loop = NodeLoop(…, workers=agents.workers)
    nursery.start_soon(agents.run)

The node assigns the work; this module only executes its orders. `change` replaces the pools while the node is
running. An agent whose settings changed is retired: it finishes its run with the old settings, and restarts with the
new ones.
"""

from __future__ import annotations

import math
import os
import re
import shutil
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec
import trio

from lending.agents.calls import CallServer
from lending.agents.context import (
    LOGGER,
    SPARE_DISK,
    AgentContext,
    Backoff,
    Host,
    Notifier,
    PoolContext,
    Report,
    first_error,
    is_json,
)
from lending.agents.local_time import local_time
from lending.agents.run.lines import RUN_ENDED, LinesAgent
from lending.agents.run.once import OnceAgent
from lending.agents.run.standby import Standbys
from lending.agents.shared.slot import Slot, SlotGroup
from lending.agents.shared.suspects import Suspects
from lending.common.log import delete_lines
from lending.common.threads import in_thread
from lending.gateway.messages import UpstreamError
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    AllowWarm,
    AnswerCall,
    AnswerEffect,
    AnswerStep,
    CheckDependencies,
    CopyRun,
    DeleteKept,
    DependenciesChecked,
    DropRun,
    Engine,
    ExpectRun,
    FreezeRun,
    Hold,
    KeptDeleted,
    Lack,
    LimitRun,
    Mode,
    Pool,
    PoolsChanged,
    ReportAgents,
    RunCopied,
    RunEnded,
    RunTask,
    StartStandby,
    StopRun,
    TellRun,
    ThawRun,
)
from lending.ray.agent import RayAgent
from lending.ray.cluster import Cluster
from lending.sandbox.images.store import Stored
from lending.sandbox.program import keeps_process
from lending.sandbox.sandbox import Sandbox, is_below
from lending.storage.chunks import ChunkStore
from lending.workspaces.recovery import forget_ended
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.codes import Code
from zenmesh.common import own_files

DISK_S = 0.25  # the interval between checks of the machine, such as its free disk
# More bytes than an agent can write in a second; with this much free, one check per second is enough.
AMPLE_DISK = 4 << 30
ROOM = SPARE_DISK * 5 // 4  # the free space needed before agents accept work again
INODE_BYTES = 64 * 1024  # each free inode counts as this many free bytes, so agents leave 4,096 inodes
FULL = "the lender's disk is nearly full"
OUTDATED = "the lender's node was upgraded and must be restarted"
RETIRED = "it starts again with new settings"
_LOG = re.compile(r".+-\d+\.log(\.1)?")  # matches any agent's log file, including those of removed pools

RunOrder = (
    StopRun | LimitRun | TellRun | AnswerCall | AnswerEffect | AnswerStep | CopyRun | FreezeRun | ThawRun | DropRun
)


@dataclass(slots=True, eq=False)
class _Generation:
    """One version of a pool's settings, and the resources that its agents share. Kept until no agent uses it."""

    settings: object  # everything that a running process depends on
    shared: PoolContext
    standbys: Standbys | None
    cluster: Cluster | None
    users: set[str] = field(default_factory=set)
    groups: dict[int, SlotGroup] = field(default_factory=dict)  # by `Pool.process_of`
    suspects: Suspects = field(default_factory=Suspects)


class Agents:
    """Runs the agents of `pools` under `directory`.

    `report` sends notices to the node, `chunks` stores tasks' directories, `sandbox` isolates the agents, and
    `call_server` serves tasks' sockets. A Ray worker provides its own `make_shared`.
    """

    def __init__(
        self,
        pools: Sequence[Pool],
        directory: Path,
        report: Report,
        chunks: ChunkStore,
        sandbox: Sandbox | None = None,
        call_server: CallServer | None = None,
        make_shared: Callable[[Host, Pool, Sandbox], PoolContext] = PoolContext,
    ) -> None:
        self.pools = tuple(pools)
        self.sandbox = sandbox or Sandbox()
        self._host = Host(directory, chunks, self._report, call_server)
        self._tell = report
        self._make_shared = make_shared
        self._nursery: trio.Nursery | None = None
        self._changes = Notifier()
        self._current: dict[str, _Generation] = {}  # by type
        self._generations: set[_Generation] = set()  # including earlier ones whose agents are finishing their runs
        self._wanted: dict[str, _Generation] = {}  # by agent
        self._kept: set[str] = set()  # agents for which `_keep` is running
        self._delete, self._deletions = trio.open_memory_channel[DeleteKept](math.inf)
        self._emptying = trio.Lock()
        self._standby_turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)  # generations share a directory
        self._agents: dict[str, OnceAgent | LinesAgent | RayAgent] = {}
        self._groups: set[SlotGroup] = set()  # of all generations, until their processes have exited
        self._agent_of: dict[str, str] = {}  # by run, for the latest run of each agent
        self._run_of: dict[str, str] = {}  # the inverse
        self._gone: dict[str, AgentGone] = {}  # agents that cannot work
        # Agents whose pool the node does not know yet, with the first report of each. See `start_early`.
        self._early: dict[str, AgentReady | AgentGone | None] = {}
        self._epochs: dict[str, int] = {}  # the highest epoch in the orders for each agent
        self._full = False  # the disk is full, so no agent accepts work
        self._outdated = False  # zenmesh's files have changed, so no agent accepts work
        self._covered: list[int] = []  # the inodes of the files that running sandboxes hide
        self._utc_offset_s = time.localtime().tm_gmtoff

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Callable[[Any], None]]:
        """The handlers for the node's orders, keyed by order type. The handlers never block."""
        of_runs = (
            StopRun,
            LimitRun,
            TellRun,
            AnswerCall,
            AnswerEffect,
            AnswerStep,
            CopyRun,
            FreezeRun,
            ThawRun,
            DropRun,
        )
        return {
            ReportAgents: self._report_agents,
            CheckDependencies: self._check_dependencies,
            ExpectRun: self._expect_run,
            StartStandby: self._start_standby,
            RunTask: self._run_task,
            DeleteKept: self._delete.send_nowait,
            AllowWarm: lambda order: self._host.warm.allow(order.allowed),
            **dict.fromkeys(of_runs, self._steer_run),
        }

    async def run(self) -> None:
        """Run the agents until cancelled. All agent processes have exited by the time this returns."""
        try:
            if self._host.private.exists():
                coding = [name for pool in self.pools if pool.coding_agent for name in pool.agents()]
                await in_thread(self._host.clean_up, coding)
            async with trio.open_nursery() as self._nursery:
                self._apply()
                self._nursery.start_soon(self._empty_trash)
                self._nursery.start_soon(self._serve_deletions)
                self._nursery.start_soon(self._host.cache.serve)
                self._nursery.start_soon(self._host.streams.serve)
                await self._watch_machine()
        finally:
            self._nursery = None
            with trio.CancelScope(shield=True):
                await self._host.launcher.close()

    def change(self, pools: Sequence[Pool], sandbox: Sandbox, blocked: tuple[str, ...] = ()) -> None:
        """Replace the pools. Running tasks continue, except those of `blocked` swarms."""
        self.pools, self.sandbox = tuple(pools), sandbox
        if own_files.look():
            self._heed_upgrade()
        self._apply()
        self._host.warm.recall_all()
        self._tell(local_time(int(time.time())))  # a node that started without pools has not requested it
        self._tell(PoolsChanged(pools=self.pools, blocked=blocked))
        self._report_held()
        for name in self._early.keys() & self._wanted.keys():
            del self._early[name]
            self._wanted[name].shared.is_on_trial = False
            if state := (name in self._agents and self._agents[name].ready) or self._gone.get(name):
                self._report(state)
        for agent in self._agents.values():
            if isinstance(agent, RayAgent) and self._nursery is not None:
                self._nursery.start_soon(agent.retire_if_outdated)

    def start_early(self, pool: Pool, sandbox: Sandbox) -> bool:
        """Start the first agent of a new pool, without telling the node. Return False if that is not possible.

        The agent keeps its process if the next `change` adds the pool, and is retired otherwise.
        """
        name = next(iter(pool.agents()), "")
        if self._nursery is None or self._refusal() or not name or name in self._kept:
            return False
        self._wanted[name] = self._current[pool.type] = self._generation(pool, self._nursery, sandbox)
        self._wanted[name].shared.is_on_trial = True
        self._early[name] = None
        self._kept.add(name)
        self._nursery.start_soon(self._keep, name)
        return True

    async def wait_for_early(self, pool: Pool) -> AgentReady | AgentGone | None:
        """Wait for the first report of the agent from `start_early`. Return None if the agent was retired."""
        name = next(iter(pool.agents()))
        await self._changes.until(lambda: name not in self._wanted or self._early[name])
        return self._early.get(name)

    def stop_early(self, type_: str) -> None:
        """Retire the agent of this type that `start_early` has started, if there is one."""
        for name in self._early:
            if name in self._wanted and self._wanted[name] is self._current.get(type_):
                del self._wanted[name], self._current[type_]
                if name in self._agents:
                    self._agents[name].context.retire()
                self._changes.notify()

    async def wait_until_running(self) -> None:
        await self._changes.until(lambda: self._nursery is not None)

    def code_versions(self) -> set[str]:
        """Return the `code_version` of every pool, including replaced pools whose agents are still running."""
        pools = (*self.pools, *(generation.shared.setup.pool for generation in self._generations))
        return {pool.code_version for pool in pools}

    async def wait_for_code_change(self, versions: set[str]) -> None:
        """Wait until the code versions in use differ from `versions`."""
        await self._changes.until(lambda: self.code_versions() != versions)

    def count_failures(self, pool: Pool) -> int:
        """Return how many times a process of the pool has crashed or could not start."""
        return self._host.failures[pool.type]

    def count_failing(self, pool: Pool) -> int:
        """Return how many of the pool's processes currently cannot accept tasks because of an error."""
        if pool.hold is Hold.REFUSED:
            return pool.count
        gone = filter(None, map(self._gone.get, pool.agents()))
        return len({pool.process_of(one.agent) for one in gone if not one.code})

    def upstream_errors(self) -> dict[str, UpstreamError]:
        """Return the latest model server error for each agent type. A later successful response clears the error."""
        gateways = {type_: generation.shared.gateway for type_, generation in self._current.items()}
        return {type_: one.trouble for type_, one in gateways.items() if one and one.trouble}

    def refused_packages(self) -> dict[str, UpstreamError]:
        """Return the latest "access denied" error from a package index, for each agent type.

        A later successful download clears the error.
        """
        gateways = {type_: generation.shared.gateway for type_, generation in self._current.items()}
        return {type_: one.refused_package for type_, one in gateways.items() if one and one.refused_package}

    def project_problems(self) -> list[str]:
        """Return current errors in the lender's own projects, such as a failure to read files or fetch a branch."""
        projects = (one for pool in self._current.values() for one in (pool.shared.own, pool.shared.watch))
        return [project.problem for project in projects if project and project.problem]

    def refused_hosts(self, type_: str) -> list[str]:
        """Return the hosts that the gateway blocked for a pool's tasks."""
        gateway = self._current[type_].shared.gateway if type_ in self._current else None
        return gateway.refused.hosts if gateway else []

    def requests(self, type_: str) -> list[Lack]:
        """Return the project requirements that the pool has failed to meet since the pool's settings last changed."""
        return self._current[type_].shared.requests if type_ in self._current else []

    def gateway_notes(self, type_: str) -> list[str]:
        """Return notes about what a pool's gateway removed from model requests, and usage that it could not count."""
        gateway = self._current[type_].shared.gateway if type_ in self._current else None
        return gateway.omissions.notes if gateway else []

    def stored_images(self, pool: Pool) -> list[Stored]:
        """Return the unpacked images that the tasks of a pool may use."""
        return self._host.images.rows(pool)

    def on_ray(self, type_: str) -> list[RayAgent]:
        """Return a pool's agents that currently have a Ray worker."""
        agents = (agent for agent in self._agents.values() if isinstance(agent, RayAgent))
        return [agent for agent in agents if agent.started and agent.context.pool.type == type_]

    # pools

    def _apply(self) -> None:
        """Start any agents that the pools are missing, and retire the agents whose settings are outdated."""
        if self._nursery is None or self._outdated:
            return
        self._covered = _inodes(self.sandbox.hidden)
        self._host.cache.configure(self.pools)
        self._host.images.configure(self.pools)
        pools = [pool for pool in self.pools if not pool.hold]
        self._current = {pool.type: self._generation(pool, self._nursery, self.sandbox) for pool in pools}
        self._wanted = {name: self._current[pool.type] for pool in pools for name in pool.agents()}
        for name, agent in self._agents.items():
            if name not in self._wanted or self._wanted[name].shared is not agent.context.shared:
                agent.context.retire()
                if agent.ready:
                    agent.ready = None
                    self._report(AgentGone(agent=name, reason=RETIRED, code=Code.AGENT_RESTARTING.value))
        for name in self._wanted:
            if name not in self._kept:
                self._kept.add(name)
                self._nursery.start_soon(self._keep, name)
        self._changes.notify()

    def _generation(self, pool: Pool, nursery: trio.Nursery, sandbox: Sandbox) -> _Generation:
        """Return the `_Generation` for `pool`. A new one is created unless the pool's settings are unchanged."""
        directory, covered = self._host.directory, _inodes(sandbox.hidden)
        if not is_below(directory, sandbox.hidden):  # no agent sees another's files
            sandbox = replace(sandbox, hidden=(*sandbox.hidden, directory))
        settings = (without_terms(pool), sandbox, covered)
        generation = self._current.get(pool.type)
        if generation is None or generation.settings != settings:
            shared = self._make_shared(self._host, pool, sandbox)
            cluster = Cluster(pool.address) if pool.engine is Engine.RAY else None
            standbys = Standbys(shared) if pool.standby or shared.setup.stays_warm else None
            generation = _Generation(settings, shared, standbys, cluster)
            self._generations.add(generation)
            nursery.start_soon(self._serve, pool.type, generation)
        return generation

    async def _serve(self, type_: str, generation: _Generation) -> None:
        """Run the background tasks for `generation`, which is one version of a pool's settings.

        The standby processes and the project watcher stop as soon as newer settings replace this version. The gateway
        and the Ray cluster keep running until no agent uses this version.
        """
        async with trio.open_nursery() as helpers:
            if generation.shared.gateway is not None:
                helpers.start_soon(generation.shared.gateway.serve)
            if generation.cluster is not None:
                helpers.start_soon(generation.cluster.serve)
            async with self._standby_turns[type_], trio.open_nursery() as standbys:
                if generation.standbys is not None:
                    standbys.start_soon(generation.standbys.live)
                if generation.shared.watch is not None:
                    standbys.start_soon(generation.shared.watch.serve)
                await self._changes.until(lambda: self._current.get(type_) is not generation)
                standbys.cancel_scope.cancel()
            await self._changes.until(lambda: not generation.users)
            helpers.cancel_scope.cancel()
        await generation.shared.trees.clear()
        with suppress(OSError, ZenmeshError):
            await in_thread(self._host.trash.take, generation.shared.directory)
        self._generations.remove(generation)
        self._changes.notify()

    async def _keep(self, name: str) -> None:
        """Keep an agent running while it belongs to a pool.

        A disk error restarts the agent without stopping the node.
        """
        backoff = Backoff()
        while generation := self._wanted.get(name):
            generation.users.add(name)
            reason = await self._live(name, generation)
            agent = self._agents.pop(name, None)
            if agent is not None and agent.run is not None:
                await agent.run.close()
                error = agent.context.workspace.without_paths(reason)
                self._report(RunEnded(run=agent.run.order.run, error=error, lost=True))
            self._host.images.release(name)
            generation.users.remove(name)
            self._changes.notify()
            if reason:
                LOGGER.error("agent %s: %s", name, reason)
                self._report(AgentGone(agent=name, reason=reason))
                await trio.sleep(backoff.pause(proved=agent is not None and agent.run is not None))
        self._kept.remove(name)
        self._early.pop(name, None)
        self._gone.pop(name, None)

    async def _live(self, name: str, generation: _Generation) -> str:
        """Run one agent until it is retired or fails. Return the reason for the failure, or ""."""
        reason = ""
        try:
            shared = generation.shared
            async with trio.open_nursery() as nursery:
                if generation.cluster is not None:
                    self._agents[name] = RayAgent(AgentContext(name, shared), generation.cluster)
                elif shared.setup.pool.mode is Mode.ONCE:
                    self._agents[name] = OnceAgent(AgentContext(name, shared))
                elif shared.setup.pool.concurrency > 1:
                    self._agents[name] = Slot(name, self._group_for(name, generation), nursery)
                else:
                    self._agents[name] = LinesAgent(AgentContext(name, shared), generation.standbys, nursery)
                await self._agents[name].live()
        except* (OSError, ZenmeshError) as group:
            reason = f"cannot use the agent's directory: {first_error(group)}"
        except* Exception as group:  # agents are untrusted, and must never be able to crash the node
            LOGGER.error("unexpected error in agent %s", name, exc_info=group)
            kind = type(first_error(group)).__name__
            reason = f"unexpected error ({kind}): see the node's log"
        return reason

    def _group_for(self, slot: str, generation: _Generation) -> SlotGroup:
        """Return the shared process of a slot, and start it if necessary.

        After a change of settings, the new process starts while the old one is finishing its tasks. It therefore
        needs other directories, and gets the lowest number that is not in use.
        """
        assert self._nursery is not None, "agents run only while `run` is running"
        pool = generation.shared.setup.pool
        group = generation.groups.get(index := pool.process_of(slot))
        if group is None or group.process.context.retired:
            used = {one.number for one in self._groups if one.process.context.pool.type == pool.type}
            number = min(set(range(1, len(used) + 2)) - used)
            group = generation.groups[index] = SlotGroup(pool.type, number, generation.shared, generation.suspects)
            self._groups.add(group)
            generation.users.add(group.process.context.name)
            self._nursery.start_soon(self._run_group, group, generation)
        return group

    async def _run_group(self, group: SlotGroup, generation: _Generation) -> None:
        await group.live()
        self._groups.remove(group)
        generation.users.remove(group.process.context.name)
        self._changes.notify()

    # deleting what borrowers have left

    async def _serve_deletions(self) -> None:
        async for order in self._deletions:
            try:
                done = await self._delete_kept(order)
            except (OSError, ZenmeshError) as error:
                LOGGER.warning("failed to delete a borrower's files: %s", error)
                done = False
            self._tell(KeptDeleted(done=done))

    async def _delete_kept(self, order: DeleteKept) -> bool:
        """Delete the cached files and logs of the tasks that `order` selects. Return True on success.

        Return False if an agent is still using some of the files, or if the trash cannot be emptied.
        """
        host = self._host
        host.warm.recall_of(order.covers)
        agents = [self._agents.get(name) for name in self._kept if name not in self._gone]
        if any(agent is None or _has_files(agent, order) for agent in agents):
            return False
        remote = [agent for agent in self._agents.values() if isinstance(agent, RayAgent)]
        if not all([await agent.delete(order) for agent in remote]):
            return False
        await host.cache.delete(order.covers)
        for side in host.private.glob("agents/*"):
            agent = self._agents.get(side.name)
            if agent is None or agent.run is None:
                forget_ended(side, order.runs)
        for path in list(host.directory.glob("*.log*")):
            if _LOG.fullmatch(path.name):
                delete_lines(path, order.covers)  # not in a thread, since agents append meanwhile
        of_groups = (log for group in self._groups for log in group.logs)
        for log in (*(agent.context.log for agent in self._agents.values()), *of_groups):
            log.headed = ""
        async with self._emptying:
            return await in_thread(host.trash.empty)

    # the machine

    async def _empty_trash(self) -> None:
        trash = self._host.trash
        while True:
            await self._changes.until(lambda: trash.filled)
            async with self._emptying:
                await in_thread(trash.empty)

    async def _watch_machine(self) -> None:
        free = 0
        while True:
            await self._changes.until(lambda: self._kept)
            await trio.sleep(_until_next_check(free, self.sandbox.hidden))
            free = _free_disk(self._host.directory) if self._host.directory.exists() else SPARE_DISK
            self._heed_disk(free)
            if own_files.have_changed():
                self._heed_upgrade()
            if self._full:
                self._host.cache.clear()
            if self._host.trash.filled:
                self._changes.notify()
            if _inodes(self.sandbox.hidden) != self._covered:  # a key file was replaced, so no mount hides it
                self._apply()
            if time.localtime().tm_gmtoff != self._utc_offset_s:
                self._report_agents(ReportAgents())

    def _heed_disk(self, free: int) -> None:
        """Abort runs and refuse tasks while the disk is nearly full, because a failed write would stop the node."""
        if free < SPARE_DISK:
            for agent in self._agents.values():
                if agent.run is not None and agent.run.working:
                    agent.run.abort(FULL)
        full = free < (ROOM if self._full else SPARE_DISK)
        if full != self._full:
            self._full = full
            if full:
                self._host.warm.recall_all()
                mib, directory = SPARE_DISK >> 20, self._host.directory
                LOGGER.error(
                    "agents are not accepting tasks: less than %d MiB is free on the disk that holds %s",
                    mib,
                    directory,
                )
            self._report_agents(ReportAgents())

    def _heed_upgrade(self) -> None:
        """Stop accepting new tasks, because zenmesh has been upgraded on disk while the node is running.

        New agent processes would run a different version from the node. Tasks that are already running continue.
        """
        if not self._outdated:
            self._outdated = True
            self._host.warm.recall_all()
            self._report_agents(ReportAgents())

    def _refusal(self) -> str:
        """Return why agents are not accepting work, or an empty string."""
        if self._outdated:
            return OUTDATED
        return FULL if self._full else ""

    def _report(self, body: msgspec.Struct) -> None:
        if isinstance(body, AgentReady) and (refusal := self._refusal()):
            body = AgentGone(agent=body.agent, reason=refusal)
        match body:
            case RunEnded(files_size=0) if body.files or body.output_files:
                body = msgspec.structs.replace(body, files_size=self._size_of(body))
            case AgentGone(agent=name):
                self._gone[name] = body
            case AgentReady(agent=name):
                self._gone.pop(name, None)
        if isinstance(body, AgentReady | AgentGone) and body.agent in self._early:
            self._early[body.agent] = self._early[body.agent] or body
            self._changes.notify()
        else:
            self._tell(body)

    def _size_of(self, ended: RunEnded) -> int:
        with suppress(OSError, ZenmeshError):
            return sum(files.size_of(root, self._host.chunks) for root in (ended.files, ended.output_files) if root)
        return 0

    # orders

    def _report_agents(self, order: ReportAgents) -> None:
        zone = local_time(int(time.time()))
        self._utc_offset_s = zone.utc_offset_s
        self._report(zone)
        for watch in filter(None, (generation.shared.watch for generation in self._current.values())):
            self._report(watch.seen)
        while self._host.recovered:
            self._report(self._host.recovered.pop())
        for agent in self._agents.values():
            if agent.ready:
                self._report(agent.ready)
        for gone in list(self._gone.values()):
            self._report(gone)
        self._report_held()

    def _report_held(self) -> None:
        for pool in self.pools:
            code = Code.AGENT_STARTING.value if pool.hold is Hold.UNCHECKED else ""
            for name in pool.agents() if pool.hold else ():
                self._tell(AgentGone(agent=name, reason=str(pool.hold), code=code))

    def _check_dependencies(self, order: CheckDependencies) -> None:
        if remote := self.on_ray(order.type):
            remote[0].check(order)
            return
        generation, missing = self._current.get(order.type), order.dependencies
        if generation is not None and generation.cluster is None:
            missing = generation.shared.setup.missing(missing)
        self._report(DependenciesChecked(check=order.check, missing=missing))

    def _expect_run(self, order: ExpectRun) -> None:
        generation, agent = self._wanted.get(order.agent), self._agents.get(order.agent)
        if generation is not None and generation.shared.gateway is not None:
            generation.shared.gateway.expect(order.run, comes=order.comes)
        if isinstance(agent, LinesAgent):
            agent.expect(order)
            if not keeps_process(agent.context.pool):
                agent.context.shared.trees.expect(order, self._host.chunks)

    def _start_standby(self, order: StartStandby) -> None:
        generation = self._current.get(order.type)
        if generation is None or generation.standbys is None or generation.cluster is not None or self._refusal():
            return
        generation.standbys.ask_early()
        if generation.shared.gateway is not None:
            generation.shared.gateway.linger()

    def _run_task(self, order: RunTask) -> None:
        agent = self._agents.get(order.agent)
        # A coding agent's adapter runs from zenmesh's installed files.
        if agent is not None and agent.context.pool.coding_agent and own_files.look():
            self._heed_upgrade()
        if agent is None:
            error = f"agent {order.agent} not found"
        elif refusal := self._refusal():
            error = refusal
        elif not order.raw and order.input_files is None and not is_json(order.input):
            error = "the task's input is not valid JSON"
        elif not agent.ready:
            error = f"agent {order.agent} is not ready for a new task"
        elif order.epoch < self._epochs.get(order.agent, 0):
            error = f"agent {order.agent} has migrated, so this request from its previous owner is stale"
        else:
            self._epochs[order.agent] = order.epoch
            agent.context.log.flush()
            agent.context.log.owner = order.owner
            if agent.context.shared.gateway is not None:
                agent.context.shared.gateway.expect(order.run)
            self._agent_of.pop(self._run_of.get(order.agent, ""), None)
            self._agent_of[order.run], self._run_of[order.agent] = order.agent, order.run
            agent.begin(order)
            return
        self._expect_run(ExpectRun(agent=order.agent, run=order.run, comes=False))
        self._report(RunEnded(run=order.run, error=error, lost=True))
        if agent is not None and agent.ready:  # the node expects a ready report after each run
            self._report(agent.ready)

    def _steer_run(self, order: RunOrder) -> None:
        agent = self._agents.get(self._agent_of.get(order.run, ""))
        if isinstance(agent, Slot):
            agent = agent.alone or agent
        if agent is not None and (agent.run is None or agent.run.order.run != order.run):
            agent = None
        run = agent.run if agent else None
        mover = agent if isinstance(agent, LinesAgent) else None
        match order:
            case StopRun() if run and order.kill_reason:
                run.abort(order.kill_reason)
            case StopRun() if run:
                run.stop(is_failure=order.is_failure)
            case LimitRun() if run:
                run.limit(order.max_tokens, order.quota, order.allowed)
            case AnswerCall() if run and run.socket:
                run.socket.answer(order)
            case TellRun() if run:
                run.tell(order)
            case AnswerEffect() | CopyRun() | FreezeRun() | ThawRun() | DropRun() if isinstance(agent, RayAgent):
                agent.steer(order)
            case AnswerStep() if isinstance(agent, RayAgent):
                agent.steer(order)
            case AnswerStep() if run:
                run.steps.answer(order)
            case AnswerEffect() if mover:
                mover.answer(order)
            case CopyRun() if mover:
                mover.copy()
            case FreezeRun() if mover:
                mover.freeze()
            case ThawRun() if mover:
                mover.thaw()
            case DropRun() if mover:
                mover.drop()
            case CopyRun() | FreezeRun():
                self._report(RunCopied(run=order.run, error=RUN_ENDED, final=isinstance(order, FreezeRun)))


def _has_files(agent: OnceAgent | LinesAgent | RayAgent, order: DeleteKept) -> bool:
    """Return True if the agent has files that `order` asks to delete, or if its task may create such files."""
    context = agent.context
    if agent.run is not None and order.covers(agent.run.order.owner):
        return True
    if isinstance(agent, RayAgent) or keeps_process(context.pool):
        return False
    owner = context.workspace.owner
    return bool(context.pool.coding_agent) if owner is None else order.covers(owner)


def _inodes(paths: Sequence[Path]) -> list[int]:
    inodes = []
    for path in paths:
        with suppress(OSError):
            inodes.append(os.stat(path).st_ino)
    return inodes


def _until_next_check(free: int, hidden: Sequence[Path]) -> float:
    """Return the number of seconds until the node next checks its free disk space and its `hidden` paths.

    `hidden` lists the paths that the sandbox hides from agents. The delay is `DISK_S` in two cases:

    - Disk space is low.
    - One of the paths is not a directory. If a hidden file is replaced, agents can read it until the next check.

    In all other cases, the check runs at the next whole second, when the node's event loop wakes up anyway.
    """
    if free <= AMPLE_DISK or not all(map(os.path.isdir, hidden)):
        return DISK_S
    return 1 - time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) % 1


def _free_disk(directory: Path) -> int:
    """Return the free disk space in bytes, reduced if the file system would run out of inodes first."""
    free, disk = shutil.disk_usage(directory).free, os.statvfs(directory)
    return min(free, disk.f_favail * INODE_BYTES) if disk.f_files else free


def without_terms(pool: Pool) -> Pool:
    """Return a copy of `pool` without the settings that only the node uses, such as prices and quotas.

    Pools are compared in this form, so that changing those settings does not restart any agent.
    """
    count = min(pool.count, 2) if pool.standby else 0  # the paths of standbys differ if count is 1
    longest_s = pool.max_duration_s if pool.preset else 0  # a preset uses this as its agent's command timeout
    pool = replace(pool, count=count, cost_milli=0, tags=(), max_duration_s=longest_s, keep_mib=0)
    pool = replace(pool, sets_concurrency=False, about="", review_days=0, notify=(), blocked=())
    pool = replace(pool, declared=False, force=False, has_default_borrowers=False, exempt=(), uses_model=True)
    pool = replace(pool, hosted=False, subtask_depth=0, memory_prefix="", topic_prefix="", requests_per_day=0)
    return replace(pool, lend_to=(), move_to=None, tokens_per_day=0, usd_per_day=0, unpriced_quota=0, available="")
