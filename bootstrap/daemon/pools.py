"""Prepares a home's agent pools for the node: resolves their program paths and sets up their sandbox."""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from msgspec import Struct

from bootstrap.daemon.declared_pools import DeclaredPoolHealth
from bootstrap.daemon.hosting_check import check_hosting, fleet_names, new_outsiders
from bootstrap.daemon.open_files import allow_open_files
from bootstrap.daemon.pools_file import with_declared
from bootstrap.daemon.releases.deployment import Deployment, settings_of
from bootstrap.daemon.releases.early_start import start_early
from bootstrap.daemon.releases.release_check import ReleaseCheck, refusal_of
from bootstrap.daemon.releases.source_watch import SourceWatch
from bootstrap.daemon.releases.startup import scratch_agent
from bootstrap.daemon.releases.store import ReleaseStore
from bootstrap.daemon.releases.waiting_tasks import Execute, TasksUnavailable
from bootstrap.daemon.worker_code import function_of
from bootstrap.home.config import MAX_AGENTS, Config
from bootstrap.home.home import Home
from bootstrap.home.kept_borrowers import kept_notes, narrow_kept, with_kept
from bootstrap.home.socket_path import socket_directory
from lending.agents.calls import CallServer
from lending.agents.context import Report
from lending.agents.pool import Agents
from lending.gateway.control import has_open_gateway, open_gateway_warning
from lending.gateway.private.tokens import IndexToken
from lending.gateway.refused import allow_command
from lending.protocol.borrower.leases.trust import TrustConfigured
from lending.protocol.effects.agent_io import AgentReady, Engine, Hold, Pool, SchemaDeployed
from lending.protocol.effects.check_io import CheckerStarted, StartChecker
from lending.protocol.effects.notify_io import NotifyConfigured
from lending.protocol.lender.entitlement import hosting_advice
from lending.ray.agent import RayAgent
from lending.ray.cluster import ray_secrets
from lending.sandbox.images.pulling import INSTALL, missing_programs
from lending.sandbox.images.store import Stored, limit_of
from lending.sandbox.needs import remedy_for, request_text
from lending.sandbox.platforms import Platform, platform_of
from lending.sandbox.processes import script_of
from lending.sandbox.sandbox import Sandbox, find_sandbox
from lending.storage.chunks import ChunkStore
from mesh.api import sockets
from mesh.api.server import serve_calls
from mesh.protocol.commands import Failure, FailureKind, GetStatus, Outcome, Success
from mesh.runtime.loop import Worker
from mesh.runtime.reporting import LOGGER
from wire.errors import ConfigError, UsageError, ZenmeshError
from zenmesh.codes import Code, Coded
from zenmesh.coding.images.names import ANY
from zenmesh.common import own_files
from zenmesh.common.checker import CHECKER

if TYPE_CHECKING:  # importing the module costs nearly 1 MB
    from zenmesh.results import PoolImages, PoolStatus, Reloaded

CALL_SERVER = CallServer(sockets.listen, serve_calls)
# The checker pool's program does nothing, so only the setup and check commands run. `zenmesh lend` can change its
# limits.
BUILT_IN = Pool(
    type=CHECKER,
    command=("true",),
    closed=True,
    runs_code=True,
    lend_to=(),
    max_duration_s=1800,
    memory_mib=4096,
    disk_mib=10240,
    max_processes=512,
    images=(ANY,),  # only this swarm's own tasks can request an image
)
_CHECKS_BY = BUILT_IN.command, BUILT_IN.mode, True, True
RECHECK_S = 5.0  # the first pause before a refused pool is checked again; it doubles each time
MAX_RECHECK_S = 60.0


