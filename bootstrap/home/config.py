"""config.toml: the node's configuration. It is read once and fully checked before anything starts.

`FIELDS` lists every field with its check, its default and the comment that `zenmesh init` writes above it.
`POOL_FIELDS` does the same for an `[[agents]]` table. Each error names the field (or the line), the value and the
rule.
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
from mesh.agents.gateway.apis import APIS
from mesh.agents.gateway.named_prices import named_price
from mesh.agents.gateway.own_settings import INDEXES
from mesh.agents.gateway.private.tokens import IndexToken
from mesh.agents.sandbox.packages import index_host
from mesh.protocol.agent_io import (
    IMAGES_MIB,
    KEEP_MIB,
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
from mesh.protocol.config import ProfileName, VotingPolicy
from mesh.protocol.members.fleet.messages import MAX_EXPECT
from mesh.protocol.messages import Capabilities
from mesh.protocol.peers.relay_address import MAX_RELAYS, parse_relay
from mesh.protocol.schedule import parse_schedule
from wire.errors import ConfigError, UsageError
from wire.text import clean, escape, saved_text
from zenmesh.codes import Code, Coded
from zenmesh.common.project_names import LETTERS, MAX_NAME, default_name
from zenmesh.images.names import ANY, rule_of
from zenmesh.presets import PRESETS, listed

DEFAULT_PORT = 4150
DEFAULT_LISTEN = (f"/ip4/0.0.0.0/tcp/{DEFAULT_PORT}", f"/ip6/::/tcp/{DEFAULT_PORT}")
MAX_ADDRESSES = 16
MIB = 1024 * 1024
MAX_AGENTS = 1000  # of one type
MAX_TYPE = 56  # characters; the agents are called TYPE-NUMBER
MAX_COST = 1_000_000  # units an hour
MAX_ABOUT = 200  # characters
ANY_SWARM = "*"
ASK = "ask"  # the voting rule that leaves the vote to the operator or the hook
CHOICES: dict[str, Choice | None] = {**{choice.name.lower(): choice for choice in Choice}, ASK: None}

_LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_LABEL_RULE = "1 to 64 of a-z A-Z 0-9 . _ -, beginning with a letter or digit"
MAX_PROJECT = 128  # bytes of UTF-8; the name must fit into an mDNS entry
_PROJECT_RULE = f"letters, digits and . _ - with a letter or digit first, at most {MAX_PROJECT} bytes"

# These are written as comments until they are set: older versions refuse them.
_NEWER = (
    *("gossip_writes", "relays", "map_port", "notify", "blocked", "price_table", "limits.chunk_cache_mib"),
    *("secret_file", "expect", "seed_hosts", "federation"),
)
_SHOWN = 80  # characters of a line that is wrong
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
# Agents that work here, for this swarm and for others: one table for each type (see docs/guides/agents.md).
#
# [[agents]]
# type = "echo"        # what others ask for
# command = ["cat"]    # the task's input is its standard input, its output is the result
# count = 2            # so many work at once
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The `[limits]` table: limits on links, on links of non-members, on the journal and on the task archive."""

    max_links: int = 256
    max_strangers: int = 16
    journal_bytes: int = 16 * MIB
    task_archive_bytes: int = 4096 * MIB
    task_archive_days: int = 90
    chunk_cache_bytes: int = 4096 * MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class Hook:
    """The voting hook: a program, with its arguments, that decides where the rules say `ask`. Empty means none."""

    program: tuple[str, ...] = ()
    timeout_s: int = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """A checked configuration. `metrics` is None or (host, port); `bootstrap` addresses carry their /p2p/ part."""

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
    notify: tuple[str, ...] = field(default=(), repr=False)  # it may hold a token
    blocked: tuple[str, ...] = ()
    price_table: str = ""
    secret_file: str = ""
    expect: int = 0
    seed_hosts: tuple[str, ...] = ()  # as multiaddrs
    federation: str = ""
    gossip_writes: bool = False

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
    """Accept letters of any language, normalized so that ü has only one encoding."""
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
            raise ValueError("one of " + ", ".join(kind))
        return kind(str(value))

    return check


