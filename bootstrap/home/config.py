"""Loads and validates config.toml. The whole file is validated before anything starts.

`FIELDS` lists every field with its validator, its default and the comment that `zenmesh init` writes above it.
`POOL_FIELDS` does the same for an `[[agents]]` table. Each error includes the field (or line), the value and the
violated rule.
"""

from __future__ import annotations

import difflib
import json
import re
import tomllib
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Any

from bootstrap.home.defaults import read_defaults
from bootstrap.home.multiaddrs import TypedAddress, parse_typed
from consensus.fields import NAME_RULE, is_name
from consensus.governance.actions import ACTIONS, from_full_name
from consensus.governance.proposals import Choice
from lending.gateway.apis import APIS
from lending.gateway.named_prices import named_price
from lending.gateway.own_settings import INDEXES
from lending.gateway.private.tokens import IndexToken
from lending.protocol.common.schedule import parse_schedule
from lending.protocol.effects.agent_io import (
    FINISH_ACTIONS_S,
    HOSTED_DEPTH,
    IMAGES_MIB,
    KEEP_MIB,
    REQUESTS_PER_DAY,
    REVIEW_DAYS,
    TOKENS_PER_DAY,
    WARM_S,
    Ability,
    Engine,
    Mode,
    Pool,
    abilities_of,
    efforts_of,
)
from lending.sandbox.packages import index_host
from mesh.protocol.config import DEFAULT_AGENTS, ProfileName, VotingPolicy
from mesh.protocol.core.fleet_borrower import FLEET_NAME
from mesh.protocol.members.fleet.messages import MAX_EXPECT
from mesh.protocol.messages import Capabilities
from mesh.protocol.peers.relay_address import MAX_RELAYS, parse_relay
from wire.errors import ConfigError, UsageError
from wire.text import NOT_UTF8, clean, escape, saved_text
from zenmesh.codes import Code, Coded
from zenmesh.coding.images.names import ANY, rule_of
from zenmesh.coding.presets import PRESETS, listed
from zenmesh.common.project_names import LETTERS, MAX_NAME, default_name

DEFAULT_PORT = 4150
DEFAULT_LISTEN = (f"/ip4/0.0.0.0/tcp/{DEFAULT_PORT}", f"/ip6/::/tcp/{DEFAULT_PORT}")
MAX_ADDRESSES = 16
MIB = 1024 * 1024
MAX_AGENTS = 1000  # per agent type
MAX_SLOTS = 4000  # per agent type
MAX_TYPE = 56  # characters; agents are named TYPE-NUMBER
MAX_COST = 1_000_000  # units per hour
MAX_ABOUT = 200  # characters
ANY_SWARM = "*"
ASK = "ask"  # the voting rule that leaves the vote to the operator or the hook
CHOICES: dict[str, Choice | None] = {**{choice.name.lower(): choice for choice in Choice}, ASK: None}

_LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_LABEL_RULE = "expected 1 to 64 characters from a-z A-Z 0-9 . _ -, starting with a letter or digit"
MAX_PROJECT = 128  # bytes of UTF-8; the name must fit into an mDNS entry
_PROJECT_RULE = f"expected letters, digits and . _ -, starting with a letter or digit, at most {MAX_PROJECT} bytes"

# These fields are written as comments unless they are set.
_COMMENTED_OUT = (
    *("gossip_writes", "relays", "map_port", "notify", "blocked", "price_table", "limits.chunk_cache_mib"),
    "trusted",
    *("secret_file", "expect", "seed_hosts", "federation", "pools_file", "stop_timeout_s"),
    *("shared", "autopilot", "replace_voter_after_s", "expire_worker_after_s", "limits.agents_per_borrower"),
)
_SHOWN = 80  # characters of an invalid line to include in the error
_VARIABLE = re.compile(r"(?!ZENMESH_)[A-Za-z_][A-Za-z0-9_]*")
_PATH = re.compile(r"~?/[^\0]*")
_EFFORT = re.compile(r"[a-z][a-z0-9_-]{0,15}")
_INDEX = re.compile(r"\w+=https?://[\w.:\[\]-]+(/[\w./:%~+@-]*)?", re.ASCII)
_HEADER = re.compile(r"[A-Za-z0-9_-]{1,100}: *[!-~][ -~]{0,4000}")
_MODEL_URL = re.compile(r"https?://(?P<host>[^/?@]+)(/[\w./:%~+-]*)?(\?api-version=[\w.-]+)?", re.ASCII)
_OWN_HEADER = re.compile(r"(host|connection|content-\w+|\w+-encoding|upgrade|expect):", re.IGNORECASE)
_MODEL = re.compile(r"[A-Za-z0-9_./:@+\[\]-]{1,200}")
_HOST = re.compile(r"(?:[A-Za-z0-9_][A-Za-z0-9._-]*|\[(?P<ip6>[0-9A-Fa-f:.]+)\])(?::(?P<port>[0-9]{1,5}))?")

# `zenmesh init` writes this example at the end of the file.
_EXAMPLE = """\
# Agent pools that run on this node, for this swarm and for others: one table per type (see docs/guides/agents.md).
#
# [[agents]]
# type = "echo"        # the name that borrowers request
# command = ["cat"]    # reads the task's input from stdin and writes the result to stdout
# count = 2            # how many run concurrently
# lend_to = ["bob"]    # who may borrow them; by default, only this swarm and its fleet
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The `[limits]` table: limits on connections, disk space and lent agents."""

    max_links: int = 256
    max_strangers: int = 16
    journal_bytes: int = 16 * MIB
    task_archive_bytes: int = 4096 * MIB
    task_archive_days: int = 90
    chunk_cache_bytes: int = 4096 * MIB
    agents_per_borrower: int = DEFAULT_AGENTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Hook:
    """The settings of the voting hook, a command that decides how the node votes on a proposal.

    The hook is consulted when the voting rule for the proposal is `ask`. If `program` is empty, the hook is disabled.
    """

    program: tuple[str, ...] = ()
    timeout_s: int = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """A validated configuration.

    `metrics` is None or (host, port). `bootstrap` addresses include their /p2p/ part.
    """

    swarm: str
    project: str
    profile: ProfileName = ProfileName.LAN
    listen: tuple[str, ...] = DEFAULT_LISTEN
    bootstrap: tuple[str, ...] = ()
    announce: tuple[str, ...] = ()
    mdns: bool = True
    metrics: tuple[str, int] | None = None
    capabilities: Capabilities = field(default_factory=Capabilities)
    limits: Limits = field(default_factory=Limits)
    govern: bool = True
    voting: VotingPolicy = field(default_factory=VotingPolicy)
    hook: Hook = field(default_factory=Hook)
    agents: tuple[Pool, ...] = ()
    relays: tuple[str, ...] = field(default=(), repr=False)  # with their tokens
    map_port: bool = False
    notify: tuple[str, ...] = field(default=(), repr=False)  # it may contain a token
    blocked: tuple[str, ...] = ()
    trusted: tuple[str, ...] = ()
    price_table: str = ""
    secret_file: str = ""
    expect: int = 0
    autopilot: bool = False
    shared: bool | None = None
    replace_voter_after_s: int = 60
    expire_worker_after_s: int = 3600
    seed_hosts: tuple[str, ...] = ()  # as multiaddrs
    federation: str = ""
    gossip_writes: bool = False
    pools_file: str = ""
    stop_timeout_s: int = FINISH_ACTIONS_S

    @property
    def only_loopback(self) -> bool:
        """True if no other machine can connect to this node."""
        return not self.announce and all(ip_address(address.split("/")[2]).is_loopback for address in self.listen)


