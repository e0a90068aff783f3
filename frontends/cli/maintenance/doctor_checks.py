"""The checks of `zenmesh doctor`. Each is a function that inspects one thing without modifying it.

A check that raises an error is reported as failed. If the node is running, the checks use its status for information
that only the node has (clock offsets to peers, read-only state, addresses). If the node is not running, they test
whether its ports can be bound.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import socket
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass
from datetime import timedelta
from enum import StrEnum
from pathlib import Path
from typing import Any

from bootstrap.daemon.hooks import find_program
from bootstrap.daemon.pools import images_of, pools_of, sandbox_of, status_of
from bootstrap.daemon.pools_file import config_with_all_pools
from bootstrap.daemon.secret_watch import SecretFile
from bootstrap.home.format import home_option
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import ROOT, has_key
from bootstrap.home.ownership import inaccessible_files, make_private
from bootstrap.identity.identity import Outsider, load_membership
from frontends.cli.asking import client_of
from frontends.cli.maintenance.doctor_hosts import host_findings
from frontends.cli.maintenance.doctor_lending import lending_findings
from frontends.cli.maintenance.doctor_machine import Finding, platform_findings, service_findings
from frontends.cli.maintenance.doctor_reach import reach_finding, relay_findings
from frontends.cli.node.health_text import quorum_remedy
from frontends.cli.node.status_text import MAX_NAMED, other_version
from frontends.cli.work.agents import has_failed
from frontends.coding.cli.model_trial import try_model
from lending.gateway.control import key_problem
from lending.gateway.mirrors.names import mirror_problem
from lending.gateway.private.tokens import token_problem
from lending.protocol.effects.agent_io import Engine, Pool
from lending.ray.cluster import ray_problem
from lending.sandbox.images.pulling import missing_programs
from lending.sandbox.images.store import DIRECTORY as IMAGES
from lending.sandbox.images.store import stored_in
from lending.sandbox.processes import obstacle
from mesh.protocol.discovery.clones import CLONE_ADVICE, OTHER_CLONE_ADVICE, fleet_clone_advice
from mesh.protocol.discovery.wall_clock import is_measured
from mesh.runtime.interfaces import Scope, interface_addresses
from mesh.storage.slow_syncs import SLOW_DISK_ADVICE, SLOW_S
from wire.errors import ConfigError, NotRunning, ZenmeshError
from zenmesh.codes import Code, code_in
from zenmesh.coding.images.names import allows
from zenmesh.common.coded_rows import warnings_in

FREE_BYTES = 256 * 1024 * 1024
CLOCK_MS = 1_000
_ISOLATIONS = {
    "closed": "closed. Agents can access only system programs, their own directories, and the hosts that you allow",
    "open": "open. Agents cannot access this home, but can read and write all your other files",
    "none": "none. Agents can read this node's keys, and closed pools are not lent",
}


class State(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one check: its name, its state, what it found, and a suggested fix."""

    name: str
    state: State
    found: str
    advice: str = ""

    def as_dict(self) -> dict[str, str]:
        return {name: str(value) for name, value in asdict(self).items()}


@dataclass(frozen=True, slots=True)
class _Subject:
    home: Home
    status: dict[str, Any] | None  # of the running node
    silence: str = ""  # the error, if the node is running but not responding


def examine(path: Path, *, models: bool = False) -> list[Check]:
    """Run all checks on the home at `path`. If `models` is true, also test the models, which costs tokens."""
    home = Home(path)
    try:
        home.check_format()
    except ConfigError as error:
        return [Check("home", State.FAILED, str(error))]
    make_private(home.path, home.keys)  # as every command does
    try:
        subject = _Subject(home, _status(home))
    except ZenmeshError as error:
        subject = _Subject(home, None, str(error))
    checks: dict[str, Check] = {}
    for examination in (*EXAMINATIONS, *([_models] if models else [])):
        for check in _run_check(examination, subject):
            checks.setdefault(check.found, check)  # report a cause only once, even if it fails several checks
    return list(checks.values())


def _run_check(examination: Callable[[_Subject], Iterator[Check]], subject: _Subject) -> Iterator[Check]:
    name = examination.__name__.removeprefix("_")
    try:
        yield from examination(subject)
    except ZenmeshError as error:
        yield Check(name, State.FAILED, str(error))
    except OSError as error:
        yield Check(name, State.FAILED, error.strerror or str(error))