def _switch(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")
    return value


def _number(low: int, high: int, unit: int = 1) -> Callable[[object], int]:
    def check(value: object) -> int:
        if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
            raise ValueError(f"a whole number from {low} to {high}")
        return value * unit

    return check


def _texts(value: object, most: int, what: str) -> list[str]:
    if not isinstance(value, list | tuple) or not all(isinstance(item, str) for item in value) or len(value) > most:
        raise ValueError(f"a list of at most {most} {what}")
    return list(value)


def _agent_type(value: object) -> str:
    if not isinstance(value, str) or not is_name(value) or len(value) > MAX_TYPE:
        raise ValueError(f"1 to {MAX_TYPE} of a-z 0-9 . _ -, beginning with a letter or digit")
    return value


def _each(most: int, what: str, fits: Callable[[str], object], rule: str) -> Callable[[object], tuple[str, ...]]:
    """Return a validator for a list of at most `most` strings. `rule` is the error for one that `fits` refuses."""

    def check(value: object) -> tuple[str, ...]:
        texts = _texts(value, most, what)
        for text in texts:
            if not fits(text):
                raise ValueError(f"{text!r}: {rule}")
        return tuple(texts)

    return check


_names = _each(64, "names", _LABEL.fullmatch, _LABEL_RULE)
_models = _each(64, "names of models", _MODEL.fullmatch, "the name of a model, as its server spells it")
_efforts = _each(8, "efforts", _EFFORT.fullmatch, "an effort, such as low or high")
_paths = _each(64, "paths", _PATH.fullmatch, "an absolute path, or one that begins with ~/")
_variables = _each(
    64,
    "names of environment variables",
    _VARIABLE.fullmatch,
    "a name such as OPENAI_API_KEY; ZENMESH_… are the node's own",
)
_swarms = _each(
    256,
    'names of swarms, or ["*"] for every member',
    lambda name: name == ANY_SWARM or is_name(name),
    f'"{ANY_SWARM}", or a name: {NAME_RULE}',
)


def _listen(value: object) -> tuple[str, ...]:
    texts = _texts(value, MAX_ADDRESSES, "multiaddrs")
    if not texts:
        raise ValueError("at least one multiaddr")
    for text in texts:
        address = _typed(text)
        if address.family not in ("ip4", "ip6") or address.peer is not None:
            raise ValueError(f"{text!r}: listen on an IP address and a port, such as {DEFAULT_LISTEN[0]}")
    return tuple(texts)


def _announce(value: object) -> tuple[str, ...]:
    texts = _texts(value, MAX_ADDRESSES, "multiaddrs")
    for text in texts:
        address = _typed(text)
        if not address.port or address.peer is not None:
            raise ValueError(f"{text!r}: announce a host and the port that reaches this node, without /p2p/")
        if address.family in ("ip4", "ip6") and ip_address(address.host).is_unspecified:
            raise ValueError(f"{text!r}: that is every address of a machine, and others would dial themselves")
    return tuple(texts)


def _bootstrap(value: object) -> tuple[str, ...]:
    texts = _texts(value, 4 * MAX_ADDRESSES, "multiaddrs")
    for text in texts:
        address = _typed(text)
        if address.family != "dnsaddr" and not (address.port and address.peer):
            raise ValueError(f"{text!r}: a bootstrap address has a port and ends with /p2p/PEER_ID")
    return tuple(texts)


def seed_host(text: str) -> str:
    """Return the multiaddr of HOST, HOST:PORT, [IPV6]:PORT, or a multiaddr without a peer id. Raises ValueError."""
    multiaddr = text
    if not text.startswith("/"):
        found = _HOST.fullmatch(f"[{text}]" if text.count(":") > 1 and "[" not in text else text)
        if found is None:
            raise ValueError(f"{text!r}: HOST or HOST:PORT, such as seed.example.org")
        host = found["ip6"] or text.partition(":")[0]
        family = "ip4" if re.fullmatch(r"[0-9.]+", host) else "dns"
        multiaddr = f"/{'ip6' if found['ip6'] else family}/{host}/tcp/{found['port'] or DEFAULT_PORT}"
    address = _typed(multiaddr)
    if not address.port or address.peer is not None:
        raise ValueError(f"{text!r}: a seed host has a port, and no /p2p/")
    return address.address


def _seed_hosts(value: object) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(seed_host, _texts(value, 4 * MAX_ADDRESSES, "hosts"))))


def _relays(value: object) -> tuple[str, ...]:
    relays = [parse_relay(text) for text in _texts(value, MAX_RELAYS, "addresses of relays")]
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
        raise ValueError("one of " + ", ".join(CHOICES))
    return CHOICES[value]


def _rules(value: object) -> dict[str, Choice | None]:
    if not isinstance(value, dict):
        raise ValueError('a table of actions and choices, such as { set_priority = "approve", expel = "ask" }')
    for action in value:
        try:
            from_full_name(action)
        except UsageError as error:
            near = difflib.get_close_matches(action, ACTIONS, n=1)
            raise ValueError(f"no action is called {action!r}; did you mean {near[0]}?" if near else error) from None
    try:
        return {action: _choice(choice) for action, choice in value.items()}
    except ValueError as error:
        raise ValueError(f"the choice of each action is {error}") from None