@dataclass(frozen=True, slots=True)
class _Field:
    """One field of config.toml. `check` converts a value or raises ValueError; `comment` documents the field."""

    check: Callable[[Any], Any]
    default: object
    comment: str


def _swarm_name(value: object) -> str:
    if not isinstance(value, str) or not is_name(value):
        raise ValueError(NAME_RULE)
    return value


def _project_name(value: object) -> str:
    """Validate a project name, which may use letters of any script, and return it in Unicode NFC form."""
    if isinstance(value, str):
        name = unicodedata.normalize("NFC", value)
        kinds = [unicodedata.category(letter)[0] for letter in name]  # L: letters, M: marks on them, N: digits
        others = {letter for letter, kind in zip(name, kinds, strict=True) if kind not in "LMN"}
        if kinds[:1] in (["L"], ["N"]) and others <= {*"._-"} and len(name.encode()) <= MAX_PROJECT:
            return name
    raise ValueError(_PROJECT_RULE)


def _member(kind: type[StrEnum]) -> Callable[[object], StrEnum]:
    def check(value: object) -> StrEnum:
        if value not in list(kind):
            raise ValueError("expected one of: " + ", ".join(kind))
        return kind(str(value))

    return check


def _switch(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("expected true or false")
    return value


def _number(low: int, high: int, unit: int = 1) -> Callable[[object], int]:
    def check(value: object) -> int:
        if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
            raise ValueError(f"expected an integer from {low} to {high}")
        return value * unit

    return check


def _texts(value: object, most: int, what: str) -> list[str]:
    if not isinstance(value, list | tuple) or not all(isinstance(item, str) for item in value) or len(value) > most:
        raise ValueError(f"expected a list of at most {most} {what}")
    return list(value)


def _agent_type(value: object) -> str:
    if not isinstance(value, str) or not is_name(value) or len(value) > MAX_TYPE:
        raise ValueError(f"expected 1 to {MAX_TYPE} characters from a-z 0-9 . _ -, starting with a letter or digit")
    return value


def _each(most: int, what: str, fits: Callable[[str], object], rule: str) -> Callable[[object], tuple[str, ...]]:
    """Return a validator for a list of at most `most` strings.

    Each string must satisfy the predicate `fits`. If one does not, `rule` is used as the error message.
    """

    def check(value: object) -> tuple[str, ...]:
        texts = _texts(value, most, what)
        for text in texts:
            if not fits(text):
                raise ValueError(f"{text!r}: {rule}")
        return tuple(texts)

    return check


_names = _each(64, "names", _LABEL.fullmatch, _LABEL_RULE)
_models = _each(64, "model names", _MODEL.fullmatch, "expected a model name, as used by the model server")
_efforts = _each(8, "efforts", _EFFORT.fullmatch, "expected an effort level, such as low or high")
_paths = _each(64, "paths", _PATH.fullmatch, "expected an absolute path, or one that starts with ~/")
_variables = _each(
    64,
    "environment variable names",
    _VARIABLE.fullmatch,
    "expected a name such as OPENAI_API_KEY; ZENMESH_* variables are reserved",
)
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy")
_environment = _each(
    64,
    "environment variables",
    lambda entry: _VARIABLE.fullmatch(entry.partition("=")[0]) and "\0" not in entry,
    "expected NAME or NAME=VALUE; ZENMESH_* variables are reserved",
)
_swarms = _each(
    256,
    'swarm names, or ["*"] for all members',
    lambda name: name in (ANY_SWARM, FLEET_NAME) or is_name(name),
    f'expected "{ANY_SWARM}" or a swarm name: {NAME_RULE}',
)


def _listen(value: object) -> tuple[str, ...]:
    texts = _texts(value, MAX_ADDRESSES, "multiaddrs")
    if not texts:
        raise ValueError("expected at least one multiaddr")
    for text in texts:
        address = _typed(text)
        if address.family not in ("ip4", "ip6") or address.peer is not None:
            raise ValueError(f"{text!r}: expected an IP address and a port, such as {DEFAULT_LISTEN[0]}")
    return tuple(texts)


def _announce(value: object) -> tuple[str, ...]:
    texts = _texts(value, MAX_ADDRESSES, "multiaddrs")
    for text in texts:
        address = _typed(text)
        if not address.port or address.peer is not None:
            raise ValueError(f"{text!r}: expected the host and port at which this node is reachable, without /p2p/")
        if address.family in ("ip4", "ip6") and ip_address(address.host).is_unspecified:
            raise ValueError(
                f"{text!r}: a wildcard address cannot be announced, because peers would connect to themselves"
            )
    return tuple(texts)


def _bootstrap(value: object) -> tuple[str, ...]:
    texts = _texts(value, 4 * MAX_ADDRESSES, "multiaddrs")
    for text in texts:
        address = _typed(text)
        if address.family != "dnsaddr" and not (address.port and address.peer):
            raise ValueError(f"{text!r}: a bootstrap address must include a port and end with /p2p/PEER_ID")
    return tuple(texts)


def seed_host(text: str) -> str:
    """Convert HOST, HOST:PORT, [IPV6]:PORT or a multiaddr without a peer ID to a multiaddr. Raises ValueError."""
    multiaddr = text
    if not text.startswith("/"):
        found = _HOST.fullmatch(f"[{text}]" if text.count(":") > 1 and "[" not in text else text)
        if found is None:
            raise ValueError(f"{text!r}: expected HOST or HOST:PORT, such as seed.example.org")
        host = found["ip6"] or text.partition(":")[0]
        family = "ip4" if re.fullmatch(r"[0-9.]+", host) else "dns"
        multiaddr = f"/{'ip6' if found['ip6'] else family}/{host}/tcp/{found['port'] or DEFAULT_PORT}"
    address = _typed(multiaddr)
    if not address.port or address.peer is not None:
        raise ValueError(f"{text!r}: a seed host must include a port and must not include /p2p/")
    return address.address


def _seed_hosts(value: object) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(seed_host, _texts(value, 4 * MAX_ADDRESSES, "hosts"))))


