"""`recover --new-term` chooses the right term in every state of the home."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from bootstrap.home.archive import export_home, restore_home
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import ROOT, new_key, queen, queen_terms, read_key, write_key
from bootstrap.home.stored import chain_on_disk
from bootstrap.identity.certificates import Claims, certify, certify_term, root_of
from bootstrap.identity.founding import begin_new_term, found_federation, genesis_of
from bootstrap.identity.identity import Member, load_membership
from consensus.blocks import join_tx, term_bump_tx
from consensus.certificates import Backup, parse_member_cert
from consensus.chain import Chain
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import BlockRecord
from mesh.storage.store import Record, Store
from tests.support.commands import Machine, machine
from tests.support.outcomes import mentions
from tests.support.processes import zenmesh
from wire import cbor
from wire.ids import ZERO_DIGEST, peer_id_of
from wire.keys import SigningKey

NOW_MS = 1_800_000_000_000


@pytest.fixture
def alpha(tmp_path: Path) -> Machine:
    """The creator of a federation, in term 1."""
    made = machine(tmp_path, "alpha")
    found_federation(made.home, "acme", "ticket", NOW_MS)
    return made


def member_of(home: Home) -> Member:
    member = load_membership(home, lambda: NOW_MS)
    assert isinstance(member, Member)
    return member


def order_term(home: Home) -> None:
    """Order the prepared term on the chain on disk, as the node does at its start."""
    member = member_of(home)
    me = member.identity
    chain = Chain(member.genesis)
    store, found = Store.open(home.state, expected=True)
    for record in found.records:
        known = cbor.decode_as(record.body, BlockRecord)
        chain.append(known.block, known.certificate)
    bump = term_bump_tx(chain.federation_id, me.certificate, me.queen_key, 0, ZERO_DIGEST)
    block, certificate = chain.propose([bump], NOW_MS + chain.height, me.queen_key)
    body = cbor.encode_struct(BlockRecord(block=block, certificate=certificate))
    store.append([Record(RecordKind.BLOCK, body)])
    store.close(b"")


def term_of(home: Home) -> int:
    """The home's current term."""
    return member_of(home).identity.term


def restored_from(original: Machine) -> Machine:
    """Export a home with its root key, and restore it beside the original."""
    directory = original.home.path.parent
    export_home(original.home, directory / "a.tar", with_root_key=True)
    return Machine(restore_home(directory / "a.tar", directory / "back"))


def test_the_next_term_has_its_own_key_and_certificate(alpha: Machine) -> None:
    old = read_key(alpha.home.keys, queen(1)).public
    assert alpha.json("recover", "--new-term") | {"home": ""} == {
        "home": "",
        "swarm": "alpha",
        "term": 2,
        "waiting": False,
        "ordered": False,
        "confirmable": False,
        "shared_tasks": None,
    }
    assert term_of(alpha.home) == 2
    assert read_key(alpha.home.keys, queen(2)).public != old
    assert read_key(alpha.home.keys, queen(1)).public == old
    certificate = parse_member_cert(alpha.home.certificate() or b"", member_of(alpha.home).genesis.federation_id)
    assert (certificate.term, certificate.name) == (2, "alpha")


def test_repeated_recovery_is_idempotent(alpha: Machine) -> None:
    alpha.json("recover", "--new-term")
    before = alpha.home.certificate()
    again = alpha.json("recover", "--new-term")
    assert (again["term"], again["waiting"]) == (2, True)
    assert alpha.home.certificate() == before
    assert "waiting for the federation" in alpha("recover", "--new-term").out


def test_recovery_after_an_ordered_term_starts_the_next_term(alpha: Machine) -> None:
    alpha.json("recover", "--new-term")
    order_term(alpha.home)
    assert alpha.json("recover", "--new-term")["term"] == 3


def test_reading_the_chain_keeps_the_clean_marker(alpha: Machine) -> None:
    alpha.json("recover", "--new-term")
    order_term(alpha.home)
    begin_new_term(alpha.home, None, NOW_MS)
    store, found = Store.open(alpha.home.state, expected=True)
    store.close(None)
    assert found.clean