class Pools:
    """The agent pools of a running node. The constructor raises ConfigError if a pool is misconfigured.

    The pools of the pools file, and code that was lent while the node was stopped, are on hold until
    `deploy_declared` has checked them. `check_declared` runs the checks that precede the deployment of the former: it
    returns warnings, or raises ZenmeshError.
    """

    def __init__(
        self,
        home: Home,
        config: Config,
        report: Report,
        chunks: ChunkStore,
        check_declared: Callable[[Home, Config, Pool], list[str]] = lambda home, config, pool: [],
    ) -> None:
        config = with_declared(config)
        self._home = home
        self._chunks = chunks
        self._release_check: ReleaseCheck | None = None  # that of the latest deployment
        self._check_declared = check_declared
        self._health = DeclaredPoolHealth()
        self._report = report
        self._reloading = trio.Lock()
        self._ask, self._asked = trio.open_memory_channel[StartChecker | AgentReady](math.inf)
        self.workers: Mapping[type[Struct], Worker] = {StartChecker: self._ask.send_nowait}
        self._config, self._checks = config, False
        self.notify = config.notify  # a reload updates the node's notify command as well as those of the pools
        self._reloads = 0  # the number of reloads that have been requested
        self._releases = ReleaseStore(home)
        pools, sandbox = self._prepare(config)
        pools = tuple(replace(pool, hold=Hold.UNCHECKED) if pool.declared else pool for pool in pools)
        pools = Deployment(self._releases, sandbox).resume(pools)
        self.agents = Agents(pools, home.agents, self._on_report, chunks, sandbox, CALL_SERVER)
        self._sources = SourceWatch(self._releases, lambda: self.agents.pools)
        self._allow_slots(pools)

    def _allow_slots(self, pools: Sequence[Pool]) -> None:
        if any(pool.concurrency > 1 or pool.declared for pool in pools):
            allow_open_files(self._config, pools)

    def _on_report(self, report: Struct) -> None:
        self._report(report)
        self._health.observe(report)
        if isinstance(report, AgentReady) and report.concurrency > 1 and report.release:
            self._adopt_concurrency(report)

    def _adopt_concurrency(self, ready: AgentReady) -> None:
        """Apply the concurrency that a function declares, if its release was never tested.

        That is the case if the node started with a pool that was added to config.toml by hand.
        """
        pool = next((pool for pool in self.agents.pools if pool.type == ready.type), None)
        if pool and pool.code_version == ready.release and pool.concurrency == 1 and not pool.sets_concurrency:
            self._ask.send_nowait(ready)

    async def _apply_declared(self, ready: AgentReady) -> None:
        release = self._releases.current().get(ready.type)
        if release is None or release.id != ready.release or release.concurrency == ready.concurrency:
            return
        with suppress(ZenmeshError):
            await trio.to_thread.run_sync(release.record_concurrency, min(ready.concurrency, MAX_AGENTS))
        pools = [release.applied_to(pool) if pool.type == ready.type else pool for pool in self.agents.pools]
        self._allow_slots(pools)
        self.agents.change(pools, self.agents.sandbox, self._config.blocked)

    @property
    def blocked(self) -> tuple[str, ...]:
        return self._config.blocked

    @property
    def trusted(self) -> tuple[str, ...]:
        return self._config.trusted

    def with_reloaded(self, config: Config) -> Config:
        """Return `config` with the current values of the settings that a reload updates."""
        own = self._config
        return replace(
            config,
            agents=own.agents,
            notify=self.notify,
            blocked=own.blocked,
            trusted=own.trusted,
            price_table=own.price_table,
        )

    async def serve(self) -> None:
        """Delete unused releases, and start the built-in pool that runs project checks locally when it is needed.

        The node sends `StartChecker` when it first needs to check a task's result.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._remove_unused_releases)
            nursery.start_soon(self._sources.run)
            async for request in self._asked:
                async with self._reloading:
                    if isinstance(request, AgentReady):
                        await self._apply_declared(request)
                    else:
                        self._report(CheckerStarted(problem=await self._start_checker()))

    async def _remove_unused_releases(self) -> None:
        while True:
            async with self._reloading:
                running = self.agents.code_versions()
                await trio.to_thread.run_sync(self._releases.remove_unused, running)
            await self.agents.wait_for_code_change(running)

    async def _start_checker(self) -> str:
        sandbox, pools = self.agents.sandbox, self.agents.pools
        if not sandbox.program:
            sandbox = await trio.to_thread.run_sync(sandbox_of, self._home, self._config)
        if not sandbox.problem and not self._checks:
            self._checks = True
            self.agents.change(self._with_checker(pools), sandbox, self._config.blocked)
        return sandbox.problem

    def _with_checker(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        checker = replace(BUILT_IN, images_mib=limit_of(pools))
        return (*pools, checker) if self._checks and all(pool.type != CHECKER for pool in pools) else pools

    async def deploy_declared(self, get_execute: Callable[[], Execute | None]) -> None:
        """Deploy each pool that is on hold, independently of the others. Return when none is left.

        A refused pool is checked again, because the cause may pass, such as an unfinished task or a database that is
        down. `get_execute` returns the `execute` argument of `reload`.
        """
        await self.agents.wait_until_running()
        pause_s, joins_fleet = RECHECK_S, bool(self._config.secret_file)
        new_check = partial(ReleaseCheck, get_execute, self._chunks, joins_fleet=joins_fleet, verdicts={})
        while True:
            for type_ in list(self._holds()):
                number = self._reloads
                async with self._reloading:
                    if type_ in self._holds():
                        await self._deploy_held(type_, new_check(), number)
            if not self._holds():
                return
            await trio.sleep(RECHECK_S if Hold.UNCHECKED in self._holds().values() else pause_s)
            pause_s = min(2 * pause_s, MAX_RECHECK_S)

    def _code_versions(self) -> dict[str, str]:
        """Return the code that each pool runs. For a pool on hold, that is the release that it ran last."""
        last = {type_: release.id for type_, release in self._releases.current().items()} if self._holds() else {}
        return {pool.type: last.get(pool.type, "") if pool.hold else pool.code_version for pool in self.agents.pools}

    def _list_edited(self, before: Mapping[str, str]) -> list[str]:
        """Return the types whose code has changed since `_code_versions` returned `before`."""
        return [type_ for type_, now in self._code_versions().items() if "" != before.get(type_, "") != now != ""]

    def _holds(self) -> dict[str, Hold]:
        return {pool.type: pool.hold for pool in self.agents.pools if pool.hold}

    async def _deploy_held(self, type_: str, check: ReleaseCheck, number: int) -> None:
        sandbox = self.agents.sandbox
        try:
            pool = next(one for one in pools_of(self._home, self._config, sandbox) if one.type == type_)
            warnings = await self._check(self._config, pool) if pool.declared else []
            async with self._deployment([pool], sandbox, check, number) as deployment:
                pool = await trio.to_thread.run_sync(deployment.deploy_one, pool, pool.declared)
            LOGGER.info("deployed %s%s", type_, f", release {pool.code_version}" if pool.release else "")
            for warning in (*warnings, *check.warnings):
                LOGGER.warning("%s", warning)
        except ZenmeshError as error:
            if number != self._reloads:  # a reload has cancelled the test
                return
            if isinstance(error, TasksUnavailable):  # this says nothing about the code
                LOGGER.warning("%s", error)
                return
            self._health.refuse(type_, str(error))
            pool = next(replace(one, hold=Hold.REFUSED) for one in self.agents.pools if one.type == type_)
            check.schemas.clear()
        self._change([pool if one.type == type_ else one for one in self.agents.pools], sandbox, check)

    async def _check(self, config: Config, pool: Pool) -> list[str]:
        """Run `check_declared`, and name the pool in its warnings and errors."""
        try:
            check = partial(self._check_declared, self._home, config, pool)
            warnings = await trio.to_thread.run_sync(check, abandon_on_cancel=True)  # type: ignore[call-arg]
        except (ZenmeshError, OSError) as error:
            raise UsageError(refusal_of(pool, str(error))) from None
        return [f"agents of type {pool.type}: {warning}" for warning in warnings]

    @asynccontextmanager
    async def _deployment(
        self, pools: Sequence[Pool], sandbox: Sandbox, check: ReleaseCheck, number: int
    ) -> AsyncIterator[Deployment]:
        """Yield a deployment of `pools`, which any reload after `number` cancels. Clean up if it fails."""

        def is_cancelled() -> bool:
            try:
                trio.from_thread.check_cancelled()
            except trio.Cancelled:  # the node is stopping
                return True
            return number != self._reloads  # a worker that hangs at startup must not delay its own fix

        early = partial(start_early, self.agents, sandbox, lambda: number != self._reloads)
        running, fleet = (
            {pool.type: pool for pool in self.agents.pools},
            await self._fleet(pools, check.get_execute()),
        )
        checks = check.check, check.check_ordinary, lambda one: check_hosting(running.get(one.type), one, fleet)
        self._release_check = check
        try:
            yield Deployment(self._releases, sandbox, self.agents.pools, is_cancelled, early, *checks)
        except ZenmeshError:
            for pool in pools:
                self.agents.stop_early(pool.type)
            await trio.to_thread.run_sync(self._releases.remove_unused, self.agents.code_versions())
            raise

    async def _fleet(self, pools: Sequence[Pool], execute: Execute | None) -> set[str]:
        """Return the borrowers for which `pools` need not say whether they are hosted."""
        is_needed = any(pool.lacks_hosting and pool.lend_to for pool in pools)
        status = await execute(GetStatus()) if execute and is_needed else None
        return fleet_names(self._config, status.result if isinstance(status, Success) else {})

    def _change(self, pools: Sequence[Pool], sandbox: Sandbox, check: ReleaseCheck) -> None:
        self._allow_slots(pools)
        self.agents.change(pools, sandbox, self._config.blocked)
        for type_, schema in check.schemas.items():
            self._report(SchemaDeployed(type=type_, schema=schema, revision=check.revisions[type_]))

    def _read_config(self, *, with_pools_file: bool) -> Config:
        """Read config.toml, and if `with_pools_file` is set, the pools file. Otherwise, its pools are kept."""
        own = self._config
        config = replace(self._home.config(), secret_file=own.secret_file, pools_file=own.pools_file)  # options
        return with_declared(config, None if with_pools_file else [pool for pool in own.agents if pool.declared])

    async def reload(
        self, deploy: Sequence[str] | None = None, execute: Execute | None = None, *, force: bool = False
    ) -> Outcome:
        """Apply the pools in the current config.toml, and deploy the edited code of the agent types in `deploy`.

        By default, the pools file is read again too, and the code of all types is deployed. If a file is invalid or
        new code fails to start, nothing changes. `execute` sends a request to the node, and is None if it has no
        tasks yet. `force` overrides a refusal by `ReleaseCheck`.
        """
        check = ReleaseCheck(lambda: execute, self._chunks, force=force)
        number = self._reloads = self._reloads + 1
        if self._release_check is not None:
            self._release_check.cancel()
        async with self._reloading:
            versions = self._code_versions()
            try:
                config = self._read_config(with_pools_file=deploy is None)
                pools, sandbox = await trio.to_thread.run_sync(self._prepare, config)
                if sandbox.problem and self.agents.sandbox.program:
                    message = f"reload cancelled, because agents would lose their sandbox: {sandbox.problem}"
                    return Failure(kind=FailureKind.FAILED, message=message)
                waiting = (one for one in self.agents.pools if deploy is not None and one.hold)
                holds = {one.type: one.hold for one in waiting if one.declared or one.type not in (deploy or ())}
                pools = tuple(replace(pool, hold=holds.get(pool.type)) for pool in pools)
                for pool in (pool for pool in pools if pool.declared and deploy is None):
                    for warning in await self._check(config, pool):
                        LOGGER.warning("%s", warning)
                async with self._deployment(pools, sandbox, check, number) as deployment:
                    pools = await trio.to_thread.run_sync(deployment.deploy, pools, deploy)
            except ZenmeshError as error:
                return Failure(kind=FailureKind.USAGE, message=error.coded_message)
            self._config = config
            old, new = ({pool.type: pool for pool in each} for each in (self.agents.pools, pools))
            self._change(pools, sandbox, check)
            with suppress(ZenmeshError):  # the next reload tries again
                await trio.to_thread.run_sync(narrow_kept, self._home.path, {**dict.fromkeys(old), **new})
            edited = self._list_edited(versions)
            self.notify = self._config.notify
            self._report(NotifyConfigured(bool(self.notify)))
            self._report(TrustConfigured(config.trusted))
        kept = [(old[name], pool) for name, pool in new.items() if name in old]
        changed = [pool.type for before, pool in kept if settings_of(before) != settings_of(pool)]
        result: Reloaded = {
            "added": sorted(new.keys() - old),
            "changed": changed,
            "removed": sorted(old.keys() - new),
        }
        if edited:
            result["code_changed"] = edited
        wanted = {name for pool in pools if pool.type in (deploy or ()) for name in pool.environment}
        if unset := sorted(wanted.difference(os.environ)):
            result["unset_variables"] = unset
        if deploy is None:  # the remaining programs were not tested, so their `ready` message may still declare it
            fleet = await self._fleet(pools, execute)
            for pool in (pool for pool in pools if new_outsiders(old.get(pool.type), pool, fleet)):
                advice = hosting_advice(pool, new_outsiders(old.get(pool.type), pool, fleet))
                check.warnings.append(f"{pool.type} does not set hosted. If its program does not either, {advice}")
        if check.warnings:
            result["schema_warnings"] = check.warnings
        if own_files.have_changed():
            result["needs_restart"] = True
        return Success(result=result)

    def rows(self) -> list[PoolStatus]:
        """Return the sandbox state of each pool, for `status` and `agents`."""
        return [self._row(pool) for pool in self.agents.pools]

    def warnings(self) -> list[str]:
        """Return the warnings about agent pools that `zenmesh status` shows."""
        errors = [*self.agents.upstream_errors().items(), *self.agents.refused_packages().items()]
        failures = [f"agents of type {type_}: {error}" for type_, error in errors]
        failures += self.agents.project_problems()
        lent = (pool.type for pool in self.agents.pools if pool.type != CHECKER)
        failures += (request_text(type_, lack) for type_ in lent for lack in self.agents.requests(type_))
        troubles = (Coded(Code.POOL_TROUBLE, text) for text in (*_missing_tools(self.agents.pools), *failures))
        of_code = *self._health.warnings(self.agents.pools), *self._sources.warnings()
        return [*of_code, *_warnings(self.agents.pools, self.agents.sandbox), *troubles]

    def problem(self) -> str:
        """Return why a pool of the pools file is not serving, or ""."""
        return self._health.problem(self.agents.pools)

    def progress(self) -> str:
        """Return the progress of a deployment's check of the unfinished tasks, or ""."""
        return self._release_check.progress if self._release_check else ""

    def _row(self, pool: Pool) -> PoolStatus:
        row = status_of(pool, self.agents.sandbox, self.agents.on_ray(pool.type))
        if pool.release:
            row["release"] = pool.code_version
        if refused := self.agents.refused_hosts(pool.type):
            row["refused_hosts"] = [{"host": host, "command": allow_command(pool, host)} for host in refused]
        if lacks := self.agents.requests(pool.type):
            row["requests"] = [{"needs": str(one), "remedy": remedy_for(pool.type, one)} for one in lacks]
        if notes := [*kept_notes(pool), *self.agents.gateway_notes(pool.type)]:
            row["notes"] = notes
        listed = next((one for one in self._config.agents if one.type == pool.type and one.images), pool)
        stored = self.agents.stored_images(listed)
        if listed.images and (stored or pool.type != CHECKER):
            row["images"] = images_of(listed, stored, offered=bool(pool.images))
        return row

    def _prepare(self, config: Config) -> tuple[tuple[Pool, ...], Sandbox]:
        sandbox = sandbox_of(self._home, config) if config.agents or self._checks else Sandbox()
        open_gateways = map(open_gateway_warning, filter(has_open_gateway, config.agents))
        for warning in (*_warnings(config.agents, sandbox), *open_gateways):
            LOGGER.warning("%s", warning)
        return self._with_checker(pools_of(self._home, config, sandbox)), sandbox