def _status(home: Home) -> dict[str, Any] | None:
    with contextlib.suppress(NotRunning, ConfigError):
        return _ask(home, "status")
    return None


def _ask(home: Home, operation: str) -> dict[str, Any]:
    return client_of(home, timeout_s=5.0).call(operation)


def _config(subject: _Subject) -> Iterator[Check]:
    config = subject.home.config()
    yield Check("config", State.OK, f"swarm {config.swarm}, profile {config.profile}")
    if config.hook.program:
        yield Check("hook", State.OK, f"{find_program(config)} decides how to vote")


def _keys(subject: _Subject) -> Iterator[Check]:
    membership = load_membership(subject.home, lambda: 0)
    if isinstance(membership, Outsider):
        yield Check(
            "federation", State.WARNING, "this home does not belong to a federation yet", advice=_join_advice(subject)
        )
        return
    identity = membership.identity
    yield Check("keys", State.OK, f"term {identity.term}, federation {membership.genesis.name}")
    if has_key(subject.home.keys, ROOT):
        yield Check(
            "root key",
            State.WARNING,
            f"{subject.home.keys / ROOT.file} is still on this machine",
            advice="move it to safe offline storage: anyone who has it controls the swarm, and the node does not"
            " need it to run",
        )


def _join_advice(subject: _Subject) -> str:
    if subject.home.pending_join():
        return "a join request is pending: see `zenmesh status`. To use a different ticket, run `zenmesh join -`"
    if subject.home.config().secret_file or (subject.status or {}).get("pending_join"):
        return (
            "the node will create or join a federation using its secret: run `zenmesh status` to see which machines"
            " it is waiting for"
        )
    return "run `zenmesh up` to create one, or `zenmesh up --join -` to join one with a ticket"


def _secret(subject: _Subject) -> Iterator[Check]:
    """Check the file that contains the fleet's shared secret.

    If the node is running, the result is taken from its status. Reading the file here could give the wrong answer,
    because the node may use a different --secret-file or run as another user.
    """
    if subject.status is None:
        warnings = SecretFile(subject.home.config().secret_file).warnings()
    else:
        warnings = [*warnings_in(subject.status)]
    for warning in warnings:
        if code_in(warning) == Code.NO_SECRET:
            yield Check("secret", State.FAILED, str(warning))


def _files(subject: _Subject) -> Iterator[Check]:
    path = next(inaccessible_files(subject.home.path), None)
    if path is not None:
        user = f"the node's user (UID {os.geteuid()})"
        yield Check(
            "files",
            State.FAILED,
            f"{path} is not readable and writable by {user}",
            advice=f"make that user the owner of the home: sudo chown -R {os.geteuid()}"
            f" {shlex.quote(str(subject.home.path))}",
        )


def _disk(subject: _Subject) -> Iterator[Check]:
    if os.statvfs(subject.home.path).f_flag & os.ST_RDONLY:
        advice = (
            "this can indicate a failing disk (see `dmesg`): use `zenmesh home export` to save the home elsewhere"
        )
        yield Check("disk", State.FAILED, "the file system is read-only", advice)
        return
    free = shutil.disk_usage(subject.home.path).free
    found = f"{free // (1024 * 1024)} MiB free"
    if free < FREE_BYTES:
        yield Check("disk", State.FAILED, found, advice="free up some space: the node stops if it cannot write")
        return
    yield Check("disk", State.OK, found)
    yield from _disk_speed(subject)


def _disk_speed(subject: _Subject) -> Iterator[Check]:
    """Check for a slow disk by timing a test write, which works even if the node is stopped or stuck.

    Recent slow writes in the node's status are reported too.
    """
    advice = (
        "the node cannot respond while it waits for the disk, so slow writes can look like a network problem:"
        f" {SLOW_DISK_ADVICE}"
    )
    if _sync_s(subject.home) >= SLOW_S and (again := _sync_s(subject.home)) >= SLOW_S:
        yield Check("disk", State.FAILED, f"a single write takes {again:.1f} s", advice)
    elif lately := (subject.status or {}).get("slow_sync_s"):
        found = f"a single write took up to {lately} s in the last few minutes"
        yield Check("disk", State.WARNING, found, advice)