def test_a_restored_home_begins_a_new_term_and_says_so_first(alpha: Machine) -> None:
    restored = restored_from(alpha)
    assert "recover --new-term" in zenmesh("run", "--home", str(restored.home.path), check=False).error(2)
    assert restored.json("recover", "--new-term")["term"] == 2
    assert not restored.home.restored
    assert term_of(restored.home) == 2


@pytest.mark.parametrize("restored", [False, True])
def test_a_new_term_keeps_the_backups_but_none_of_an_archive(alpha: Machine, tmp_path: Path, restored: bool) -> None:
    home, spare = alpha.home, Backup(new_key().public, peer_id_of(new_key().public), 0, NOW_MS + 1000)
    federation = genesis_of(home).federation_id
    certify_term(home, federation, root_of(home), 2, replace(Claims.of(home.config()), backups=(spare,)), 2 * NOW_MS)
    order_term(home)
    if restored:
        export_home(home, tmp_path / "a.tar", with_root_key=True)
        home = restore_home(tmp_path / "a.tar", tmp_path / "back")
    assert begin_new_term(home, None, NOW_MS).term == 3
    assert parse_member_cert(home.certificate(), federation).body.backups == (() if restored else (spare,))


def test_a_restored_home_reuses_no_key(alpha: Machine) -> None:
    """The original home may already have used the term that is prepared in the archive."""
    alpha.json("recover", "--new-term")
    restored = restored_from(alpha)
    assert restored.json("recover", "--new-term")["term"] == 3


def test_a_restored_home_reuses_no_key_of_an_interrupted_try(alpha: Machine) -> None:
    write_key(alpha.home.keys, queen(2), SigningKey(b"q" * 32))
    restored = restored_from(alpha)
    assert restored.json("recover", "--new-term")["term"] == 3


def test_interrupted_attempt_is_resumed(alpha: Machine) -> None:
    left = SigningKey(b"q" * 32)
    write_key(alpha.home.keys, queen(2), left)
    assert alpha.json("recover", "--new-term")["term"] == 2
    assert term_of(alpha.home) == 2
    assert read_key(alpha.home.keys, queen(2)).public == left.public


def _lose(home: Home) -> None:
    home.certificate_file.unlink()