def _warnings(pools: Sequence[Pool], sandbox: Sandbox) -> list[str]:
    if not sandbox.problem or all(pool.engine is Engine.RAY for pool in pools):
        return []
    advice = f"{sandbox.problem}. To fix this: {sandbox.remedy}"
    if not any(pool.confined for pool in pools) and platform_of() is Platform.CONTAINER:
        advice = "in this container, run only code that you trust"
    return [Coded(Code.NO_SANDBOX, f"agents are not sandboxed and can read this node's keys: {advice}")]


def _missing_tools(pools: Sequence[Pool]) -> Iterator[str]:
    """Yield a warning for each pool with a missing tool, for example one that a version manager removed."""
    for pool in pools:
        if pool.engine is Engine.LOCAL and (lost := [tool for tool in pool.tools if not os.path.exists(tool)]):
            options = (word for tool in pool.tools for word in ("--tool", os.path.basename(tool)))
            command = shlex.join(["zenmesh", "lend", pool.type, *options])
            yield f"agents of type {pool.type}: {lost[0]} no longer exists. To locate it again, run: {command}"


def images_of(pool: Pool, stored: Sequence[Stored], *, offered: bool) -> PoolImages:
    """Describe the images that a pool allows, and which of them are stored locally."""
    missing = missing_programs()
    problem = f"{missing}: install it ({INSTALL}), then run `zenmesh reload`" if missing else "run `zenmesh reload`"
    return {
        "allowed": list(pool.images),
        "stored": {one.name: -(-one.size >> 20) for one in stored},
        "limit_mib": pool.images_mib,
        "problem": None if offered else problem,
    }