def _sync_s(home: Home) -> float:
    """Return how many seconds it takes to write and fsync one block in the home."""
    with tempfile.TemporaryFile(dir=home.path, prefix=".", suffix=".tmp", buffering=0) as file:
        file.write(bytes(4096))
        began = time.monotonic()
        os.fsync(file.fileno())
        return time.monotonic() - began


def _node(subject: _Subject) -> Iterator[Check]:
    status = subject.status
    if subject.silence:
        yield Check("node", State.FAILED, subject.silence)
        return
    if status is None:
        yield Check("node", State.WARNING, "not running", advice="start it with `zenmesh up`")
        return
    state = State.OK if status["lifecycle"] == "OPERATIONAL" else State.WARNING
    yield Check("node", state, f"{status['lifecycle']}: {status['lifecycle_reason']}")
    for warning in other_version(status):
        yield Check("version", State.WARNING, warning)
    if status["read_only"]:
        yield Check("signing", State.WARNING, str(status["read_only"]))


def _clones(subject: _Subject) -> Iterator[Check]:
    """Report other nodes that appear to be using this node's identity.

    This is a warning rather than a failure. Any member or LAN host can claim to have this node's identity, so a
    failure would let other machines make the health check fail.
    """
    status = subject.status or {}
    for clone in status.get("clones", ()):
        advice = CLONE_ADVICE
        if "fleet" in status:
            is_own = clone["swarm"] == status["swarm"]
            advice = fleet_clone_advice(str(subject.home.path)) if is_own else OTHER_CLONE_ADVICE
        yield Check("clone", State.WARNING, clone["reason"], advice)


def _quorum(subject: _Subject) -> Iterator[Check]:
    status = subject.status
    if status is None or not status.get("quorum"):
        return
    home = subject.home
    if status["lifecycle"] == "INIT":
        advice = (
            f"to move this home to another federation, run {_with_root_key(home, 'join --switch -')} with a ticket,"
            f" or {_with_root_key(home, 'federation create --switch --name NAME')}"
        )
        yield Check("quorum", State.WARNING, "this swarm is not a member of its federation", advice)
    elif "decide" not in status["quorum"]["can"]:
        others = " and invite the other members. They then run `zenmesh join --abandon -`"
        if "fleet" in status:
            others = ", which prints how to bring the remaining machines along"
        advice = (
            f"{quorum_remedy(status)}. If voters are permanently lost, have one member run"
            f" {_with_root_key(home, 'federation create --abandon --name NAME')}{others}. Pools, conversations,"
            " usage, shared values, shared tasks and each remaining swarm's own memory entries are kept"
        )
        errors = [f"{peer['swarm']}: {peer['error']}" for peer in status["peers"] if peer["swarm"] and peer["error"]]
        found = "; ".join([status["quorum"]["reason"], *errors[:MAX_NAMED]])
        yield Check("quorum", State.WARNING, found, advice)


def _with_root_key(home: Home, arguments: str) -> str:
    """Format a suggested command that requires the root key, adding --root-key and --home if they are needed."""
    command = f"zenmesh {arguments}"
    if not has_key(home.keys, ROOT):
        command += " --root-key FILE"
    return f"`{command}{home_option(home.path)}`"


def _agents(subject: _Subject) -> Iterator[Check]:
    config = config_with_all_pools(subject.home)
    if not config.agents:
        return
    sandbox = sandbox_of(subject.home, config)
    pools = pools_of(subject.home, config, sandbox)
    for pool in pools:
        missing = ray_problem() if pool.engine is Engine.RAY else obstacle(*pool.command)
        missing = missing or (key_problem(pool) if pool.key_file else "")  # only the node sees key_env
        missing = missing or token_problem(pool.index_tokens) or mirror_problem(pool.indexes)
        if missing:
            advice = f"fix this, or change the setting in {config.pools_file if pool.declared else 'config.toml'}"
            yield Check("agents", State.FAILED, missing, advice)
        else:
            yield _pool(subject, pool)
    for warning in warnings_in(subject.status or {}):  # the node has its own proxy and certificates
        if warning.code in (Code.POOL_TROUBLE, Code.POOL_REFUSED, Code.SOURCE_CHANGED, Code.NOTIFY_FAILED):
            yield Check("agents", State.WARNING, str(warning))
    running = (subject.status or {}).get("pools")  # a service may have fewer permissions than this shell
    for row in running or [status_of(pool, sandbox) for pool in pools]:
        found = f"{row['type']}: {_ISOLATIONS[row['isolation']]}"
        if row["problem"]:
            yield Check("sandbox", State.WARNING, f"{found}: {row['problem']}", advice=row["remedy"] or "")
        else:
            yield Check("sandbox", State.OK, found)


