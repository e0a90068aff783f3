"""Builds and parses the packets of libp2p's mDNS discovery. This module does no I/O.

A query asks for `_p2p._udp.local. PTR`. A response has one PTR record for `<random name>._p2p._udp.local.` in the
answer section. The additional section has a TXT record for that name, with one `dnsaddr=<multiaddr>/p2p/<peer id>`
string per address (libp2p specs, discovery/mdns.md; RFC 6762, RFC 6763 §6). zenmesh appends its own `zm.…=` strings,
which other implementations ignore. The response also includes an SRV record and the host's address records, because
DNS-SD browsers, including the one that py-libp2p uses, need them to resolve a service. zenmesh itself needs only the
TXT strings to discover a peer.

Implementations differ, so the parser accepts records in any section, but checks their content strictly:

* js-libp2p sends PTR and one TXT record per address, all in the answer section;
* rust-libp2p puts TXT into the additional section with the cache-flush bit, and may quote the string;
* go-libp2p sends several strings in one TXT record;
* py-libp2p adds SRV and A records, and numbers its strings `dnsaddr=`, `dnsaddr2=`, …

A query lists the instances that are already known, which then need not respond (RFC 6762 §7.1). It also lists this
node's own name, so that the node can recognise its own queries when multicast loopback delivers them back.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from mesh.runtime.mdns.dnsaddr import Endpoint, parse_address, parse_dnsaddr
from mesh.runtime.mdns.records import ANY_CLASS, IN, MAX_LABEL, TOP_BIT, Kind, Name, Question, Record, Writer, read
from wire.errors import DecodeError, Offence
from wire.ids import PeerId

SERVICE = "_p2p._udp.local."
SERVICE_NAME: Name = (b"_p2p", b"_udp", b"local")
META_NAME: Name = (b"_services", b"_dns-sd", b"_udp", b"local")
_DOMAIN: Name = (b"local",)

MAX_PACKET = 9_000  # bytes, RFC 6762 §17
MAX_RECORDS = 128  # per packet, including questions
MAX_ADDRESSES = 16  # per announcement
MAX_ATTRIBUTES = 16
MAX_STRING = 255  # bytes of one TXT string, RFC 1035 §3.3
TEXT_BUDGET = 1_200  # bytes of strings in our own TXT record
FRAME = 1_440  # bytes of a packet that fits an Ethernet frame
TTL_S = 4_500  # RFC 6762 §10
HOST_TTL_S = 120  # RFC 6762 §10, for SRV and address records
LEGACY_TTL_S = 10  # RFC 6762 §6.7
ATTRIBUTE_PREFIX = "zm."

_HEADER = struct.Struct("!6H")
_RESPONSE, _AUTHORITATIVE, _OPCODE = 0x8000, 0x0400, 0x7800
_DNSADDR = re.compile(r"dnsaddr\d*=(.*)", re.IGNORECASE)
# A packet without one of these labels is irrelevant, so most of a LAN's mDNS traffic is dropped unparsed.
_OUR_LABELS = (b"\x04_p2p", b"\x09_services")
# the record types that a query may ask of an instance or its host
_OF_INSTANCES = (Kind.TXT, Kind.SRV, Kind.A, Kind.AAAA, Kind.ANY)


@dataclass(frozen=True, slots=True, kw_only=True)
class Advertisement:
    """What a node advertises on the LAN: its multiaddrs, best first and without `/p2p/…`, and `zm.…` attributes.

    `open_everywhere` lists the node's wildcard listen addresses. When the node advertises on a network interface, it
    replaces each wildcard with that interface's IP addresses.
    """

    peer: PeerId
    addresses: tuple[str, ...]
    open_everywhere: tuple[str, ...] = ()
    attributes: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """An mDNS query that is relevant to this node. `known` lists the instances that the querier already knows."""

    id: int
    services: bool  # asks for libp2p peers
    types: bool  # asks which kinds of service exist
    unicast: bool
    known: frozenset[str] = frozenset()
    names: frozenset[str] = frozenset()  # instances and hosts that are queried by name
    questions: tuple[Question, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcement:
    """A peer as described by its mDNS response. `instance` is the instance name that the peer chose."""

    instance: str
    peer: PeerId
    endpoints: tuple[Endpoint, ...]
    attributes: Mapping[str, str]
    ttl_s: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """The parts of an mDNS packet that are relevant to this node. `refused` counts invalid announcements."""

    query: Query | None = None
    announcements: tuple[Announcement, ...] = ()
    goodbyes: tuple[str, ...] = ()
    refused: int = 0


def instance_name(label: str) -> Name:
    """Return the full DNS name of the instance `label` (at most 63 characters of a–z, 0–9)."""
    return (label.encode(), *SERVICE_NAME)


def _host_name(label: str) -> Name:
    return (label.encode(), *_DOMAIN)


def build_query(own: str | None = None, known: Iterable[str] = ()) -> bytes:
    """Build the query for all libp2p peers.

    This node's instance `own` and the instances in `known` are listed as known answers, so they need not respond.
    Known instances that do not fit in the packet are omitted, and will respond again.
    """
    writer = Writer()
    writer.ask(Question(SERVICE_NAME, Kind.PTR))
    if own is not None:
        writer.point(SERVICE_NAME, instance_name(own), TTL_S)
    for instance in known:
        label = instance.removesuffix(f".{SERVICE}").encode("latin-1")
        if len(writer) + 2 * MAX_LABEL > FRAME:
            break
        if len(label) <= MAX_LABEL:
            writer.point(SERVICE_NAME, (label, *SERVICE_NAME), TTL_S)
    return writer.packet()


def build_response(label: str, advertisement: Advertisement, ttl_s: int = TTL_S, query: Query | None = None) -> bytes:
    """Build the mDNS response that describes this node.

    If `ttl_s` is 0, the response is a goodbye (RFC 6762 §10.1). If `query` is given, the response is a legacy unicast
    response (§6.7), which repeats the query's ID and question, and has a short TTL and no cache-flush bit. Attribute
    values are truncated to fit a TXT string, and addresses that do not fit the frame are omitted.
    """
    owner, host = instance_name(label), _host_name(label)
    writer = _response(query, SERVICE_NAME)
    if query is not None:
        ttl_s = min(ttl_s, LEGACY_TTL_S)
    ours = IN if query is not None else IN | TOP_BIT
    writer.point(SERVICE_NAME, owner, ttl_s)
    writer.text(owner, _strings(advertisement), ttl_s, ours)
    endpoints = [one for one in map(parse_address, advertisement.addresses) if one is not None]
    if endpoints:
        host_ttl_s, port = min(ttl_s, HOST_TTL_S), endpoints[0].port
        writer.serve(owner, host, port, host_ttl_s, ours)
        for ip in dict.fromkeys(endpoint.ip for endpoint in endpoints if endpoint.port == port):
            kind = Kind.A if ip.version == 4 else Kind.AAAA
            if not ip.is_unspecified and len(writer) + 2 * len(ip.packed) <= FRAME:
                writer.data(host, kind, ip.packed, host_ttl_s, ours)
    return writer.packet()


def build_types_response(query: Query | None = None) -> bytes:
    """Build the response to a service type enumeration query (RFC 6763 §9)."""
    writer = _response(query, META_NAME)
    writer.point(META_NAME, SERVICE_NAME, LEGACY_TTL_S if query is not None else TTL_S)
    return writer.packet()


def _response(query: Query | None, answered: Name) -> Writer:
    """Start a response with no records. For a legacy query, copy the query's ID and questions into it."""
    if query is None:
        return Writer(flags=_RESPONSE | _AUTHORITATIVE)
    writer = Writer(id=query.id, flags=_RESPONSE | _AUTHORITATIVE)
    for question in query.questions or (Question(answered, Kind.PTR),):
        writer.ask(question)
    return writer


