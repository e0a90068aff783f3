"""A scenario: a seed, a configuration and a list of actions. Users write, share and replay it as JSON.

A run has two phases. The actions happen in the safety phase (`faults_s`). In the liveness phase, a subset of the
hosts (the core) is healed permanently and must converge within `settle_s`. The other hosts keep their faults.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta, Struct

from chaos.scenarios.actions import AnyAction, Batch, Count, Propose, Refund, Restore, Start, Task
from chaos.scenarios.mistakes import JsonPath, at, expected, located, split, unknown
from chaos.scenarios.roles import GROUPS, OTHERS, ROLES, SINGLE
from chaos.scenarios.submissions import ARGUMENTS, listed
from consensus.governance.actions import from_full_name
from mesh.protocol.config import ProfileName
from wire.errors import UsageError

MAX_SWARMS = 2_000
COST = 50  # per hour, for a costly agent
HOST_LISTS = ("late", "backups", "agents", "costly", "coders", "private", "owners", "projects", "closed", "hosted")
SPARES = "bc"  # the suffixes of backup hosts' names
LIVE_ONLY = ("pools", "check", "config", "lans")  # the fields that need real processes
# These fields are saved only if they are set, to keep the files short.
_RARE = (
    *("projects", "agents_each", "writes_per_minute", "tasks_per_minute", "gossip_writes", *LIVE_ONLY),
    *("autopilot", "rollout", "liar", "shared_per_minute", "keeps_shared_log", "hosted", "upgrades_rules"),
)
_LISTED = 16  # an error message lists up to this many hosts
_ACTIONS = {kind.__struct_config__.tag: kind for kind in get_args(AnyAction)}
# The actions that correspond to the pytest fixture's methods, where the names differ.
_FIXTURE_FAULTS = {"kill": "crash", "isolate": "cut", "partition": "cut", "slow": "link"}


class Policy(StrEnum):
    """The policy that determines how queens vote on proposals in a scenario."""

    APPROVE = "approve"
    REJECT = "reject"
    OPERATORS = "operators"  # only operators vote
    DRAWN = "drawn"  # the seed draws a policy for each queen


class RolloutOrder(StrEnum):
    """The order in which a deployment tool replaces a machine."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class Scenario(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete input of a chaos run: its seed, its configuration and its actions."""

    seed: int
    swarms: int
    actions: tuple[AnyAction, ...] = ()
    name: str = "scenario"
    profile: ProfileName = ProfileName.LAN
    faults_s: int = 60
    settle_s: int = 60
    core: tuple[str, ...] | None = None  # the hosts to heal; None: drawn by the seed
    govern: bool = False  # the queens decide together; otherwise the creator decides alone
    handover: bool = False  # with `govern`: the creator governs when the nodes start, and hands over to them
    policy: Policy = Policy.APPROVE
    votes_to_all: Annotated[int, Meta(ge=0)] = 6  # up to this many voters, votes go to all; above, to the leader
    late: tuple[str, ...] = ()  # swarms that start only once the queens have admitted them
    backups: tuple[str, ...] = ()  # with `govern`: queens with a backup (`spares_of`); listed twice: two backups
    # hosts, and the seconds until their certificates expire
    expire_s: tuple[tuple[str, Annotated[int, Meta(ge=0)]], ...] = ()
    # In blocks; a node that is 1.25 times this far behind uses state sync.
    checkpoint_every: Annotated[int, Meta(ge=1)] = 100
    agents: tuple[str, ...] = ()  # hosts that lend agents to all
    costly: tuple[str, ...] = ()  # hosts whose agents cost COST; the others are free
    coders: tuple[str, ...] = ()  # hosts that lend coding agents to all
    # Hosts whose coding agents can access a project, so borrowers do not receive histories.
    private: tuple[str, ...] = ()
    owners: tuple[str, ...] = ()  # hosts that lend agents on their own projects, and review the changes
    closed: tuple[str, ...] = ()  # hosts that cannot be dialled; a third host relays between two of them
    memo: bool = True  # verify each signature once per run; if False, every node verifies it
    canary: str | None = None  # the name of a bug to inject
    note: str = ""  # why this scenario is kept
    digest: str | None = None  # the trace digest of the run that wrote this file
    format: Literal[1] = 1
    relay: bool = False  # add a relay, and configure s1 to use it
    # The expected number of voters; the hosts start with only a secret.
    expect: Annotated[int, Meta(ge=0, le=100)] = 0
    founders: Annotated[int, Meta(ge=0)] = 0  # with `expect`: how many of the first hosts are started with `--expect`
    agents_each: Annotated[int, Meta(ge=1, le=1_000)] = 2  # at each host of `agents`
    writes_per_minute: Count = 0  # a steady load of all hosts together, beside the actions
    tasks_per_minute: Count = 0  # a steady task load, submitted by every second host
    pools: tuple[dict[str, Any], ...] = ()  # `[[agents]]` tables of config.toml, each with its `hosts`
    check: tuple[str, ...] = ()  # a command that validates the results
    config: dict[str, Any] | None = None  # fields of every node's config.toml
    lans: tuple[tuple[str, ...], ...] = ()  # the hosts of each LAN, if there are several
    projects: tuple[str, ...] = ()  # hosts whose projects answer questions
    gossip_writes: bool = False  # in the simulator: send all batches by gossip instead of on direct links
    autopilot: bool = False  # with `expect`: the hosts are started with `--autopilot`
    rollout: tuple[RolloutOrder, ...] = ()  # with `autopilot`: each entry replaces all voters once, in that order
    liar: str | None = None  # with `rollout`: the host that proposes to remove healthy members
    shared_per_minute: Count = 0  # with `expect`: a steady load of shared tasks, each repeated on random hosts
    keeps_shared_log: bool = False  # the voters keep as many old entries as real ones do, instead of 1 KiB
    hosted: tuple[str, ...] = ()  # swarms that host a refund agent; the other `agents` lend it as an ordinary one
    # In the simulator, whose federations start with older rules: the voters propose the current ones by themselves.
    upgrades_rules: bool = False

    def __post_init__(self) -> None:
        if not 1 <= self.swarms <= MAX_SWARMS:
            raise ValueError(f"swarms: must be between 1 and {MAX_SWARMS}, got {self.swarms}")
        if self.faults_s < 0 or self.settle_s < 0:
            raise ValueError("faults_s and settle_s must not be negative")
        self._check_governance()
        self._check_fleet()
        self._check_work()
        self._check_roles()
        for path, host in self._named_hosts():
            if not self.has_host(host) and not (path[0] == "actions" and host in ROLES):
                raise ValueError(at(self.unknown_host(host, ROLES if path[0] == "actions" else ()), *path))
        if self.lans and sorted(host for lan in self.lans for host in lan) != sorted(self.hosts):
            raise ValueError(at("each host must be on exactly one LAN", "lans"))

    @property
    def hosts(self) -> tuple[str, ...]:
        """The host name of each swarm's original queen: s1, s2, and so on."""
        return tuple(f"s{number}" for number in range(1, self.swarms + 1))

    def with_actions(self, more: Iterable[AnyAction]) -> Scenario:
        """Return a copy of the scenario that also has the actions in `more`."""
        return msgspec.structs.replace(self, actions=in_order([*self.actions, *more]))

    def has_host(self, name: str) -> bool:
        """Return True if `name` refers to an original queen's host, a twin of such a host, or a backup."""
        if queen := re.fullmatch(r"s([1-9][0-9]{0,8})'?", name):
            return int(queen[1]) <= self.swarms
        return any(name in spares for spares in spares_of(self.backups).values())

    def unknown_host(self, name: str, roles: Sequence[str] = ()) -> str:
        """Return the error message for an unknown host name.

        The message lists the valid host names and the given `roles` as choices.
        """
        queens = self.hosts if self.swarms <= _LISTED else (f"s1 to s{self.swarms}",)
        spares = [spare for spares in spares_of(self.backups).values() for spare in spares]
        return unknown("host", name, [*queens, *spares, *roles])

    def _named_hosts(self) -> Iterator[tuple[JsonPath, str]]:
        """Yield each host name or role in the scenario, with the path of the field that contains it."""
        for name in HOST_LISTS:
            yield from (((name, place), host) for place, host in enumerate(getattr(self, name)))
        if self.liar:
            yield ("liar",), self.liar
        yield from ((("expire_s", place), host) for place, (host, _) in enumerate(self.expire_s))
        yield from ((("lans", place), host) for place, lan in enumerate(self.lans) for host in lan)
        for place, pool in enumerate(self.pools):
            yield from ((("pools", place, "hosts"), host) for host in pool.get("hosts", ()))
        for place, action in enumerate(self.actions):
            for name in (*SINGLE, *GROUPS):
                yield from ((("actions", place, name), host) for host in listed(getattr(action, name, None)))

    def cost_of(self, host: str) -> int:
        return COST if host in self.costly else 0

    def _check_fleet(self) -> None:
        if self.autopilot and not self.expect:
            raise ValueError("autopilot requires expect")
        if self.rollout and not (self.autopilot and self.expect + 1 == self.founders <= self.swarms):
            raise ValueError("`rollout` requires `autopilot`, and `founders` must equal `expect` + 1")
        if self.shared_per_minute and not (self.expect and self.agents):
            raise ValueError("shared_per_minute requires expect and agents")
        if self.liar and not self.rollout:
            raise ValueError("liar requires rollout")

    def _check_work(self) -> None:
        if self.tasks_per_minute and not self.agents:
            raise ValueError(
                at("requires at least one host in the agents field to run the tasks", "tasks_per_minute")
            )
        for place, pool in enumerate(self.pools):
            hosts = pool.get("hosts", [])
            if not isinstance(hosts, list) or not all(isinstance(host, str) for host in hosts):
                raise ValueError(at('hosts must be a list, such as ["s2", "s3"]', "pools", place, "hosts"))
        types = list(dict.fromkeys(str(pool["type"]) for pool in self.pools if "type" in pool))
        for place, action in enumerate(self.actions):
            if isinstance(action, Refund) and (not self.hosted or (action.shared and not self.expect)):
                message = "a refund requires the hosted field, and a shared one also requires expect"
                raise ValueError(at(message, "actions", place))
            if isinstance(action, Restore) and (not self.govern or self.expect or self.backups):
                raise ValueError(at("a restore requires govern, and neither expect nor backups", "actions", place))
            if isinstance(action, Task) and action.type and action.type not in types:
                message = f"no pool has the type {action.type!r}: {expected(action.type, types)}"
                raise ValueError(at(message, "actions", place, "type"))

    def _check_roles(self) -> None:
        for place, action in enumerate(self.actions):
            if any(getattr(action, name, None) == OTHERS for name in SINGLE):
                message = f"{OTHERS!r} refers to several hosts, so it can only be used in a list"
                raise ValueError(at(message, "actions", place))
            if isinstance(action, Start) and action.host in ROLES:
                message = "a stopped host cannot be selected by role: set for_ms on the crash action to restart it"
                raise ValueError(at(message, "actions", place, "host"))

    def _check_governance(self) -> None:
        if not self.govern and (self.handover or self.late or self.backups):
            raise ValueError("handover, late and backups require govern to be true")
        if self.backups and self.handover:
            raise ValueError("backups cannot be used with handover")
        if any(self.backups.count(host) > len(SPARES) for host in self.backups):
            raise ValueError(f"backups: a queen can have at most {len(SPARES)} backups")
        if "s1" in self.late or (self.late and self.handover):
            raise ValueError("`late` cannot include s1, and cannot be used with `handover`")
        for place, action in enumerate(self.actions):
            if isinstance(action, Propose) and action.subject is msgspec.UNSET:
                try:
                    from_full_name(action.action)
                except UsageError as error:
                    raise ValueError(at(error, "actions", place, "action")) from None


