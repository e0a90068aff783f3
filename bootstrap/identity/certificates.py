"""Signs certificates for a home's queen with the home's root key.

    certify(home, federation, now)                    to join, in the home's first term
    certify(home, federation, now, member=member)     to rejoin, in the term after that of `member`
    certify_term(home, federation, root, term, …)     for a given term

A new home that uses an old root key has none of its swarm's history, so it reads the last term from the chain.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from bootstrap.home.config import Config
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import (
    NODE,
    ROOT,
    has_key,
    new_key,
    queen,
    queen_terms,
    read_key,
    read_key_file,
    write_key,
)
from consensus.certificates import Backup, MemberCert, make_member_cert, parse_member_cert, year_from
from consensus.membership import Member
from wire.errors import ConfigError, RemoteError
from wire.ids import FederationId, peer_id_of
from wire.keys import SigningKey

_ONCE = "this operation requires the root key: restore this file temporarily, or specify it with --root-key FILE"
JOINING = (
    "joining requires the root key to sign this swarm's certificate: put the key back in the home until the join is"
    " complete"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Claims:
    """The fields of a certificate other than its keys. They are copied unchanged into the next term's certificate."""

    name: str
    project: str
    weight: int = 1
    backups: tuple[Backup, ...] = ()

    @classmethod
    def of(cls, config: Config) -> Claims:
        return cls(name=config.swarm, project=config.project)

    @classmethod
    def of_certificate(cls, held: MemberCert) -> Claims:
        return cls(name=held.name, project=held.body.project, weight=held.body.weight, backups=held.body.backups)

    @classmethod
    def of_member(cls, member: Member) -> Claims:
        return cls(
            name=member.name, project=member.project, weight=max(member.certified_weight, 1), backups=member.backups
        )


def certify(
    home: Home,
    federation: FederationId,
    wall_ms: int,
    known_ms: int = 0,
    member: Member | None = None,
    name: str = "",
) -> bytes:
    """Return this home's certificate for `federation`, signing a new one with the root key if necessary.

    The stored certificate is replaced if it has expired as of `known_ms`, or if it has a swarm name other than
    `name`. If the root key is not available, the stored certificate is returned unchanged in both cases.

    `member` is this swarm's entry in the chain, if the swarm has one. If that entry lists a different queen than the
    stored certificate does, a certificate for the next term is signed.

    Raises:
        ConfigError: a new certificate is required, but the root key is missing.
    """
    held = _held(home, federation)
    ends_ms = year_from(wall_ms, known_ms)
    if member is not None and (held is None or _replaced(held, member)):
        root = root_of(home, rule=JOINING)
        return certify_term(home, federation, root, member.term + 1, Claims.of_member(member), ends_ms)
    name = member.name if member else name  # an admitted swarm keeps its name
    if held is not None:
        fits = held.body.not_after_ms > known_ms and name in ("", held.name)
        if fits or not has_key(home.keys, ROOT):
            return held.raw
    root, term = root_of(home, rule=JOINING), max(queen_terms(home.keys))
    claims = Claims.of_member(member) if member else Claims.of(home.config())
    return certify_term(home, federation, root, term, claims, ends_ms)


def certify_term(
    home: Home, federation: FederationId, root: SigningKey, term: int, claims: Claims, ends_ms: int
) -> bytes:
    """Sign and save the certificate for `term`.

    Creates the term's queen key first, unless an interrupted attempt has already created it.
    """
    if not has_key(home.keys, queen(term)):
        write_key(home.keys, queen(term), new_key())
    raw = certificate_of(home, federation, root, term, claims, ends_ms)
    home.write_certificate(raw)
    return raw


def certificate_of(
    home: Home, federation: FederationId | None, root: SigningKey, term: int, claims: Claims, ends_ms: int
) -> bytes:
    """Sign a certificate for this home's node. `federation` is None if the certificate is part of a genesis."""
    peer = peer_id_of(read_key(home.keys, NODE).public)
    return make_member_cert(
        federation=federation,
        backups=tuple(backup for backup in claims.backups if backup.peer != peer),
        name=claims.name,
        project=claims.project,
        weight=claims.weight,
        root=root,
        term=term,
        queen_key=read_key(home.keys, queen(term)).public,
        peer=peer,
        not_after_ms=ends_ms,
    )


def root_of(home: Home, file: Path | None = None, rule: str = _ONCE) -> SigningKey:
    """Read the root key from `file` if given, otherwise from the home.

    Raises ConfigError, with `rule` as its advice, if the home has no root key.
    """
    if file is not None:
        return read_key_file(file, ROOT)
    if not has_key(home.keys, ROOT):
        raise ConfigError(str(home.keys / ROOT.file), "missing", rule)
    return read_key(home.keys, ROOT)


def _held(home: Home, federation: FederationId) -> MemberCert | None:
    """Return the home's stored certificate, or None if there is no valid certificate for `federation`."""
    raw = home.certificate()
    try:
        return None if raw is None else parse_member_cert(raw, federation)
    except RemoteError:
        return None


def _replaced(held: MemberCert, member: Member) -> bool:
    """Return True if the chain shows that the queen named in the certificate `held` has been replaced."""
    same = (held.queen_key, held.peer) == (member.queen_key, member.peer)
    return held.term < member.term or (held.term == member.term and not same)