def _program(value: object) -> tuple[str, ...]:
    words = _texts(value, 64, "words: a program and its arguments")
    if (words and not words[0]) or any("\0" in word for word in words):
        raise ValueError("the first word is a program: an absolute path, or a name on the PATH")
    return tuple(words)


def _metrics(value: object) -> tuple[str, int] | None:
    if value == "":
        return None
    host, colon, port = value.rpartition(":") if isinstance(value, str) else ("", "", "")
    if not (host and colon and port.isascii() and port.isdigit() and int(port) <= 0xFFFF):
        raise ValueError('HOST:PORT such as 127.0.0.1:9150, or "" for none')
    return host.removeprefix("[").removesuffix("]"), int(port)


def _command(value: object) -> tuple[str, ...]:
    words = _program(value)
    if not words:
        raise ValueError('a program and its arguments, such as ["python3", "/srv/agents/index.py"]')
    return words


def _cost(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= MAX_COST:
        raise ValueError(f"a number from 0 to {MAX_COST}, in steps of 0.001")
    return round(value * 1000)


def _optional(check: Callable[[list[str]], object], what: str) -> Callable[[object], str]:
    """Return a validator for one string that may be empty. `check` is the validator for a list of such strings."""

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
            raise ValueError("one of " + ", ".join(names))
        return str(value)

    return check


def _model_url(value: object) -> str:
    if value == "":
        return ""
    if not isinstance(value, str) or not (found := _MODEL_URL.fullmatch(value)):
        raise ValueError(
            "an address such as http://127.0.0.1:11434, without a key; only api-version may be its query"
        )
    _hosts([found["host"]])
    return value


def _dollars(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not (value == 0 or 0.0001 <= value <= 1e6):
        raise ValueError("dollars from 0.0001 to 1000000, or 0 for no limit")
    return value


def _prices(value: object) -> tuple[str, ...]:
    return tuple(text for text in _texts(value, 64, "prices") if named_price(text))


def _headers(value: object) -> tuple[str, ...]:
    headers = _texts(value, 16, "headers")
    for header in headers:
        if not _HEADER.fullmatch(header):
            raise ValueError('a name, a colon and a value, such as "anthropic-workspace-id: wrkspc_01"')
        if _OWN_HEADER.match(header):
            raise ValueError(f"the gateway sets {header.partition(':')[0]} itself")
    return tuple(headers)


def _hosts(value: object) -> tuple[str, ...]:
    hosts = _texts(value, 64, "hosts")
    for host in hosts:
        found = _HOST.fullmatch(host)
        if found is None or not 0 < int(found["port"] or 1) <= 0xFFFF:
            raise ValueError(f"{host!r}: HOST or HOST:PORT, such as packages.example.org")
        if found["ip6"]:
            IPv6Address(found["ip6"])
    return tuple(hosts)


def _indexes(value: object) -> tuple[str, ...]:
    indexes = _texts(value, len(INDEXES), "indexes, one of each kind")
    kinds = [index.partition("=")[0] for index in indexes]
    for kind, index in zip(kinds, indexes, strict=True):
        if kind not in INDEXES or kinds.count(kind) > 1:
            raise ValueError("KIND=URL, with each of these kinds at most once: " + ", ".join(INDEXES))
        if not _INDEX.fullmatch(index):
            raise ValueError(f"an address such as {kind}=https://packages.example.org/path, without a password")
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
        raise ValueError('days and hours, such as "Mon-Fri 19:00-07:00"')
    if value:
        parse_schedule(value)
    return value


def _about(value: object) -> str:
    if not isinstance(value, str) or len(value) > MAX_ABOUT or len(f"{value}.".splitlines()) > 1:
        raise ValueError(f"one line of at most {MAX_ABOUT} characters")
    if any(unicodedata.category(letter) in ("Cc", "Cs") for letter in value):
        raise ValueError("text without control characters")
    return value


def _offered_name(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(f"[{LETTERS}]{{0,{MAX_NAME}}}", value):
        raise ValueError(f"up to {MAX_NAME} letters, digits, dots, dashes and underscores")
    return value


def _branch(value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"(?!-)[^\x00-\x20\x7f~^:?*\[\\]{0,250}", value):
        raise ValueError("the name of a branch, such as main or origin/main")
    return value


def _ray_address(value: object) -> str:
    found = _HOST.fullmatch(value.removeprefix("ray://")) if isinstance(value, str) else None
    if value not in ("", "auto") and not (found and 0 < int(found["port"] or 0) <= 0xFFFF):
        raise ValueError('"auto", "HOST:PORT" or "ray://HOST:PORT"')
    return str(value)


def _processors(value: object) -> float:
    if (
        isinstance(value, int | float)
        and not isinstance(value, bool)
        and (0.001 <= value < 1 or value in range(1025))
    ):
        return value
    raise ValueError("a whole number up to 1024, or a share of one, such as 0.25")


POOL_FIELDS: dict[str, _Field] = {
    "type": _Field(_agent_type, None, "The name that borrowers ask for."),
    "preset": _Field(_one_of(PRESETS), "", "A known coding agent. It sets command, mode and model_api."),
    "command": _Field(_command, None, "The program and its arguments."),
    "count": _Field(_number(1, MAX_AGENTS), 1, "Agents that work at once."),
    "mode": _Field(
        _member(Mode), "once", "once: a plain program. lines: a resident one, in JSON lines. acp: a coding agent."
    ),
    "cost": _Field(_cost, 0, "Resource units for an hour of one agent."),
    "tags": _Field(_names, [], "Tags that borrowers see."),
    "max_duration_s": _Field(_number(1, 366 * 24 * 3600), 2 * 3600, "The time limit of one task."),
    "memory_mib": _Field(_number(0, 2**30), 0, "Memory of an agent with all that it starts; 0: no limit."),
    "standby": _Field(_number(0, MAX_AGENTS), 0, "Spare processes that start in advance (lines)."),
    "lend_to": _Field(
        _swarms, [ANY_SWARM], 'Swarms that may borrow them; "*" is every member, [] keeps them at home.'
    ),
    "runs_code": _Field(
        _switch, False, "It executes what a borrower sends: lent in a sandbox, to swarms named above."
    ),
    "readable": _Field(_paths, [], "Paths that its sandbox shows, such as where its tools are."),
    "tools": _Field(_paths, [], "Programs outside of the system that its sandbox shows, with what they need."),
    "environment": _Field(_variables, [], "Variables of the node's environment that it gets, such as an API key's."),
    "closed": _Field(_switch, False, "Its sandbox shows none of your files, and has no network."),
    "knows": _Field(_optional(_paths, "a path"), "", "A git repository of yours. It gets a read-only copy."),
    "about": _Field(_about, "", "What its agents are for. Borrowers read it."),
    "works_on": _Field(
        _optional(_paths, "a path"), "", "A git repository of yours. You review its changes to a copy."
    ),
    "base": _Field(_branch, "", "The branch that works_on or follow uses. Default: the main branch."),
    "follow": _Field(_switch, False, "Fetch that branch from its remote each minute, and start from there."),
    "project": _Field(_offered_name, "", "The name of works_on or knows for borrowers. Default: its directory's."),
    "review_days": _Field(_number(1, 366), REVIEW_DAYS, "How long a change waits for your review."),
    "notify": _Field(_program, [], "A program that gets each new review as JSON on its input."),
    "move_to": _Field(lambda value: None if value is None else _swarms(value), None, "Where its work may move."),
    "key_file": _Field(_optional(_paths, "a path"), "", "The file with the API key that the gateway adds."),
    "key_env": _Field(_optional(_variables, "the name of a variable"), "", "Or the node's variable with the key."),
    "model_api": _Field(_one_of(APIS), "", "The API of its model."),
    "model_url": _Field(_model_url, "", "The model server, if it is not the vendor's."),
    "models": _Field(_models, [], "The models that it may use, its default first; []: all."),
    "efforts": _Field(_efforts, [], "The efforts that a task may choose, the default first; []: all."),
    "model_headers": _Field(_headers, [], 'Headers for the model server, each as "name: value".'),
    "context_window": _Field(
        _number(0, 10**8), 0, "The context window of its models, in tokens; 0: the agent's default."
    ),
    "vendor_tools": _Field(_switch, False, "Allow tools that run at the vendor, such as web search."),
    "allow_hosts": _Field(_hosts, [], "Hosts that it may reach through the gateway, such as package registries."),
    "indexes": _Field(_indexes, [], 'Package indexes of your own, each as "KIND=URL". Their hosts are allowed.'),
    "index_tokens": _Field(_index_tokens, [], 'Tokens that the gateway adds for reading, each as "KIND=URL,FILE".'),
    "images": _Field(_images, [], 'Registries or images that a project may run on, such as "ghcr.io/acme".'),
    "images_mib": _Field(_number(1, 2**30), IMAGES_MIB, "Disk for all images of this node."),
    "tokens_per_day": _Field(_number(0, 10**15), TOKENS_PER_DAY, "Tokens for each borrower; 0: no limit."),
    "usd_per_day": _Field(_dollars, 0, "Dollars for each borrower; 0: no limit. It replaces the default of tokens."),
    "unpriced_quota": _Field(
        _number(0, 10**15), 0, "Beside usd_per_day: tokens of models without a price; 0: they are refused."
    ),
    "prices": _Field(_prices, [], 'Dollars for a million tokens: "MODEL=INPUT,OUTPUT[,CACHE_READ[,CACHE_WRITE]]".'),
    "premium_tiers": _Field(_switch, False, "Let requests choose the vendor's faster, more expensive tiers."),
    "available": _Field(_schedule, "", 'When others may borrow it, such as "Mon-Fri 19:00-07:00".'),
    "max_processes": _Field(_number(0, 2**22), 0, "Processes of one agent; 0: no limit."),
    "disk_mib": _Field(_number(0, 2**30), 0, "Files of one agent; 0: no limit."),
    "keep_mib": _Field(_number(1, 2**30), KEEP_MIB, "Workspaces and histories that each borrower may leave."),
    "warm_s": _Field(_number(0, 24 * 3600), WARM_S, "Seconds that a coding agent waits for the next turn."),
    "engine": _Field(_member(Engine), "local", "local: on this machine. ray: on a Ray cluster."),
    "address": _Field(_ray_address, "", "The address of the Ray cluster."),
    "cpus": _Field(_processors, 1, "CPUs that Ray reserves for one agent."),
    "gpus": _Field(_processors, 0, "GPUs that Ray reserves for one agent."),
}


def _pools(value: object) -> tuple[Pool, ...]:
    """Check the `[[agents]]` tables, and return their pools. A ConfigError names the pool and its field."""
    if not isinstance(value, list | tuple) or not all(isinstance(table, dict) for table in value):
        raise ValueError("one [[agents]] table for each type of agent")
    pools = [_pool(table, number) for number, table in enumerate(value, 1)]
    for number, pool in enumerate(pools):
        if pool.type in [other.type for other in pools[:number]]:
            raise ConfigError("agents.type", pool.type, "two [[agents]] tables have this type; raise `count` in one")
    return tuple(pools)


def _pool(table: Mapping[str, object], number: int) -> Pool:
    place = f"agents[{table.get('type', number)}]"
    for name in table:
        if name not in POOL_FIELDS:
            raise _no_such_field(f"{place}.{name}", table[name], name, POOL_FIELDS)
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
    pool = Pool(cost_milli=checked.pop("cost"), **checked)
    for name, rule in _conflicts(pool):
        raise ConfigError(f"{place}.{name}", given.get(name), rule)
    if pool.model_api and not pool.model_url:
        return replace(pool, model_url=APIS[pool.model_api].url)
    return pool


def _implied(table: Mapping[str, object]) -> dict[str, object]:
    """Return the defaults that follow from a pool's other fields."""
    implied: dict[str, object] = {}
    if preset := PRESETS.get(str(table.get("preset"))):
        implied |= {"command": list(preset.command), "mode": "acp", "model_api": next(iter(preset.apis))}
    elif table.get("model_url"):
        vendors = [name for name, api in APIS.items() if str(table["model_url"]).removesuffix("/v1") == api.url]
        implied["model_api"] = vendors[0] if vendors else "openai"  # what Ollama, vLLM and llama.cpp speak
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


def _conflicts(pool: Pool) -> Iterator[tuple[str, str]]:
    """Yield each field that conflicts with another field of the pool, and the rule that it breaks."""
    confined = pool.mode is Mode.ACP or pool.model_api or pool.allow_hosts or pool.knows or pool.works_on
    if pool.standby and (pool.mode is not Mode.LINES or pool.runs_code):
        yield (
            "standby",
            'only agents with mode = "lines" can have standbys, and only if they do not execute what others send',
        )
    if pool.engine is Engine.RAY and not pool.address:
        yield "address", 'name the Ray cluster: "auto", "HOST:PORT" or "ray://HOST:PORT"'
    if pool.engine is Engine.RAY and pool.standby:
        yield "standby", "agents on Ray cannot have standbys"
    for name in ("address", "cpus", "gpus"):
        if pool.engine is not Engine.RAY and getattr(pool, name) != POOL_FIELDS[name].default:
            yield name, 'it needs engine = "ray"'
    for name in ("review_days", "notify"):
        if not pool.works_on and getattr(pool, name) not in (POOL_FIELDS[name].default, ()):
            yield name, "it needs works_on, a repository of yours"
    for name in ("project", "follow"):
        if getattr(pool, name) and not (pool.works_on or pool.knows):
            yield name, "it needs works_on or knows, a repository of yours"
    if pool.base and not (pool.works_on or pool.follow):
        yield "base", "it needs works_on, a repository of yours, or knows with follow"
    if pool.index_tokens and pool.engine is Engine.RAY:
        yield "index_tokens", "agents on Ray cannot use a token for an index"
    if pool.works_on and pool.engine is Engine.RAY:
        yield "works_on", "agents on Ray cannot work on a repository of yours"
    if pool.works_on and pool.mode is Mode.LINES and not pool.runs_code:
        yield "works_on", 'a process that serves several tasks cannot work on your repository: use mode = "once"'
    if pool.works_on and pool.move_to:
        yield "move_to", "work on your own repository never moves to another swarm"
    if pool.standby and confined:
        yield "standby", "agents with a model, allow_hosts or knows cannot have standbys"
    if (pool.runs_code or pool.mode is Mode.ACP) and ANY_SWARM in pool.lend_to:
        yield "lend_to", "agents that execute what a borrower sends are lent to swarms that you name, never to all"
    if confined and not pool.closed:
        yield "closed", "coding agents, and agents with a model, allow_hosts, knows or works_on, are always closed"
    if pool.images and not (pool.closed and pool.runs_commands and pool.engine is Engine.LOCAL):
        yield "images", "an image needs a closed sandbox on this machine, and a coding agent or runs_code"
    if ANY in pool.images and pool.lend_to:  # a borrower could have skopeo call any host of the LAN
        yield "images", 'name each registry, such as "docker.io": only agents that are lent to nobody may have "*"'
    if pool.key_file and pool.key_env:
        yield "key_env", "name either a key file or a variable, not both"
    if pool.key_env in pool.environment:
        yield "environment", f"{pool.key_env} holds the key, which only the gateway may see"
    if not pool.model_api and (pool.key_file or pool.key_env or pool.models or pool.model_url or pool.model_headers):
        yield "model_api", "name the API of the model: " + ", ".join(APIS)
    if pool.model_api and not (pool.key_file or pool.key_env or pool.model_url):
        yield "key_file", "the agent needs an API key, or the address of a model server of your own"
    if pool.unpriced_quota and not pool.usd_per_day:
        yield "unpriced_quota", "it needs usd_per_day; without that, use tokens_per_day"
    if (pool.usd_per_day or pool.prices) and not pool.model_api:
        yield "usd_per_day" if pool.usd_per_day else "prices", "only an agent with a model has a cost in dollars"
    if pool.context_window and (pool.preset not in PRESETS or not PRESETS[pool.preset].takes_window):
        takers = listed((name for name, preset in PRESETS.items() if preset.takes_window), "and")
        yield "context_window", f"only the presets {takers} can be told their context window"
    if 0 < pool.context_window < 1024:
        yield "context_window", "a number of tokens, such as 65536"
    if pool.efforts and Ability.EFFORT not in abilities_of(pool):
        yield "efforts", f"{pool.preset or 'this kind of agent'} has no choice of efforts"
    elif (known := efforts_of(replace(pool, efforts=()))) and not set(pool.efforts) <= set(known):
        yield "efforts", f"{pool.preset} knows only " + ", ".join(known)
    if preset := PRESETS.get(pool.preset):
        if pool.mode is not Mode.ACP:
            yield "mode", "a preset always has the mode acp"
        if pool.model_api not in preset.apis:
            yield "model_api", f"{pool.preset} speaks only " + ", ".join(preset.apis)
        if preset.needs_model and not pool.models:
            yield "models", f"{pool.preset} has no default model, so name one"


FIELDS: dict[str, _Field] = {
    "swarm": _Field(_swarm_name, None, "The name of this swarm, unique in its federation."),
    "project": _Field(_project_name, None, "The project that its agents work on."),
    "profile": _Field(
        _member(ProfileName), "lan", "Timing: lan (one building), wan (the internet) or spec (slow and frugal)."
    ),
    "listen": _Field(_listen, list(DEFAULT_LISTEN), "Where to listen. Port 0 takes any free port at each start."),
    "bootstrap": _Field(_bootstrap, [], "Members to dial at start, with /p2p/PEER_ID at the end."),
    "secret_file": _Field(_optional(_paths, "a path"), "", "The secret by which this node joins and admits."),
    "expect": _Field(_number(0, MAX_EXPECT), 0, "With a secret: so many machines found and vote. 0 only joins."),
    "seed_hosts": _Field(_seed_hosts, [], "With a secret: other machines, as HOST or HOST:PORT."),
    "federation": _Field(
        _optional(_each(1, "names", is_name, NAME_RULE), "a name"), "", "With `expect`: the name of what they found."
    ),
    "announce": _Field(_announce, [], "Addresses to tell others instead of those of this machine (NAT, proxies)."),
    "relays": _Field(_relays, [], "Relays for members that cannot dial each other. Their addresses are secret."),
    "mdns": _Field(_switch, True, "Find others on this LAN, and be found."),
    "gossip_writes": _Field(_switch, False, "Send all writes by gossipsub, also where direct links are cheaper."),
    "map_port": _Field(_switch, False, "Ask the router to forward the port, by NAT-PMP or UPnP."),
    "metrics": _Field(_metrics, "", 'Serve Prometheus metrics on HOST:PORT too; "" for the control socket only.'),
    "notify": _Field(_program, [], "A program that runs when a turn or a plan ends, or something waits for you."),
    "blocked": _Field(_each(1024, "names of swarms", is_name, NAME_RULE), [], "Swarms that get none of your agents."),
    "price_table": _Field(_optional(_paths, "a path"), "", "The prices of models, from `zenmesh lent update`."),
    "govern": _Field(
        _switch, True, "Ready to govern with the other queens. false holds back the handover of an older federation."
    ),
    "voting.rules": _Field(
        _rules, {}, 'How this queen votes by itself, by action: { set_priority = "approve", expel = "reject" }.'
    ),
    "voting.default": _Field(
        _choice,
        ASK,
        "For other actions: approve, reject, abstain, or ask (the hook, else `zenmesh vote`).",
    ),
    "voting.hook": _Field(
        _program, [], "A program that is asked: the proposal as JSON on its input, its choice as JSON on its output."
    ),
    "voting.hook_timeout_s": _Field(
        _number(1, 3600), 30, "The hook's time limit. After it, vote with `zenmesh vote`."
    ),
    "capabilities.worker_types": _Field(_names, [], "What this swarm's agents can do."),
    "capabilities.max_workers": _Field(
        _number(0, 1_000_000), 0, "Agents that it can run at once; both follow from [[agents]], if any."
    ),
    "capabilities.memory_mib": _Field(_number(0, 2**30, MIB), 0, "Memory it offers them, in MiB; 0: what is free."),
    "limits.max_links": _Field(_number(8, 4096), 256, "Open connections at most."),
    "limits.max_strangers": _Field(_number(1, 1024), 16, "How many of these may come from non-members."),
    "limits.journal_mib": _Field(_number(1, 4096, MIB), 16, "The journal size that starts a compaction."),
    "limits.task_archive_mib": _Field(_number(1, 1 << 20, MIB), 4096, "Room for ended tasks and their results."),
    "limits.task_archive_days": _Field(_number(1, 36500), 90, "How long ended tasks are kept."),
    "limits.chunk_cache_mib": _Field(_number(0, 1 << 20, MIB), 4096, "Room for files that no task needs any more."),
    "agents": _Field(_pools, [], "Agents that work here, for this swarm and for others."),
}


def load_config(path: Path) -> Config:
    """Read and check the file `path`. A ConfigError names the file and line, or the field, its value and the rule."""
    return check_config(read_defaults(path.parent) | read_fields(path))


def read_fields(path: Path) -> dict[str, Any]:
    """Return the unchecked fields of the file `path`. Raises ConfigError."""
    remedy = "fix it, or restore a backup"
    text = ""
    try:
        text = saved_text(path.read_bytes())
        return tomllib.loads(text)
    except FileNotFoundError:
        rule = 'restore a backup, or write two lines into it: swarm = "NAME" and project = "NAME"'
        raise ConfigError(str(path), "missing", rule) from None
    except OSError as error:
        raise ConfigError(str(path), "unreadable", error.strerror or str(error)) from None
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
        raise ConfigError(str(path), f"line {line}", f"neither UTF-8 nor UTF-16 text; {remedy}") from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(str(path), "not TOML", f"{error}{_where(str(error), text)}; {remedy}") from None


def _where(error: str, text: str) -> str:
    """Show the line that `error` names, with invisible characters escaped, and a likely cause."""
    found = re.search(r"at line (\d+)", error)
    if found is None:
        return ""
    line = text.split("\n")[int(found[1]) - 1].strip()
    shown = clean(line, escape)
    if shown != line:
        hint = " (the \\u escape here marks an invisible character: remove it)"
    elif "twice" in error and line.startswith("["):
        hint = " (the file has this table already: change the fields there)"
    elif "\\" in line:
        hint = " (in a text, a backslash is written twice)"
    elif "Invalid value" in error:
        hint = ' (text needs straight quotes: "text"; true and false are lower case)'
    else:
        hint = ""
    return f": {shown[:_SHOWN]}{hint}"


def check_config(values: Mapping[str, object]) -> Config:
    """Check `values`, as parsed from TOML. Raises ConfigError for an unknown, missing or invalid field."""
    given = _flatten(values)
    for name in given:
        if name not in FIELDS:
            raise _no_such_field(name, given[name], name, FIELDS)
    checked = {name: check_field(name, given.get(name, spec.default)) for name, spec in FIELDS.items()}
    for_all = {name: checked[name] for name in ("blocked", "price_table")}
    pools = checked["agents"] = tuple(replace(pool, **for_all) for pool in checked["agents"])
    types, most = checked.pop("capabilities.worker_types"), checked.pop("capabilities.max_workers")
    capabilities = Capabilities(
        worker_types=tuple(pool.type for pool in pools) or types,
        max_workers=sum(pool.count for pool in pools) or most,
        memory_available=checked.pop("capabilities.memory_mib"),
    )
    limits = Limits(
        max_links=checked.pop("limits.max_links"),
        max_strangers=checked.pop("limits.max_strangers"),
        journal_bytes=checked.pop("limits.journal_mib"),
        task_archive_bytes=checked.pop("limits.task_archive_mib"),
        task_archive_days=checked.pop("limits.task_archive_days"),
        chunk_cache_bytes=checked.pop("limits.chunk_cache_mib"),
    )
    hook = Hook(program=checked.pop("voting.hook"), timeout_s=checked.pop("voting.hook_timeout_s"))
    voting = VotingPolicy(
        rules=checked.pop("voting.rules"), default=checked.pop("voting.default"), routine=not hook.program
    )
    return Config(capabilities=capabilities, limits=limits, voting=voting, hook=hook, **checked)


def _no_such_field(place: str, value: object, name: str, known: Iterable[str]) -> ConfigError:
    near = difflib.get_close_matches(name.lower(), known, n=1)
    last = name.rpartition(".")[2]
    if last in FIELDS and place != last:  # TOML puts a field that follows a table into that table
        hint = f"{last} belongs above the first [table] of the file"
    else:
        hint = f"did you mean {near[0]}?" if near else "known are " + ", ".join(known)
    return ConfigError(place, value, Coded(Code.UNKNOWN_SETTING, f"no such field; {hint}"))


def check_field(name: str, value: object) -> Any:
    """Check and convert the value of the field `name`. Raises ConfigError."""
    try:
        return FIELDS[name].check(value)
    except ValueError as error:
        shown = list(value) if isinstance(value, tuple) else value  # as it would stand in the file
        raise ConfigError(name, shown, str(error)) from None


def override(config: Config, **values: object) -> Config:
    """Replace top-level fields by values of the command line. None keeps a field. Raises ConfigError."""
    return replace(config, **{name: check_field(name, value) for name, value in values.items() if value is not None})


def render_config(values: Mapping[str, object]) -> str:
    """Return the text of a config.toml: every field with its comment, and its value from `values` or its default."""
    given = _flatten(values)
    lines, table = [], ""
    pools = given.pop("agents", ())
    for name, spec in FIELDS.items():
        if name == "agents":
            continue
        section, _, key = name.rpartition(".")
        if section != table:
            lines += [f"[{section}]", ""]
            table = section
        unset = "# " if name in _NEWER and name not in given else ""
        lines += [f"# {spec.comment}", f"{unset}{key} = {_toml(given.get(name, spec.default))}", ""]
    for pool in pools if isinstance(pools, list | tuple) else ():
        lines += ["[[agents]]", *(f"{key} = {_toml(value)}" for key, value in pool.items()), ""]
    return "\n".join(lines) + ("" if pools else _EXAMPLE)


def _toml(value: object) -> str:
    """Render a TOML value. Apart from tables, it is the same as JSON."""
    if isinstance(value, dict) and value:
        return "{ " + ", ".join(f"{json.dumps(key)} = {_toml(inner)}" for key, inner in value.items()) + " }"
    return json.dumps(value)


def _flatten(values: Mapping[str, object]) -> dict[str, object]:
    """Flatten nested tables to dotted names, such as `limits.max_links`. `agents` stays as it is."""
    flat: dict[str, object] = {}
    for name, value in values.items():
        if isinstance(value, dict) and name != "agents":
            flat |= {f"{name}.{key}": inner for key, inner in value.items()}
        else:
            flat[name] = value
    return flat