def in_order(actions: Iterable[AnyAction], before_ms: float = math.inf) -> tuple[AnyAction, ...]:
    """Sort actions by time, and drop those that are not scheduled before `before_ms`."""
    return tuple(sorted((one for one in actions if one.at_ms < before_ms), key=lambda action: action.at_ms))


def spares_of(backups: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Map each queen in `backups` to the names of its backup hosts, in order of succession.

    For example, the first backup of `s1` is `s1b`, and the second is `s1c`.
    """
    return {host: tuple(f"{host}{letter}" for letter in SPARES[: backups.count(host)]) for host in backups}


def hosts_of(action: AnyAction) -> tuple[str, ...]:
    """Return every host and role that an action names."""
    fields = msgspec.structs.asdict(action)
    single = [fields[name] for name in SINGLE if fields.get(name) is not None]
    groups = [fields[name] for name in GROUPS if name in fields]
    return (*single, *(host for group in groups for host in group))


def given(scenario: Scenario) -> list[str]:
    """Return the names of the fields that differ from their defaults."""
    fields = msgspec.structs.fields(scenario)
    return [field.name for field in fields if getattr(scenario, field.name) != field.default]


def dump(scenario: Scenario) -> bytes:
    """Encode a scenario as indented JSON, for people to read and edit."""
    unset = set(_RARE).difference(given(scenario))
    fields = {name: value for name, value in msgspec.structs.asdict(scenario).items() if name not in unset}
    fields["actions"] = [_flattened(msgspec.to_builtins(action)) for action in scenario.actions]
    return msgspec.json.format(msgspec.json.encode(fields), indent=2) + b"\n"


def load(text: bytes) -> Scenario:
    """Decode a scenario from JSON.

    Raises:
        UsageError: the text is not a valid scenario. The message gives the line, the rule and the valid choices.
    """
    try:
        document = msgspec.json.decode(text)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        byte = re.search(r"\(byte (\d+)\)", str(error))
        line = f"line {len(text[: int(byte[1]) + 1].splitlines())}: " if byte else ""
        raise UsageError(f"invalid scenario: {line}{error}") from error
    if isinstance(document, dict) and isinstance(document.get("actions"), list):
        document["actions"] = list(map(_nested, document["actions"]))
    try:
        return msgspec.convert(document, Scenario)
    except msgspec.ValidationError as error:
        raise UsageError(
            f"invalid scenario: {located(_with_choices(str(error), document), text.decode())}"
        ) from error


def _nested(action: Any) -> Any:
    """Convert a `task` or `batch` action from the file format to the internal format.

    In a file, the arguments for `Client.submit` are top-level fields of the action. This moves them into the action's
    `arguments` field.
    """
    if not isinstance(action, dict) or action.get("do") not in ("task", "batch"):
        return action
    own = () if "type" in action else Task.__struct_fields__  # the built-in agent's tasks also run in the simulator
    arguments = {name: value for name, value in action.items() if name in ARGUMENTS and name not in own}
    others = {name: value for name, value in action.items() if name not in arguments}
    return {**others, "arguments": arguments} if arguments else action


def _flattened(action: dict[str, Any]) -> dict[str, Any]:
    """Convert an action to the file format, by moving the contents of its `arguments` field to the top level.

    This is the inverse of `_nested()`.
    """
    arguments = action.pop("arguments", {})
    if "type" in action and action["do"] in ("task", "batch"):
        defaults = {field.name: field.default for field in msgspec.structs.fields(Task) if field.name in ARGUMENTS}
        action = {name: value for name, value in action.items() if (name, value) not in defaults.items()}
    return {**action, **arguments}


def _with_choices(error: str, document: Any) -> str:
    """If a msgspec error is about an unknown field, action or enum value, add the valid choices to its message."""
    message, path = split(error)
    action = document["actions"][path[1]] if len(path) > 1 and path[0] == "actions" else None
    if message.startswith("Invalid value") and action is not None and path[-1] == "do":
        if equivalent := _FIXTURE_FAULTS.get(str(action["do"])):
            return at(f"unknown action {action['do']!r}: in a scenario, use {equivalent}", *path)
        return at(unknown("action", action["do"], list(_ACTIONS)), *path)
    kind = _ACTIONS.get(str(action.get("do"))) if isinstance(action, dict) else Scenario
    types = {field.name: field.type for field in msgspec.structs.fields(kind or Scenario)}
    if field := re.fullmatch(r"Object contains unknown field `(.*)`", message, re.DOTALL):
        names = dict.fromkeys([*types, *(ARGUMENTS if kind in (Task, Batch) else ())])
        choices = [name for name in names if name != "arguments"]
        return at(f"unknown field `{field[1]}`: {expected(field[1], choices)}", *path, field[1].replace("`", ""))
    enum = types.get(str(path[-1])) if path else None
    if message.startswith("Invalid enum value") and isinstance(enum, type) and issubclass(enum, StrEnum):
        return at(unknown("value", (action or document)[path[-1]], list(enum)), *path)
    return error