def _strings(advertisement: Advertisement) -> list[bytes]:
    attributes = [_cut(f"{key}={value}") for key, value in sorted(advertisement.attributes.items())]
    room = TEXT_BUDGET - sum(1 + len(string) for string in attributes)
    addresses = []
    for address in advertisement.addresses[:MAX_ADDRESSES]:
        string = f"dnsaddr={address}/p2p/{advertisement.peer}".encode()
        if parse_address(address) is not None and len(string) <= MAX_STRING and len(string) < room:
            addresses.append(string)
            room -= 1 + len(string)
    return addresses + attributes or [b""]


def _cut(text: str) -> bytes:
    """Encode `text` as UTF-8, truncated at a character boundary to fit a TXT string."""
    return text.encode()[:MAX_STRING].decode(errors="ignore").encode()


def parse(data: bytes, own: str | None = None) -> Packet:
    """Parse an mDNS packet. `own` is this node's label. Raises DecodeError if it is malformed or over a limit."""
    if len(data) > MAX_PACKET:
        raise DecodeError(f"mDNS packet is too large ({len(data)} bytes)", Offence.OVERSIZE)
    if len(data) < _HEADER.size:
        raise DecodeError("packet is shorter than a DNS header")
    lowered = data.lower()
    if not any(label in lowered for label in _OUR_LABELS) and (own is None or own.encode() not in lowered):
        return Packet()
    identity, flags, *counts = _HEADER.unpack_from(data)
    if flags & _OPCODE or sum(counts) > MAX_RECORDS:
        raise DecodeError(f"unsupported opcode or too many records (flags {flags:#06x}, records {counts})")
    message = read(data, counts)
    if flags & _RESPONSE:
        return _response_of((*message.answers, *message.others))
    return Packet(query=_query_of(identity, message.questions, message.answers))


