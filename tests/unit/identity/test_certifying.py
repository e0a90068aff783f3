"""The term of a home's certificate follows from its swarm's entry on the chain."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, ROOT, queen, queen_terms, read_key
from bootstrap.identity.certificates import certify
from bootstrap.identity.founding import found_home, rename_swarm
from consensus.certificates import YEAR_MS, Backup, MemberCert, parse_member_cert
from consensus.membership import Member, MemberState, Term
from tests.support.commands import machine
from wire.errors import ConfigError
from wire.ids import FederationId, PeerId, PublicKey, peer_id_of, swarm_id_of
from wire.keys import SigningKey

NOW_MS = 1_800_000_000_000
FEDERATION = FederationId(b"f" * 32)
OTHER = SigningKey(b"o" * 32)


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return machine(tmp_path, "alpha").home


def shown(home: Home, term: int, key: PublicKey = OTHER.public, peer: PeerId | None = None) -> Member:
    """Return the chain's record of the swarm of `home`, with this term, queen key and peer."""
    root = read_key(home.keys, ROOT).public
    where = peer or peer_id_of(OTHER.public)
    return Member(
        swarm=swarm_id_of(root),
        name="first",
        project="old",
        root_key=root,
        term=term,
        terms={term: Term(queen_key=key, peer=where)},
        state=MemberState.ACTIVE,
        weight=1,
        inviter=None,
        certified_weight=3,
        backups=(Backup(OTHER.public, peer_id_of(OTHER.public), 0, NOW_MS),),
        not_after_ms=NOW_MS,
    )


def made(home: Home, member: Member | None) -> MemberCert:
    return parse_member_cert(certify(home, FEDERATION, NOW_MS, member=member), FEDERATION)


@pytest.mark.parametrize("term", [1, 7])
def test_swarm_with_another_queen_begins_the_following_term(home: Home, term: int) -> None:
    asked = made(home, None)
    assert (asked.term, asked.name) == (1, "alpha")
    certificate = made(home, shown(home, term))
    assert (certificate.term, certificate.name, certificate.body.project) == (term + 1, "first", "old")
    assert (certificate.body.weight, len(certificate.body.backups)) == (3, 1)
    assert certificate.queen_key == read_key(home.keys, queen(term + 1)).public
    assert certificate.body.not_after_ms == NOW_MS + YEAR_MS
    assert made(home, shown(home, term)).raw == certificate.raw, "asked again before it was ordered"


def test_a_member_that_was_admitted_keeps_the_certificate_with_which_it_asked(home: Home) -> None:
    asked = made(home, None)
    key, peer = read_key(home.keys, queen(1)).public, peer_id_of(read_key(home.keys, NODE).public)
    assert made(home, replace(shown(home, 1, key, peer), name=asked.name)).raw == asked.raw
    assert queen_terms(home.keys) == [1]


def test_without_the_root_key_no_term_begins(home: Home) -> None:
    made(home, None)
    member = shown(home, 1)
    (home.keys / ROOT.file).unlink()
    with pytest.raises(ConfigError, match="root key"):
        made(home, member)
    assert queen_terms(home.keys) == [1]


def test_a_swarm_gets_a_new_name_only_until_it_is_admitted(home: Home) -> None:
    certify(home, FEDERATION, NOW_MS)
    rename_swarm(home, "second")
    renamed = parse_member_cert(certify(home, FEDERATION, NOW_MS, name="second"), FEDERATION)
    assert renamed.name == home.config().swarm == "second"
    admitted = shown(home, 1, renamed.queen_key, renamed.peer)
    kept = parse_member_cert(certify(home, FEDERATION, NOW_MS, member=admitted, name="second"), FEDERATION)
    assert (kept.name, kept.term) == (admitted.name, 1)


def test_a_new_name_leaves_a_shared_config_as_it_is(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text("mdns = false\n")
    home = found_home(tmp_path, "first", "demo", "lan", [])
    rename_swarm(home, "second")
    assert (home.config().swarm, home.config_file.read_text()) == ("second", "mdns = false\n")