def _relays(value: object) -> tuple[str, ...]:
    relays = [parse_relay(text) for text in _texts(value, MAX_RELAYS, "relay addresses")]
    for relay in relays:
        _typed(relay.address)
    return tuple(relay.text for relay in relays)


def _typed(text: str) -> TypedAddress:
    try:
        return parse_typed(text)
    except ValueError as error:
        raise ValueError(f"{text!r}: {error}") from None


def _choice(value: object) -> Choice | None:
    if not isinstance(value, str) or value not in CHOICES:
        raise ValueError("expected one of: " + ", ".join(CHOICES))
    return CHOICES[value]


def _rules(value: object) -> dict[str, Choice | None]:
    if not isinstance(value, dict):
        raise ValueError(
            'expected a table that maps actions to choices, such as { set_priority = "approve", expel = "ask" }'
        )
    for action in value:
        try:
            from_full_name(action)
        except UsageError as error:
            near = difflib.get_close_matches(action, ACTIONS, n=1)
            raise ValueError(f"unknown action {action!r}; did you mean {near[0]}?" if near else error) from None
    try:
        return {action: _choice(choice) for action, choice in value.items()}
    except ValueError as error:
        raise ValueError(f"invalid vote for an action: {error}") from None


def _program(value: object) -> tuple[str, ...]:
    words = _texts(value, 64, "strings: a program and its arguments")
    if (words and not words[0]) or any("\0" in word for word in words):
        raise ValueError("the first item must be a program: an absolute path or a command on the PATH")
    return tuple(words)


def _metrics(value: object) -> tuple[str, int] | None:
    if value == "":
        return None
    host, colon, port = value.rpartition(":") if isinstance(value, str) else ("", "", "")
    if not (host and colon and port.isascii() and port.isdigit() and int(port) <= 0xFFFF):
        raise ValueError('expected HOST:PORT, such as 127.0.0.1:9150, or "" to disable')
    return host.removeprefix("[").removesuffix("]"), int(port)


def _command(value: object) -> tuple[str, ...]:
    words = _program(value)
    if not words:
        raise ValueError('expected a program and its arguments, such as ["python3", "/srv/agents/index.py"]')
    return words


def _cost(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= MAX_COST:
        raise ValueError(f"expected a number from 0 to {MAX_COST}, in steps of 0.001")
    return round(value * 1000)


def _optional(check: Callable[[list[str]], object], what: str) -> Callable[[object], str]:
    """Convert `check`, a validator for a list of strings, into a validator for a single optional string."""

    def checked(value: object) -> str:
        if not isinstance(value, str):
            raise ValueError(what)
        if value:
            check([value])
        return value

    return checked


def _one_of(names: Iterable[str]) -> Callable[[object], str]:
    def check(value: object) -> str:
        if value not in ("", *names):
            raise ValueError("expected one of: " + ", ".join(names))
        return str(value)

    return check


def _model_url(value: object) -> str:
    if value == "":
        return ""
    if not isinstance(value, str) or not (found := _MODEL_URL.fullmatch(value)):
        raise ValueError(
            "expected a URL such as http://127.0.0.1:11434, without an API key; api-version is the only query"
            " parameter allowed"
        )
    _hosts([found["host"]])
    return value


def _dollars(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not (value == 0 or 0.0001 <= value <= 1e6):
        raise ValueError("expected a dollar amount from 0.0001 to 1000000, or 0 for no limit")
    return value


def _prices(value: object) -> tuple[str, ...]:
    return tuple(text for text in _texts(value, 64, "prices") if named_price(text))


def _headers(value: object) -> tuple[str, ...]:
    headers = _texts(value, 16, "headers")
    for header in headers:
        if not _HEADER.fullmatch(header):
            raise ValueError('expected "name: value", such as "anthropic-workspace-id: wrkspc_01"')
        if _OWN_HEADER.match(header):
            raise ValueError(f"the {header.partition(':')[0]} header is set by the gateway and cannot be overridden")
    return tuple(headers)


def _hosts(value: object) -> tuple[str, ...]:
    hosts = _texts(value, 64, "hosts")
    for host in hosts:
        found = _HOST.fullmatch(host)
        if found is None or not 0 < int(found["port"] or 1) <= 0xFFFF:
            raise ValueError(f"{host!r}: expected HOST or HOST:PORT, such as packages.example.org")
        if found["ip6"]:
            IPv6Address(found["ip6"])
    return tuple(hosts)


def _indexes(value: object) -> tuple[str, ...]:
    indexes = _texts(value, len(INDEXES), "indexes, one of each kind")
    kinds = [index.partition("=")[0] for index in indexes]
    for kind, index in zip(kinds, indexes, strict=True):
        if kind not in INDEXES or kinds.count(kind) > 1:
            raise ValueError("expected KIND=URL, using each of these kinds at most once: " + ", ".join(INDEXES))
        if not _INDEX.fullmatch(index):
            raise ValueError(f"expected a URL without a password, such as {kind}=https://packages.example.org/path")
        _hosts([index_host(index)])
    return tuple(indexes)


def _index_tokens(value: object) -> tuple[str, ...]:
    entries = _texts(value, 16, "tokens")
    _hosts([IndexToken.parse(entry).host for entry in entries])
    return tuple(entries)


def _images(value: object) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(rule_of, _texts(value, 64, "registries or images"))))