def _damage(home: Home) -> None:
    raw = bytearray(home.certificate_file.read_bytes())
    raw[len(raw) // 2] ^= 1
    home.certificate_file.write_bytes(raw)


@pytest.mark.parametrize("harm", [_lose, _damage], ids=["lost", "damaged"])
def test_missing_certificate_is_recreated(alpha: Machine, harm: Callable[[Home], None]) -> None:
    alpha.json("recover", "--new-term")
    order_term(alpha.home)
    harm(alpha.home)
    assert alpha.json("recover", "--new-term")["term"] == 3
    assert term_of(alpha.home) == 3


def test_only_member_starts_a_term_alone_even_before_the_handover(alpha: Machine) -> None:
    said = alpha("recover", "--new-term").out
    assert "no other voting member" in said
    begun = alpha.json("recover", "--new-term", "--alone")
    assert (begun["term"], begun["waiting"], begun["ordered"]) == (2, True, True)
    member = member_of(alpha.home)
    chain = chain_on_disk(alpha.home, member.genesis)
    assert chain.queen_key(member.identity.swarm, 2) == member.identity.queen_key.public
    assert alpha.json("recover", "--new-term", "--alone")["term"] == 3


def test_a_node_that_knows_another_member_begins_no_term_alone(alpha: Machine, tmp_path: Path) -> None:
    member = member_of(alpha.home)
    beta = certify(machine(tmp_path, "beta").home, member.genesis.federation_id, NOW_MS)
    chain = Chain(member.genesis)
    admitted = join_tx(None, beta, None, approved=True)
    block, proof = chain.propose([admitted], NOW_MS + 1, member.identity.queen_key)
    store, _ = Store.open(alpha.home.state, expected=True)
    store.append([Record(RecordKind.BLOCK, cbor.encode_struct(BlockRecord(block=block, certificate=proof)))])
    store.close(b"")
    assert mentions(alpha("recover", "--new-term", "--alone").error(6), "beta can confirm", "--alone")
    assert queen_terms(alpha.home.keys) == [1]
    assert alpha.json("recover", "--new-term")["confirmable"]


def test_home_without_history_cannot_determine_the_previous_term(alpha: Machine, tmp_path: Path) -> None:
    """A home without a chain cannot know its swarm's last term. It must join, so that the members report it."""
    made = machine(tmp_path, "anew")
    (made.home.keys / ROOT.file).write_bytes((alpha.home.keys / ROOT.file).read_bytes())
    made.home.genesis_file.write_bytes(alpha.home.genesis_file.read_bytes())
    assert "then run `zenmesh join`" in made("recover", "--new-term").error(2)
    assert queen_terms(made.home.keys) == [1]


def test_a_new_term_keeps_the_name_whatever_the_configuration_says(alpha: Machine) -> None:
    text = alpha.home.config_file.read_text()
    alpha.home.config_file.write_text(text.replace('"alpha"', '"renamed"'))
    assert alpha.json("recover", "--new-term")["swarm"] == "alpha"


def test_the_root_key_may_come_from_elsewhere(alpha: Machine, tmp_path: Path) -> None:
    stick = tmp_path / "stick.key"
    (alpha.home.keys / ROOT.file).rename(stick)
    assert "--root-key FILE" in alpha("recover", "--new-term").error(2)
    assert alpha.json("recover", "--new-term", "--root-key", str(stick))["term"] == 2
    assert not (alpha.home.keys / ROOT.file).exists()


def test_the_root_key_of_another_swarm_is_refused(alpha: Machine, tmp_path: Path) -> None:
    other = machine(tmp_path, "beta").home.keys / ROOT.file
    assert "root key of 'alpha'" in alpha("recover", "--new-term", "--root-key", str(other)).error(2)
    assert queen_terms(alpha.home.keys) == [1]


def test_without_a_federation_there_is_nothing_to_recover(tmp_path: Path) -> None:
    assert "nothing to recover" in machine(tmp_path, "alpha")("recover", "--new-term").error(4)


def test_a_restored_home_without_a_federation_starts_afresh(tmp_path: Path) -> None:
    alpha = machine(tmp_path, "alpha")
    restored = restored_from(alpha)
    assert restored("federation", "create", "--name", "acme").code == 2
    assert restored.json("recover", "--new-term")["term"] == 2
    assert not restored.home.restored
    assert restored("federation", "create", "--name", "acme").code == 0


def test_a_restored_home_asks_with_a_certificate_of_its_new_term(tmp_path: Path) -> None:
    alpha = machine(tmp_path, "alpha")
    alpha.json("join", "--lan", "--federation", "ab" * 32)
    assert alpha.home.certificate() is not None
    restored = restored_from(alpha)
    restored.json("recover", "--new-term")
    assert restored.home.certificate() is None


def test_recovery_requires_the_new_term_option(alpha: Machine) -> None:
    assert "--new-term" in alpha("recover").error(2)
    assert queen_terms(alpha.home.keys) == [1]


def test_recovery_is_refused_while_the_node_is_running(alpha: Machine) -> None:
    with alpha.home.lock():
        ran = alpha("recover", "--new-term")
    assert "stop that process first" in ran.error(8)


def test_a_reinstalled_machine_takes_its_old_root_key(alpha: Machine, tmp_path: Path) -> None:
    old, anew = alpha.home.keys / ROOT.file, machine(tmp_path / "anew", "alpha")
    unused = read_key(anew.home.keys, ROOT)
    alpha_id = genesis_of(alpha.home).federation_id
    certify(anew.home, alpha_id, NOW_MS)
    for _ in range(2):
        assert anew.json("recover", "--new-term", "--root-key", str(old))["term"] == 0
    held = parse_member_cert(certify(anew.home, alpha_id, NOW_MS), alpha_id)
    assert held.body.root_key == read_key(alpha.home.keys, ROOT).public
    (aside,) = anew.home.keys.glob("unused-*")
    assert unused.seed.hex() in aside.read_text()
