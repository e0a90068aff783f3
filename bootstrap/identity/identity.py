"""Loads a home's identity, either as a member of a federation or as a swarm that has yet to join one.

The keys, certificate and genesis are separate files, and each may be damaged, swapped or left over from another home.
They are checked against each other before anything starts. Errors identify the mismatched file.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

from bootstrap.home.config import Config
from bootstrap.home.format import home_option
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import BACKUP, NODE, ROOT, has_key, queen, queen_terms, read_key
from bootstrap.identity.backup_request import read_request
from bootstrap.identity.certificates import JOINING, certify, root_of
from consensus.certificates import MemberCert, parse_member_cert, peek_federation
from consensus.genesis import Genesis, parse_genesis
from mesh.protocol.commands import Join
from mesh.protocol.core.context import Identity
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.fleet.admitting import with_suffix
from mesh.protocol.members.intent import JoinIntent, parse_intent
from wire.errors import ConfigError, RemoteError
from wire.ids import PeerId, SwarmId, peer_id_of, swarm_id_of
from zenmesh.codes import Code, Coded

_RESTORE = "restore this file from a backup (`zenmesh home restore`)"


@dataclass(frozen=True, slots=True)
class Member:
    """A home that belongs to a federation."""

    identity: Identity
    genesis: Genesis


@dataclass(frozen=True, slots=True)
class Outsider:
    """A home that does not belong to a federation yet. `intent` is the user's pending join request, if any."""

    applicant: Applicant
    intent: JoinIntent | None


def load_membership(home: Home, wall_ms: Callable[[], int]) -> Member | Outsider:
    """Load the home's identity. Raises ConfigError if a file is missing, damaged, or inconsistent with the others."""
    if home.restored:
        raise ConfigError(
            str(home.path),
            "restored",
            "this home was restored from an archive: run `zenmesh recover --new-term` before starting the node",
        )
    raw = home.genesis()
    if raw is not None:
        return load_member(home, raw)
    node = read_key(home.keys, NODE)
    return Outsider(_applicant(home, peer_id_of(node.public), wall_ms), load_intent(home))


def load_member(home: Home, raw: bytes) -> Member:
    """Load the identity of a home, given the encoded genesis `raw` of its federation. Raises ConfigError."""
    try:
        genesis = parse_genesis(raw)
    except RemoteError as error:
        raise ConfigError(
            str(home.genesis_file), "damaged", f"{error}; copy it from another member's home"
        ) from error
    if home.backup_file.exists() and home.certificate() is None:
        return Member(_backup_identity(home), genesis)
    certificate = _certificate(home, genesis)
    key = read_key(home.keys, queen(certificate.term))
    node = read_key(home.keys, NODE)
    if key.public != certificate.queen_key:
        rule = f"it does not match the certificate's key for term {certificate.term}; {_RESTORE}"
        raise ConfigError(str(home.keys / queen(certificate.term).file), "wrong key", rule)
    peer = peer_id_of(node.public)
    if peer != certificate.peer:
        rule = f"it does not match the certificate's peer ID ({certificate.peer}); {_RESTORE}"
        raise ConfigError(str(home.keys / NODE.file), peer, rule)
    identity = Identity(
        swarm=certificate.swarm,
        name=certificate.name,
        project=certificate.body.project,
        peer=peer,
        term=certificate.term,
        queen_key=key,
        certificate=certificate.raw,
        boot_nonce=os.urandom(16),
    )
    return Member(identity, genesis)


def _backup_identity(home: Home) -> Identity:
    """Load the identity of a backup node. Its term number is 0 until the chain assigns it a term."""
    request = read_request(home.backup_file)
    node, key = read_key(home.keys, NODE), read_key(home.keys, BACKUP)
    if (peer_id_of(node.public), key.public) != (request.peer, request.key):
        rule = f"its keys do not match those in keys/; {_RESTORE}"
        raise ConfigError(str(home.backup_file), "from another home", rule)
    return Identity(
        swarm=request.swarm,
        name=request.name,
        project=home.config().project,
        peer=request.peer,
        term=0,
        queen_key=key,
        certificate=b"",
        boot_nonce=os.urandom(16),
    )