def status_of(pool: Pool, sandbox: Sandbox, on_ray: Sequence[RayAgent] = ()) -> PoolStatus:
    """Return the isolation status of a pool's agents. For a Ray pool, report the least isolated worker."""
    if pool.engine is Engine.RAY:
        lack = max((agent.sandbox_problem for agent in on_ray), default="")
        return {
            "type": pool.type,
            "isolation": "none" if lack else "closed" if pool.confined else "open",
            "problem": f"on a Ray worker, {lack}" if lack else None,
            "remedy": "make sure that bubblewrap works on all Ray workers, then run `zenmesh reload`"
            if lack
            else None,
        }
    problem, remedy = (sandbox.problem, sandbox.remedy) if sandbox.problem else (None, None)
    return {"type": pool.type, "isolation": sandbox.isolation(pool).value, "problem": problem, "remedy": remedy}


def sandbox_of(home: Home, config: Config | None = None) -> Sandbox:
    """Return this machine's sandbox, configured to hide the node's secrets from agents.

    The sandbox hides `home`, the home's backup copies, the control socket and all key files. If no sandbox is
    available, the `problem` attribute of the result explains why.
    """
    pools = config.agents if config else ()
    keys = sorted(Path(os.path.expanduser(pool.key_file)) for pool in pools if pool.key_file)
    keys += (Path(os.path.expanduser(IndexToken.parse(one).file)) for pool in pools for one in pool.index_tokens)
    if config and config.secret_file:
        keys.append(Path(config.secret_file).expanduser())
    if any(pool.engine is Engine.RAY for pool in pools):  # with Ray's credentials, an agent could run any code
        keys += ray_secrets()
    return find_sandbox(*dict.fromkeys((home.path, *home.copies(), socket_directory(home.path), *keys)))