def _query_of(identity: int, asked: Iterable[Question], answers: Iterable[Record]) -> Query | None:
    services = types = unicast = False
    names: set[str] = set()
    questions = []
    for question in asked:
        if question.record_class & ~TOP_BIT not in (IN, ANY_CLASS) or not question.name:
            continue
        pointers = question.kind in (Kind.PTR, Kind.ANY)
        if question.name == SERVICE_NAME and pointers:
            services = True
        elif question.name == META_NAME and pointers:
            types = True
        elif question.kind in _OF_INSTANCES and question.name[1:] in (SERVICE_NAME, _DOMAIN):
            names.add(_key(question.name))
        else:
            continue
        unicast = unicast or bool(question.record_class & TOP_BIT)
        questions.append(Question(question.name, question.kind, question.record_class & ~TOP_BIT))
    if not questions:
        return None
    # §7.1: an answer past half of its TTL is sent again
    known = frozenset(_key(target) for target, ttl_s in _pointers(answers) if ttl_s * 2 >= TTL_S)
    return Query(
        id=identity,
        services=services,
        types=types,
        unicast=unicast,
        known=known,
        names=frozenset(names),
        questions=tuple(questions),
    )


def _key(name: Name) -> str:
    return "".join(label.decode("latin-1") + "." for label in name)


def key_of(label: str) -> str:
    """Return the name of the instance `label` as it appears in parsed packets."""
    return _key(instance_name(label))


def host_of(label: str) -> str:
    """Return the host name of the instance `label` as it appears in parsed queries."""
    return _key(_host_name(label))


def _is_instance(name: Name) -> bool:
    return len(name) > len(SERVICE_NAME) and name[-len(SERVICE_NAME) :] == SERVICE_NAME


def _pointers(records: Iterable[Record]) -> Iterator[tuple[Name, int]]:
    """Yield the target and TTL of each PTR record that points to a libp2p instance."""
    for record in records:
        if record.target is not None and record.name == SERVICE_NAME and _is_instance(record.target):
            yield record.target, record.ttl_s


def _response_of(records: Iterable[Record]) -> Packet:
    gone = {_key(target): True for target, ttl_s in _pointers(records) if ttl_s == 0}
    texts: dict[str, list[bytes]] = {}
    lives: dict[str, int] = {}
    for record in records:
        if record.target is not None or not _is_instance(record.name):
            continue
        key = _key(record.name)
        lives[key] = min(record.ttl_s, lives.get(key, record.ttl_s))
        texts.setdefault(key, []).extend(record.strings)
    gone |= {key: True for key, ttl_s in lives.items() if ttl_s == 0}
    announcements = []
    refused = 0
    for key, strings in texts.items():
        if key in gone:
            continue
        announcement = _announcement(key, strings, lives[key])
        if announcement is None:
            refused += 1
        else:
            announcements.append(announcement)
    return Packet(announcements=tuple(announcements), goodbyes=tuple(gone), refused=refused)


def _announcement(instance: str, strings: list[bytes], ttl_s: int) -> Announcement | None:
    """Parse TXT strings into an announcement.

    Return None if the strings contain no usable address, or more than one peer ID.
    """
    endpoints: dict[Endpoint, PeerId] = {}
    attributes: dict[str, str] = {}
    for string in strings:
        try:
            text = string.decode().strip('"')
        except UnicodeDecodeError:
            continue
        if match := _DNSADDR.fullmatch(text):
            if (parsed := parse_dnsaddr(match[1])) is not None and len(endpoints) < MAX_ADDRESSES:
                endpoints[parsed[1]] = parsed[0]
        elif text.startswith(ATTRIBUTE_PREFIX) and "=" in text and text.isprintable():
            key, _, value = text.partition("=")
            if len(attributes) < MAX_ATTRIBUTES:
                attributes.setdefault(key, value)
    peers = list(dict.fromkeys(endpoints.values()))
    if len(peers) != 1:
        return None
    return Announcement(
        instance=instance, peer=peers[0], endpoints=tuple(endpoints), attributes=attributes, ttl_s=ttl_s
    )