def _pool(subject: _Subject, pool: Pool) -> Check:
    """Check the health of a pool's agents.

    Problems with agent startup or Ray cluster capacity are detected only if the node is running.
    """
    found, on_ray = f"{pool.slots} of type {pool.type}", pool.engine is Engine.RAY
    rows = _ask(subject.home, "agents")["agents"] if subject.status else []
    rows = [row for row in rows if row["type"] == pool.type]
    if on_ray and pool.count and not rows:
        found += f"; the Ray cluster at {pool.address} cannot be checked until the node is running this pool"
        return Check("agents", State.WARNING, found)
    problems = [row["problem"] for row in rows if row.get("problem")]
    if not problems:
        return Check("agents", State.OK, found)
    failures = [row["problem"] for row in rows if has_failed(row)]
    return Check(
        "agents",
        State.FAILED if failures and len(problems) == len(rows) else State.WARNING,
        f"{found}, {len(problems)} not ready: {(failures or problems)[0]}",
        advice="run `zenmesh agents` to see each agent" + ", and `ray status` to see the cluster" * on_ray,
    )


def _images(subject: _Subject) -> Iterator[Check]:
    """Check that container images can be run, for each pool that allows images.

    If the node is running, its status is used to tell whether the required programs are installed.
    """
    running = {row["type"]: row["images"] for row in (subject.status or {}).get("pools", ()) if "images" in row}
    stored = stored_in(subject.home.agents / ".private" / IMAGES).values()
    for pool in (pool for pool in config_with_all_pools(subject.home).agents if pool.images):
        own = [one for one in stored if allows(pool.images, one.name)]
        row = running.get(pool.type) or images_of(pool, own, offered=not missing_programs())
        found = f"{pool.type} allows {', '.join(row['allowed'])}"
        if row["problem"]:
            yield Check("images", State.FAILED, f"{found}, but cannot run any images", advice=row["problem"])
        else:
            size = f"{sum(row['stored'].values()):,} of {row['limit_mib']:,} MiB"
            yield Check("images", State.OK, f"{found}; {len(row['stored'])} stored locally, using {size}")


def _lending(subject: _Subject) -> Iterator[Check]:
    return _checks_of("lending", lending_findings(config_with_all_pools(subject.home), subject.status or {}))


def _hosts(subject: _Subject) -> Iterator[Check]:
    pools, pid = config_with_all_pools(subject.home).agents, (subject.status or {}).get("pid")
    return _checks_of("hosts", host_findings(subject.home.path, pools, pid))


def _models(subject: _Subject) -> Iterator[Check]:
    config = config_with_all_pools(subject.home)
    pools = [pool for pool in config.agents if pool.model_api]
    if not pools:
        yield Check("model", State.OK, "no agent uses a model")
    for pool in pools:
        tried = try_model(subject.home, config, pool.type)
        found = f"{pool.type}: {tried.problem or 'the model responded'}. The test cost {tried.cost}{tried.caveat}"
        yield Check("model", State.FAILED if tried.problem else State.OK, found, advice=tried.remedy)


def _clock(subject: _Subject) -> Iterator[Check]:
    peers = subject.status["peers"] if subject.status else []
    offsets = {
        peer["swarm"]: peer["clock_offset_ms"]
        for peer in peers
        if peer["clock_offset_ms"] is not None and is_measured(peer["clock_offset_ms"], peer.get("rtt_ms") or 0)
    }
    if not offsets:
        yield Check("clock", State.WARNING, "no connected peer to compare with")
        return
    swarm, worst = max(offsets.items(), key=lambda item: abs(item[1]))
    found = f"differs from {swarm}'s clock by at most {_offset_text(abs(worst))}"
    if abs(worst) <= CLOCK_MS:
        yield Check("clock", State.OK, found)
    else:
        advice = "set up NTP on both machines: other nodes delay writes from a node whose clock is ahead"
        yield Check("clock", State.FAILED, found, advice)