@contextmanager
def trial(
    home: Home, config: Config, type_: str, command: tuple[str, ...] | None = None
) -> Iterator[tuple[tuple[str, ...], dict[str, str]]]:
    """Yield the command line and environment for a trial run of a pool's agent in its sandbox.

    The run uses temporary directories. If `command` is given, it runs in place of the agent. Raises ConfigError if
    the pool requires a sandbox that cannot start.
    """
    sandbox = sandbox_of(home, config)
    pool = next(pool for pool in pools_of(home, config, sandbox) if pool.type == type_)
    with scratch_agent(pool, sandbox) as context:
        program = context.setup.program(context.workspace, {"ZENMESH_AGENT": context.name}, tuple(command or ()))
        yield program.command, dict(program.environment)


def pools_of(home: Home, config: Config, sandbox: Sandbox) -> tuple[Pool, ...]:
    """Return the pools in config.toml, with their program paths resolved. Raises ConfigError.

    - A command argument that names a file in the home's `agents/` directory resolves to that file, and `~/` expands
      to the user's home directory.
    - A script with a relative name always resolves to `agents/`, even if the file does not exist. Otherwise, a
      borrower could supply a script with that name.
    - If no sandbox is available, pools that execute borrowers' code are not lent.
    - Each pool includes the access that it kept in an upgrade.
    """
    pools = []
    keys = {pool.key_env for pool in config.agents}
    for pool in (with_kept(home.path, pool) for pool in config.agents):
        if pool.type == CHECKER and (pool.command, pool.mode, pool.runs_code, pool.closed) != _CHECKS_BY:
            raise ConfigError(
                f"agents[{CHECKER}]",
                pool.command[0],
                "this pool runs your checks, so its program and sandbox settings cannot be changed",
            )
        for name in keys.intersection(pool.environment):
            rule = (
                "this variable contains a gateway's API key, which agents must not see: use a different variable for"
                " this pool"
            )
            raise ConfigError(f"agents[{pool.type}].environment", name, rule)
        script = None if pool.runs_code else script_of(pool.command)
        command = tuple(_located(word, home, needed=context == script) for context, word in enumerate(pool.command))
        command = (_without_dots(command[0]), *command[1:])
        shown = [_readable(path, pool, home) for path in pool.readable]
        shown += [_without_dots(path) for path in shown]  # arguments may still use the path as it was written
        tools = tuple(_readable(path, pool, home, "tools") for path in pool.tools)
        search = function_of(command)[1]  # the release replaces these entries, but not the data in `agents/`
        named = [word for word in command if word not in search or home.agents in Path(word).parents]
        shown += [path for word in named if (path := _to_show(word, home))]
        if pool.runs_code and pool.lend_to and sandbox.problem and pool.engine is Engine.LOCAL:
            why = f"no sandbox is available: {sandbox.problem}"
            LOGGER.warning(
                "agents of type %s will not be lent, because they execute borrowers' code and %s", pool.type, why
            )
            pool = replace(pool, lend_to=())
        if pool.type == CHECKER:
            pool = replace(pool, images=pool.images or BUILT_IN.images)
        elif pool.images and missing_programs():  # tasks that need an image then go to other lenders
            pool = replace(pool, images=())
        pools.append(replace(pool, command=command, readable=tuple(dict.fromkeys(shown)), tools=tools))
    return tuple(pools)