def _schedule(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError('expected days and hours, such as "Mon-Fri 19:00-07:00"')
    if value:
        parse_schedule(value)
    return value


def _about(value: object) -> str:
    if not isinstance(value, str) or len(value) > MAX_ABOUT or len(f"{value}.".splitlines()) > 1:
        raise ValueError(f"expected a single line of at most {MAX_ABOUT} characters")
    if any(unicodedata.category(letter) in ("Cc", "Cs") for letter in value):
        raise ValueError("must not contain control characters")
    return value


def _offered_name(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(f"[{LETTERS}]{{0,{MAX_NAME}}}", value):
        raise ValueError(f"expected at most {MAX_NAME} letters, digits, dots, dashes and underscores")
    return value


def _branch(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"(?!-)[^\x00-\x20\x7f~^:?*\[\\]{0,250}", value):
        raise ValueError("expected a branch name, such as main or origin/main")
    return value


def _ray_address(value: object) -> str:
    found = _HOST.fullmatch(value.removeprefix("ray://")) if isinstance(value, str) else None
    if value not in ("", "auto") and not (found and 0 < int(found["port"] or 0) <= 0xFFFF):
        raise ValueError('expected "auto", "HOST:PORT" or "ray://HOST:PORT"')
    return str(value)


def _processors(value: object) -> float:
    if (
        isinstance(value, int | float)
        and not isinstance(value, bool)
        and (0.001 <= value < 1 or value in range(1025))
    ):
        return value
    raise ValueError("expected an integer up to 1024, or a fraction below 1, such as 0.25")


def _prefix(longest: int) -> Callable[[object], str]:
    def check(value: object) -> str:
        if isinstance(value, str) and len(value) <= longest:
            return value
        raise ValueError(f"expected a string of at most {longest} characters")

    return check


POOL_FIELDS: dict[str, _Field] = {
    "type": _Field(_agent_type, None, "The agent type that borrowers request."),
    "preset": _Field(_one_of(PRESETS), "", "A supported coding agent. Sets command, mode and model_api."),
    "command": _Field(_command, None, "The program and its arguments."),
    "count": _Field(_number(1, MAX_AGENTS), 1, "The number of agents, each with its own process."),
    "concurrency": _Field(
        _number(1, MAX_AGENTS), 1, "The number of tasks that each process runs concurrently (mode lines only)."
    ),
    "hosted": _Field(
        lambda value: None if value is None else _switch(value),
        None,
        "Run other swarms' requests as this node's own tasks, instead of lending the agents to them.",
    ),
    "subtask_depth": _Field(_number(0, 4), HOSTED_DEPTH, "How many levels of subtasks a hosted agent may start."),
    "memory_prefix": _Field(_prefix(128), "", "The shared memory keys that a hosted agent may use."),
    "topic_prefix": _Field(_prefix(100), "", "The topics on which a hosted agent may publish."),
    "requests_per_day": _Field(
        _number(0, 10**9), REQUESTS_PER_DAY, "A hosted agent's daily limit for each calling swarm; 0 for no limit."
    ),
    "mode": _Field(
        _member(Mode),
        "once",
        "How the agent is run. `once` starts one process per task, `lines` keeps a process running and exchanges"
        " JSON lines with it, and `acp` runs a coding agent.",
    ),
    "cost": _Field(_cost, 0, "The cost of one agent, in resource units per hour."),
    "tags": _Field(_names, [], "Tags shown to borrowers."),
    "max_duration_s": _Field(_number(1, 366 * 24 * 3600), 2 * 3600, "The time limit for one task, in seconds."),
    "memory_mib": _Field(
        _number(0, 2**30), 0, "The memory limit for an agent and its child processes, in MiB; 0 for no limit."
    ),
    "standby": _Field(
        _number(0, MAX_AGENTS), 0, "The number of spare processes to start in advance (mode lines only)."
    ),
    "lend_to": _Field(
        lambda value: () if value is None else _swarms(value),
        None,
        'The swarms that may borrow these agents; "*" for all members. Default: your swarm and its fleet.',
    ),
    "runs_code": _Field(
        _switch,
        False,
        "Whether the agent executes borrowers' code. If so, it is only lent in a sandbox, to named swarms.",
    ),
    "readable": _Field(_paths, [], "Paths to make readable in the sandbox, such as tool directories."),
    "tools": _Field(
        _paths,
        [],
        "Programs to make available in the sandbox, with their dependencies. System programs are always available.",
    ),
    "environment": _Field(
        _environment, [], "The agent's environment variables, each as NAME=VALUE, or NAME for the node's value."
    ),
    "closed": _Field(_switch, False, "Run in a closed sandbox, with no access to your files or the network."),
    "knows": _Field(
        _optional(_paths, "expected a path"), "", "A local git repository. The agent receives a read-only copy."
    ),
    "about": _Field(_about, "", "A description of the agents, shown to borrowers."),
    "works_on": _Field(
        _optional(_paths, "expected a path"),
        "",
        "A local git repository. The agent edits a copy, and you review its changes.",
    ),
    "base": _Field(_branch, "", "The branch used by works_on or follow. Default: the main branch."),
    "follow": _Field(
        _switch, False, "Fetch the base branch from its remote every minute, and start tasks from the fetched commit."
    ),
    "project": _Field(
        _offered_name, "", "The project name shown to borrowers for works_on or knows. Default: the directory name."
    ),
    "review_days": _Field(_number(1, 366), REVIEW_DAYS, "The number of days that a change waits for your review."),
    "notify": _Field(_program, [], "A command to run for each new review. It receives the review as JSON on stdin."),
    "move_to": _Field(
        lambda value: None if value is None else _swarms(value),
        None,
        "The swarms to which this pool's tasks may be migrated.",
    ),
    "key_file": _Field(
        _optional(_paths, "expected a path"),
        "",
        "The file containing the API key that the gateway adds to model requests.",
    ),
    "key_env": _Field(
        _optional(_variables, "expected an environment variable name"),
        "",
        "The node's environment variable containing the API key, as an alternative to key_file.",
    ),
    "uses_model": _Field(
        _switch, True, "False declares that the agent calls no model, so that it may run tasks with a spending limit."
    ),
    "model_api": _Field(_one_of(APIS), "", "The API that the model server implements."),
    "model_url": _Field(_model_url, "", "The model server's URL. Default: the vendor's server."),
    "models": _Field(_models, [], "The allowed models, with the default first; [] allows all."),
    "efforts": _Field(_efforts, [], "The allowed effort levels, with the default first; [] allows all."),
    "model_headers": _Field(_headers, [], 'Extra headers to send to the model server, each as "name: value".'),
    "context_window": _Field(
        _number(0, 10**8), 0, "The models' context window, in tokens; 0 uses the agent's default."
    ),
    "vendor_tools": _Field(_switch, False, "Allow tools that run on the vendor's servers, such as web search."),
    "allow_hosts": _Field(
        _hosts, [], "Hosts that the agent may reach through the gateway, such as package registries."
    ),
    "indexes": _Field(
        _indexes, [], 'Custom package indexes, each as "KIND=URL". Their hosts are allowed automatically.'
    ),
    "index_tokens": _Field(
        _index_tokens, [], 'Index tokens that the gateway adds to read requests, each as "KIND=URL,FILE".'
    ),
    "images": _Field(_images, [], 'Container registries or images that projects may use, such as "ghcr.io/acme".'),
    "images_mib": _Field(_number(1, 2**30), IMAGES_MIB, "The disk space for all images on this node, in MiB."),
    "tokens_per_day": _Field(
        _number(0, 10**15), TOKENS_PER_DAY, "The daily token quota per borrower; 0 for no limit."
    ),
    "usd_per_day": _Field(
        _dollars,
        0,
        "The daily dollar quota per borrower; 0 for no limit. Setting it disables the default token quota.",
    ),
    "unpriced_quota": _Field(
        _number(0, 10**15),
        0,
        "If usd_per_day is set, the token quota for models with no known price; 0 rejects such models.",
    ),
    "prices": _Field(
        _prices, [], 'Prices in dollars per million tokens: "MODEL=INPUT,OUTPUT[,CACHE_READ[,CACHE_WRITE]]".'
    ),
    "premium_tiers": _Field(
        _switch, False, "Allow requests to use the vendor's faster, more expensive service tiers."
    ),
    "available": _Field(
        _schedule, "", 'The times when others may borrow these agents, such as "Mon-Fri 19:00-07:00".'
    ),
    "max_processes": _Field(_number(0, 2**22), 0, "The maximum number of processes per agent; 0 for no limit."),
    "disk_mib": _Field(_number(0, 2**30), 0, "The disk space per agent, in MiB; 0 for no limit."),
    "keep_mib": _Field(
        _number(1, 2**30), KEEP_MIB, "The disk space for each borrower's saved workspaces and histories, in MiB."
    ),
    "warm_s": _Field(
        _number(0, 24 * 3600),
        WARM_S,
        "How long a coding agent keeps running while waiting for the next turn, in seconds.",
    ),
    "engine": _Field(
        _member(Engine), "local", "Where the agents run. local: on this machine. ray: on a Ray cluster."
    ),
    "address": _Field(_ray_address, "", "The address of the Ray cluster."),
    "cpus": _Field(_processors, 1, "The number of CPUs that Ray reserves per agent."),
    "gpus": _Field(_processors, 0, "The number of GPUs that Ray reserves per agent."),
}


def _pools(value: object) -> tuple[Pool, ...]:
    """Validate the `[[agents]]` tables and return their pools. A ConfigError identifies the pool and the field."""
    if not isinstance(value, list | tuple) or not all(isinstance(table, dict) for table in value):
        raise ValueError("expected one [[agents]] table per agent type")
    pools = [_pool(table, number) for number, table in enumerate(value, 1)]
    for number, pool in enumerate(pools):
        if pool.type in [other.type for other in pools[:number]]:
            raise ConfigError(
                "agents.type", pool.type, "duplicate type in two [[agents]] tables; keep one and increase its `count`"
            )
    return tuple(pools)


_FIELD_OF_OPTION = {"env": "environment", "read": "readable", "to": "lend_to"}  # where `lend` uses another name


def _pool(table: Mapping[str, object], number: int) -> Pool:
    place = f"agents[{table.get('type', number)}]"
    check_names(table, place, tuple(POOL_FIELDS))
    given = {**_implied(table), **table}
    checked = {}
    for name, spec in POOL_FIELDS.items():
        value = given.get(name, spec.default)
        try:
            checked[name] = spec.check(value)
        except ValueError as error:
            raise ConfigError(f"{place}.{name}", value, str(error)) from None
    hosts = *map(index_host, checked["indexes"]), *(IndexToken.parse(one).host for one in checked["index_tokens"])
    checked["allow_hosts"] = tuple(dict.fromkeys((*checked["allow_hosts"], *hosts)))
    if repository := checked["works_on"] or checked["knows"]:
        checked["project"] = checked["project"] or default_name(repository)
    checked |= {"sets_concurrency": "concurrency" in table, "has_default_borrowers": "lend_to" not in given}
    entries = checked.pop("environment")
    pool = Pool(cost_milli=checked.pop("cost"), **checked).with_environment(entries)
    for name, rule in _conflicts(pool):
        raise ConfigError(f"{place}.{name}", given.get(name), rule)
    if pool.model_api and not pool.model_url:
        return replace(pool, model_url=APIS[pool.model_api].url)
    return pool


def _implied(table: Mapping[str, object]) -> dict[str, object]:
    """Return the default values that depend on a pool's other fields, such as its preset."""
    implied: dict[str, object] = {}
    if preset := PRESETS.get(str(table.get("preset"))):
        implied |= {"command": list(preset.command), "mode": "acp", "model_api": next(iter(preset.apis))}
    elif table.get("model_url"):
        vendors = [name for name, api in APIS.items() if str(table["model_url"]).removesuffix("/v1") == api.url]
        # The API that Ollama, vLLM and llama.cpp implement.
        implied["model_api"] = vendors[0] if vendors else "openai"
    if "usd_per_day" in table:
        implied["tokens_per_day"] = 0
    given = {**implied, **table}
    if given.get("mode") == "acp" or any(
        given.get(name) for name in ("runs_code", "knows", "works_on", "index_tokens")
    ):
        implied["lend_to"] = []
    if given.get("mode") == "acp" or any(
        given.get(name)
        for name in ("model_api", "allow_hosts", "indexes", "index_tokens", "knows", "works_on", "images")
    ):
        implied["closed"] = True
    return implied


def concurrency_conflict(pool: Pool) -> str:
    """Return why the tasks of a pool cannot share processes as its `concurrency` requires, or ""."""
    conflicts = {
        "cannot be used with a coding agent, which needs its own process": pool.mode is Mode.ACP,
        'requires mode = "lines"': pool.mode is not Mode.LINES,
        "cannot be used with runs_code, because one task's code could control the others": pool.runs_code,
        "cannot be used with knows, because the project's copy is updated for each task": pool.knows,
        "cannot be used with standby": pool.standby,
        'cannot be used with engine = "ray"': pool.engine is Engine.RAY,
        f"count times concurrency must be at most {MAX_SLOTS:,}": pool.slots > MAX_SLOTS,
    }
    return next((rule for rule, applies in conflicts.items() if applies and pool.concurrency > 1), "")


def _conflicts(pool: Pool) -> Iterator[tuple[str, str]]:
    """Check a pool for conflicting settings, and yield a (field name, error message) pair for each conflict."""
    confined = pool.mode is Mode.ACP or pool.allow_hosts or pool.knows or pool.works_on
    if pool.standby and (pool.mode is not Mode.LINES or pool.runs_code):
        yield (
            "standby",
            'requires mode = "lines" and cannot be used with runs_code',
        )
    if conflict := concurrency_conflict(pool):
        yield "concurrency", conflict
    if pool.hosted and (pool.mode is Mode.ACP or pool.runs_code or pool.works_on):
        yield "hosted", "cannot be used with a coding agent, runs_code or works_on"
    if pool.engine is Engine.RAY and not pool.address:
        yield "address", 'engine = "ray" requires a cluster address: "auto", "HOST:PORT" or "ray://HOST:PORT"'
    if pool.engine is Engine.RAY and pool.standby:
        yield "standby", 'cannot be used with engine = "ray"'
    for name in ("address", "cpus", "gpus"):
        if pool.engine is not Engine.RAY and getattr(pool, name) != POOL_FIELDS[name].default:
            yield name, 'requires engine = "ray"'
    for name in ("review_days", "notify"):
        if not pool.works_on and getattr(pool, name) not in (POOL_FIELDS[name].default, ()):
            yield name, "requires works_on to be set to a repository"
    for name in ("project", "follow"):
        if getattr(pool, name) and not (pool.works_on or pool.knows):
            yield name, "requires a repository in the `works_on` or `knows` setting"
    if pool.base and not (pool.works_on or pool.follow):
        yield "base", "requires either works_on, or both knows and follow"
    if pool.index_tokens and pool.engine is Engine.RAY:
        yield "index_tokens", 'cannot be used with engine = "ray"'
    if pool.works_on and pool.engine is Engine.RAY:
        yield "works_on", 'cannot be used with engine = "ray"'
    if pool.works_on and pool.mode is Mode.LINES and not pool.runs_code:
        yield "works_on", 'cannot be used with a process that serves several tasks: use mode = "once"'
    if pool.works_on and pool.move_to:
        yield "move_to", "cannot be used with works_on: tasks on your repository are never migrated to another swarm"
    if pool.standby and (confined or pool.model_api):
        yield "standby", "cannot be used in a pool that sets a model, allow_hosts or knows"
    if (pool.runs_code or pool.mode is Mode.ACP) and ANY_SWARM in pool.lend_to:
        yield "lend_to", 'agents that execute code from borrowers cannot be lent to "*": list the swarms by name'
    if confined and not pool.closed:
        yield "closed", "coding agents and agents with allow_hosts, knows or works_on need a closed sandbox"
    if pool.model_api and (pool.runs_code or pool.indexes) and not pool.closed:
        yield "closed", "agents that have a model and either runs_code or indexes need a closed sandbox"
    if pool.images and not (pool.closed and pool.runs_commands and pool.engine is Engine.LOCAL):
        yield "images", "requires a closed sandbox on this machine, and either a coding agent or runs_code"
    # A borrower could make skopeo connect to any host on the LAN.
    if ANY in pool.images and (pool.lend_to or pool.has_default_borrowers):
        yield "images", '"*" is only allowed for agents that are not lent: list each registry, such as "docker.io"'
    if pool.key_file and pool.key_env:
        yield "key_env", "cannot be used with key_file"
    if pool.key_env in (*pool.environment, *dict(pool.variables)):
        yield "environment", f"{pool.key_env} contains the API key, which only the gateway may access"
    own = {
        "PATH",
        *(("HOME", "TMPDIR", *_PROXY_VARIABLES, *map(str.upper, _PROXY_VARIABLES)) if pool.closed else ()),
        *(APIS[pool.model_api].environment if pool.model_api else ()),
    }
    for name in sorted(own.intersection(dict(pool.variables))):
        yield "environment", f"zenmesh sets {name} for this agent, so you cannot give it a value"
    if pool.model_api and not pool.uses_model:
        yield "uses_model", "an agent with a model gateway cannot declare that it uses no model"
    if not pool.model_api and (pool.key_file or pool.key_env or pool.models or pool.model_url or pool.model_headers):
        yield (
            "model_api",
            "this field is required when other model settings are used; expected one of: " + ", ".join(APIS),
        )
    if pool.model_api and not (pool.key_file or pool.key_env or pool.model_url):
        yield "key_file", "the agent requires an API key, or the URL of your own model server"
    if pool.unpriced_quota and not pool.usd_per_day:
        yield "unpriced_quota", "requires usd_per_day; otherwise, use tokens_per_day"
    if (pool.usd_per_day or pool.prices) and not pool.model_api:
        yield "usd_per_day" if pool.usd_per_day else "prices", "requires an agent that uses a model"
    if pool.context_window and (pool.preset not in PRESETS or not PRESETS[pool.preset].takes_window):
        takers = listed((name for name, preset in PRESETS.items() if preset.takes_window), "and")
        yield "context_window", f"only supported by the presets {takers}"
    if 0 < pool.context_window < 1024:
        yield "context_window", "expected a token count of at least 1024, such as 65536"
    if pool.efforts and Ability.EFFORT not in abilities_of(pool):
        yield "efforts", f"{pool.preset or 'this kind of agent'} does not support effort levels"
    elif (known := efforts_of(replace(pool, efforts=()))) and not set(pool.efforts) <= set(known):
        yield "efforts", f"{pool.preset} only supports " + ", ".join(known)
    if preset := PRESETS.get(pool.preset):
        if pool.mode is not Mode.ACP:
            yield "mode", 'a preset requires mode = "acp"'
        if pool.model_api not in preset.apis:
            yield "model_api", f"{pool.preset} only supports " + ", ".join(preset.apis)
        if preset.needs_model and not pool.models:
            yield "models", f"{pool.preset} has no default model, so you must specify one"


FIELDS: dict[str, _Field] = {
    "swarm": _Field(_swarm_name, None, "The name of this swarm. It must be unique within the federation."),
    "project": _Field(_project_name, None, "The project that this swarm's agents work on."),
    "profile": _Field(
        _member(ProfileName),
        "lan",
        "Timing profile: lan (local network), wan (the internet) or spec (slow, with little traffic).",
    ),
    "listen": _Field(
        _listen, list(DEFAULT_LISTEN), "Multiaddrs to listen on. Port 0 picks a free port at each start."
    ),
    "bootstrap": _Field(
        _bootstrap, [], "Multiaddrs of members to connect to at startup, each ending in /p2p/PEER_ID."
    ),
    "secret_file": _Field(
        _optional(_paths, "expected a path"),
        "",
        "The file with the shared secret that this node uses to join and to admit other nodes.",
    ),
    "expect": _Field(
        _number(0, MAX_EXPECT),
        0,
        "The number of machines that create the federation and become its voters. With 0, the node only joins an"
        " existing federation. Requires secret_file.",
    ),
    "shared": _Field(
        lambda value: None if value == ASK else _switch(value),
        ASK,
        "With secret_file: whether tasks with a key or a session are shared by default. true is recommended.",
    ),
    "autopilot": _Field(_switch, False, "With secret_file: replace lost voters, and remove dead workers."),
    "replace_voter_after_s": _Field(
        _number(1, 366 * 24 * 3600), 60, "With autopilot: replace a voter that is unreachable for this many seconds."
    ),
    "expire_worker_after_s": _Field(
        _number(1, 366 * 24 * 3600),
        3600,
        "With autopilot: remove a worker that is unreachable for this many seconds.",
    ),
    "seed_hosts": _Field(_seed_hosts, [], "With secret_file: other machines to contact, as HOST or HOST:PORT."),
    "federation": _Field(
        _optional(_each(1, "names", is_name, NAME_RULE), "expected a name"),
        "",
        "With expect: the name of the federation to create.",
    ),
    "announce": _Field(
        _announce, [], "Addresses to advertise instead of this machine's own, for example behind a NAT or proxy."
    ),
    "relays": _Field(
        _relays, [], "Relays for members that cannot connect to each other directly. Keep these addresses secret."
    ),
    "mdns": _Field(_switch, True, "Discover other nodes on the LAN over mDNS, and announce this one."),
    "gossip_writes": _Field(
        _switch,
        False,
        "Always publish writes over gossipsub, even when sending them directly to peers would be cheaper.",
    ),
    "map_port": _Field(_switch, False, "Ask the router to forward the port, using NAT-PMP or UPnP."),
    "metrics": _Field(
        _metrics, "", 'Also serve Prometheus metrics on HOST:PORT; "" serves them on the control socket only.'
    ),
    "notify": _Field(
        _program, [], "A command to run when a turn or plan finishes, or when something needs your attention."
    ),
    "blocked": _Field(
        _each(1024, "swarm names", lambda name: name == FLEET_NAME or is_name(name), NAME_RULE),
        [],
        "Swarms that may not borrow any of your agents.",
    ),
    "trusted": _Field(
        _each(1024, "swarm names", lambda name: name == ANY_SWARM or is_name(name), NAME_RULE),
        [],
        'Swarms that may run your tasks without --to, besides your fleet. "*" means every member.',
    ),
    "price_table": _Field(
        _optional(_paths, "expected a path"), "", "The table of model prices, as downloaded by `zenmesh lent update`."
    ),
    "pools_file": _Field(
        _optional(_paths, "expected a path"), "", "A file with more [[agents]] tables, deployed at each start."
    ),
    "stop_timeout_s": _Field(
        _number(1, 3600), FINISH_ACTIONS_S, "How many seconds a stopping node waits for once-only actions."
    ),
    "govern": _Field(
        _switch,
        True,
        "Take part in governance with the other queens. In an older federation, set this to false to delay the"
        " transfer of governance from its creator.",
    ),
    "voting.rules": _Field(
        _rules, {}, 'Automatic votes for each action, such as { set_priority = "approve", expel = "reject" }.'
    ),
    "voting.default": _Field(
        _choice,
        ASK,
        "The vote for all other actions: approve, reject, abstain, or ask (use the hook, or wait for `zenmesh"
        " vote`).",
    ),
    "voting.hook": _Field(
        _program,
        [],
        "A command that decides votes. It reads the proposal as JSON on stdin and writes its choice as JSON to"
        " stdout.",
    ),
    "voting.hook_timeout_s": _Field(
        _number(1, 3600), 30, "The hook's timeout, in seconds. If it times out, vote with `zenmesh vote`."
    ),
    "capabilities.worker_types": _Field(_names, [], "The agent types that this swarm provides."),
    "capabilities.max_workers": _Field(
        _number(0, 1_000_000),
        0,
        "How many agents can run concurrently. If there are [[agents]] tables, this field and worker_types are"
        " derived from them.",
    ),
    "capabilities.memory_mib": _Field(
        _number(0, 2**30, MIB), 0, "Memory available to agents, in MiB; 0 uses the machine's free memory."
    ),
    "limits.max_links": _Field(_number(8, 4096), 256, "The maximum number of open connections."),
    "limits.max_strangers": _Field(_number(1, 1024), 16, "The maximum number of connections from non-members."),
    "limits.journal_mib": _Field(_number(1, 4096, MIB), 16, "The journal size that triggers a compaction, in MiB."),
    "limits.task_archive_mib": _Field(
        _number(1, 1 << 20, MIB), 4096, "Disk space for finished tasks and their results, in MiB."
    ),
    "limits.task_archive_days": _Field(_number(1, 36500), 90, "How many days to keep finished tasks."),
    "limits.chunk_cache_mib": _Field(
        _number(0, 1 << 20, MIB), 4096, "Disk space for cached files that no task currently needs, in MiB."
    ),
    "limits.agents_per_borrower": _Field(
        _number(0, 100_000),
        DEFAULT_AGENTS,
        "How many agents each swarm may borrow concurrently, unless a policy sets max_agents. 0 means no limit.",
    ),
    "agents": _Field(_pools, [], "Agent pools that run on this node, for this swarm and for others."),
}


def load_config(path: Path) -> Config:
    """Read and validate the file `path`. A ConfigError identifies the invalid line, or the field and its rule."""
    return check_config(read_defaults(path.parent) | read_fields(path))


def read_fields(path: Path) -> dict[str, Any]:
    """Return the fields in the file `path` without validating them. Raises ConfigError."""
    remedy = "fix the file or restore it from a backup"
    text = ""
    try:
        text = saved_text(path.read_bytes())
        return tomllib.loads(text)
    except FileNotFoundError:
        rule = 'restore it from a backup, or create it with these two lines: swarm = "NAME" and project = "NAME"'
        raise ConfigError(str(path), "missing", rule) from None
    except OSError as error:
        raise ConfigError(str(path), "unreadable", error.strerror or str(error)) from None
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
        raise ConfigError(str(path), "unreadable", f"line {line} {NOT_UTF8}") from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(str(path), "not TOML", f"{error}{_where(str(error), text)}; {remedy}") from None


def _where(error: str, text: str) -> str:
    """Return the config line that caused `error`, followed by a hint about the likely cause.

    Invisible characters in the line are escaped.
    """
    found = re.search(r"at line (\d+)", error)
    if found is None:
        return ""
    line = text.split("\n")[int(found[1]) - 1].strip()
    shown = clean(line, escape)
    if shown != line:
        hint = " (the \\u escape here marks an invisible character: remove it)"
    elif "twice" in error and line.startswith("["):
        hint = " (this table is already defined: edit the existing table instead)"
    elif "\\" in line:
        hint = " (in a string, write a backslash as \\\\)"
    elif "Invalid value" in error:
        hint = ' (strings require straight quotes: "text"; true and false are lowercase)'
    else:
        hint = ""
    return f": {shown[:_SHOWN]}{hint}"


def check_config(values: Mapping[str, object]) -> Config:
    """Validate `values`, as parsed from TOML. Raises ConfigError for an unknown, missing or invalid field."""
    given = flatten_tables(values)
    for name in given:
        if name not in FIELDS:
            raise _no_such_field(name, given[name], name, FIELDS)
    checked = {name: check_field(name, given.get(name, spec.default)) for name, spec in FIELDS.items()}
    for_all = {name: checked[name] for name in ("blocked", "price_table")}
    pools = checked["agents"] = tuple(replace(pool, **for_all) for pool in checked["agents"])
    types, most = checked.pop("capabilities.worker_types"), checked.pop("capabilities.max_workers")
    capabilities = Capabilities(
        worker_types=tuple(pool.type for pool in pools) or types,
        max_workers=sum(pool.slots for pool in pools) or most,
        memory_available=checked.pop("capabilities.memory_mib"),
    )
    limits = Limits(
        max_links=checked.pop("limits.max_links"),
        max_strangers=checked.pop("limits.max_strangers"),
        journal_bytes=checked.pop("limits.journal_mib"),
        task_archive_bytes=checked.pop("limits.task_archive_mib"),
        task_archive_days=checked.pop("limits.task_archive_days"),
        chunk_cache_bytes=checked.pop("limits.chunk_cache_mib"),
        agents_per_borrower=checked.pop("limits.agents_per_borrower"),
    )
    hook = Hook(program=checked.pop("voting.hook"), timeout_s=checked.pop("voting.hook_timeout_s"))
    voting = VotingPolicy(
        rules=checked.pop("voting.rules"), default=checked.pop("voting.default"), routine=not hook.program
    )
    return Config(capabilities=capabilities, limits=limits, voting=voting, hook=hook, **checked)


def check_new_config(values: Mapping[str, object]) -> Config:
    """Validate a `config=` argument like `check_config`, but also reject an empty table with an invalid name.

    Such a table is tolerated in an existing config.toml, where an error would prevent the node from starting.
    """
    known = dict.fromkeys(name.partition(".")[0] for name in FIELDS)
    for name in (name for name, value in values.items() if value == {}):
        if name in FIELDS:
            check_field(name, {})
        elif name not in known:
            raise _no_such_field(name, {}, name, known)
    return check_config(values)


def check_names(table: Mapping[str, object], place: str, known: tuple[str, ...]) -> None:
    """Raise ConfigError if a pool's table has a field that is not in `known`."""
    for name in table:
        if name not in known:
            raise _no_such_field(f"{place}.{name}", table[name], _FIELD_OF_OPTION.get(name, name), known)


def _no_such_field(place: str, value: object, name: str, known: Iterable[str]) -> ConfigError:
    near = difflib.get_close_matches(name.lower(), known, n=1)
    last = name.rpartition(".")[2]
    if last in FIELDS and place != last:  # TOML puts a field that follows a table into that table
        hint = f"{last} must appear before the first [table] in the file"
    else:
        hint = f"did you mean {near[0]}?" if near else "valid fields are " + ", ".join(known)
    return ConfigError(place, value, Coded(Code.UNKNOWN_SETTING, f"no such field; {hint}"))


def check_field(name: str, value: object) -> Any:
    """Check and convert the value of the field `name`. Raises ConfigError."""
    try:
        return FIELDS[name].check(value)
    except ValueError as error:
        shown = list(value) if isinstance(value, tuple) else value  # as it would appear in the file
        raise ConfigError(name, shown, str(error)) from None


def override(config: Config, **values: object) -> Config:
    """Override top-level fields with command-line values. A value of None is ignored. Raises ConfigError."""
    return replace(config, **{name: check_field(name, value) for name, value in values.items() if value is not None})


def render_config(values: Mapping[str, object]) -> str:
    """Return the text of a config.toml that lists every field with its comment.

    Fields that are not in `values` are set to their defaults.
    """
    given = flatten_tables(values)
    lines, table = [], ""
    pools = given.pop("agents", ())
    for name, spec in FIELDS.items():
        if name == "agents":
            continue
        section, _, key = name.rpartition(".")
        if section != table:
            lines += [f"[{section}]", ""]
            table = section
        unset = "# " if name in _COMMENTED_OUT and name not in given else ""
        lines += [f"# {spec.comment}", f"{unset}{key} = {_toml(given.get(name, spec.default))}", ""]
    for pool in pools if isinstance(pools, list | tuple) else ():
        lines += ["[[agents]]", *(f"{key} = {_toml(value)}" for key, value in pool.items()), ""]
    return "\n".join(lines) + ("" if pools else _EXAMPLE)


def _toml(value: object) -> str:
    """Render a TOML value. Except for tables, the syntax is the same as JSON."""
    if isinstance(value, dict) and value:
        return "{ " + ", ".join(f"{json.dumps(key)} = {_toml(inner)}" for key, inner in value.items()) + " }"
    return json.dumps(value)


def flatten_tables(values: Mapping[str, object]) -> dict[str, object]:
    """Flatten nested tables to dotted names, such as `limits.max_links`. `agents` is not flattened."""
    flat: dict[str, object] = {}
    for name, value in values.items():
        if isinstance(value, dict) and name != "agents":
            flat |= {f"{name}.{key}": inner for key, inner in value.items()}
        else:
            flat[name] = value
    return flat