def _offset_text(offset_ms: int) -> str:
    return f"{offset_ms} ms" if offset_ms < 10_000 else str(timedelta(seconds=offset_ms // 1000))


def _ports(subject: _Subject) -> Iterator[Check]:
    if subject.status is not None:
        addresses = ", ".join(subject.status["addresses"])
        peers = subject.status["peers"]
        carried = {peer["carried_by"] for peer in peers} & {member["swarm"] for member in subject.status["members"]}
        if not addresses:
            yield Check("ports", State.FAILED, "not listening on any address that other nodes can reach")
        elif carried and not any(peer["inbound"] and not peer["carried_by"] for peer in peers):
            yield Check(
                "ports",
                State.WARNING,
                f"listening on {addresses}, but no member has connected directly; connections are relayed by"
                f" {carried.pop()}",
                advice="to allow direct connections to this node, open its port in the firewall or forward it on the"
                " router",
            )
        else:
            yield Check("ports", State.OK, f"listening on {addresses}")
    if subject.status is not None or subject.silence:  # the running node holds the ports itself
        return
    for address in subject.home.config().listen:
        _, family, host, _, port = address.split("/")[:5]
        kind = socket.AF_INET6 if family == "ip6" else socket.AF_INET
        try:
            with socket.socket(kind, socket.SOCK_STREAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((host, int(port)))
            yield Check("ports", State.OK, f"{address} is available")
        except OSError as error:
            advice = "stop the process that is using it, or specify another address in config.toml or with --listen"
            yield Check("ports", State.FAILED, f"{address}: {error.strerror}", advice)


def _reach(subject: _Subject) -> Iterator[Check]:
    status = subject.status
    if status is None or "relays" not in status:  # the node is not a member
        return
    yield from _checks_of("relay", relay_findings(status))
    answers = client_of(subject.home, timeout_s=30.0).call("reach")["answers"]
    yield from _checks_of("reach", [reach_finding(status, answers)])


def _mdns(subject: _Subject) -> Iterator[Check]:
    if not subject.home.config().mdns:
        yield Check("mdns", State.OK, "disabled in config.toml")
        return
    problems = subject.status.get("mdns_problems", []) if subject.status else []
    usable = [entry for entry in interface_addresses() if entry.scope is not Scope.LOOPBACK]
    if problems:
        yield Check("mdns", State.WARNING, "; ".join(map(str, problems)))
    elif not usable:
        advice = "connect this machine to a LAN, or specify members with --bootstrap"
        yield Check("mdns", State.WARNING, "no network interface other than loopback", advice)
    else:
        interfaces = ", ".join(sorted({entry.interface for entry in usable}))
        yield Check("mdns", State.OK, f"enabled in config.toml, on {interfaces}")


def _mapping(subject: _Subject) -> Iterator[Check]:
    for warning in warnings_in(subject.status or {}):
        if warning.code == Code.PORT_NOT_MAPPED:
            advice = "forward the port manually and set `announce` to the external address, or use a relay"
            yield Check("router", State.WARNING, str(warning), advice)


def _platform(subject: _Subject) -> Iterator[Check]:
    return _checks_of("platform", platform_findings(subject.home.path))


def _service(subject: _Subject) -> Iterator[Check]:
    return _checks_of("service", service_findings(subject.home.path, config_with_all_pools(subject.home)))


def _checks_of(name: str, findings: Iterable[Finding]) -> Iterator[Check]:
    for one in findings:
        state = State.FAILED if one.failed else State.WARNING if one.advice else State.OK
        yield Check(name, state, one.found, one.advice)


EXAMINATIONS: tuple[Callable[[_Subject], Iterator[Check]], ...] = (
    _config,
    _keys,
    _secret,
    _files,
    _disk,
    _node,
    _clones,
    _quorum,
    _agents,
    _images,
    _lending,
    _hosts,
    _clock,
    _ports,
    _reach,
    _mdns,
    _mapping,
    _platform,
    _service,
)