def _located(word: str, home: Home, *, needed: bool) -> str:
    """If the command argument `word` names a file, return that file's path. Otherwise, return `word` unchanged.

    If `needed` is true, a relative name is resolved in the home's `agents/` directory even if no such file exists.
    """
    if word.startswith("~/"):
        return os.path.expanduser(word)
    inside = home.agents / word
    return str(inside) if word and not os.path.isabs(word) and (needed or os.path.isfile(inside)) else word


def _without_dots(path: str) -> str:
    """Resolve an absolute path up to its last `..`, so that it can be compared with a sandbox's mounts.

    The rest is not resolved, because a virtual environment's Python must be started through its symlink.
    """
    head, dots, tail = path.rpartition("/../")
    return os.path.join(os.path.realpath(head + dots), tail.lstrip("/")) if dots and os.path.isabs(path) else path


def _readable(path: str, pool: Pool, home: Home, field: str = "readable") -> str:
    found = os.path.expanduser(path)
    if Path(found).resolve().is_relative_to(home.path):
        raise ConfigError(
            f"agents[{pool.type}].{field}",
            path,
            "this path is inside the node's home, which agents cannot access: choose a path outside it",
        )
    return found


def _to_show(word: str, home: Home) -> str:
    """Return the path that the sandbox must expose for the command argument `word`, or "" if there is none.

    This is normally the file that the argument names. For a file under the home's `agents/` directory, the whole
    top-level entry is exposed. For example, `agents/bot/main.py` exposes `agents/bot`.
    """
    path = Path(os.path.normpath(word))
    if home.agents in path.parents:  # the file may not exist yet
        return str(home.agents / path.relative_to(home.agents).parts[0])
    if not path.is_absolute() or not os.path.isfile(path):  # the argument may be a long inline script
        return ""
    return "" if path.resolve().is_relative_to(home.path) else word