def names_of(member: Member, config: Config) -> tuple[tuple[str, str], list[str]]:
    """Return the swarm and project names from the certificate.

    Also return a warning for each name that is different in config.toml.
    """
    names = member.identity.name, member.identity.project
    said = {"swarm": (config.swarm, names[0]), "project": (config.project, names[1])}
    return names, [
        Coded(
            Code.BAD_SETTING,
            f"{field} = {typed!r} in config.toml is ignored: this node's certificate specifies {name!r}",
        )
        for field, (typed, name) in said.items()
        # A fleet adds the suffix if the name is already in use.
        if name not in (typed, with_suffix(typed, member.identity.peer))
    ]


def load_intent(home: Home) -> JoinIntent | None:
    """Return the pending join that `zenmesh join` saved in the home, or None. Raises ConfigError."""
    fields = home.pending_join()
    if fields is None:
        return None
    operation = Join(
        ticket=fields.get("ticket"),
        peer=fields.get("peer"),
        lan=fields.get("lan") == "yes",
        federation=fields.get("federation"),
        ask=tuple(fields.get("ask", "").split()),
    )
    return parse_intent(operation)


def intent_fields(intent: JoinIntent) -> dict[str, str]:
    """Encode a pending join as normalized one-line fields, which `load_intent` reads."""
    kept = {
        "ticket": intent.ticket and intent.ticket.text,
        "peer": intent.peer,
        "federation": intent.federation and intent.federation.hex(),
        "ask": " ".join(intent.ask),
    }
    return {name: text for name, text in kept.items() if text} | ({"lan": "yes"} if intent.lan else {})


def _applicant(home: Home, peer: PeerId, wall_ms: Callable[[], int]) -> Applicant:
    config = home.config()
    if home.backup_file.exists():
        me = _backup_identity(home)
        return Applicant(
            swarm=me.swarm,
            name=me.name,
            project=me.project,
            peer=me.peer,
            certify=lambda federation, known_ms, member: b"",
            backup=True,
        )
    if not queen_terms(home.keys):
        raise ConfigError(str(home.keys), "no queen key", _RESTORE)
    return Applicant(
        swarm=_swarm(home),
        name=config.swarm,
        project=config.project,
        peer=peer,
        certify=lambda federation, known_ms, member: certify(
            home, federation, wall_ms(), known_ms, member, config.swarm
        ),
        home_option=home_option(home.path),
    )


def _swarm(home: Home) -> SwarmId:
    """Return the home's swarm ID. It is derived from the root key, or from the certificate if the key is absent."""
    raw = None if has_key(home.keys, ROOT) else home.certificate()
    if raw is None:
        return swarm_id_of(root_of(home, rule=JOINING).public)
    try:
        return parse_member_cert(raw, peek_federation(raw)).swarm
    except RemoteError as error:
        raise ConfigError(str(home.certificate_file), "damaged", f"{error}; {_RESTORE}") from error


def _certificate(home: Home, genesis: Genesis) -> MemberCert:
    """Return the home's certificate from `member.cert`.

    A federation's creator has no such file during its first term, so its certificate is read from the genesis.
    """
    raw = home.certificate()
    if raw is not None:
        for federation in (genesis.federation_id, None):
            try:
                return parse_member_cert(raw, federation)
            except RemoteError as error:
                failure = error
        raise ConfigError(str(home.certificate_file), "from another federation", f"{failure}; {_RESTORE}")
    node = peer_id_of(read_key(home.keys, NODE).public)
    for certificate in genesis.members:
        if certificate.peer == node:
            return certificate
    raise ConfigError(str(home.certificate_file), "missing", f"{_RESTORE}, or run `zenmesh recover --new-term`")
