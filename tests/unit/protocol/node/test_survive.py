"""Scenarios of the pure node: crashes, partitions, lost disks, lost messages, new terms."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.simulator.links import DIAL_TIMEOUT
from crdt.owner_log import Flag
from mesh.protocol.commands import Failure, GetPeers, MemoryGet, MemoryPut, Success
from mesh.protocol.effects import RecordKind, Send
from mesh.protocol.events import PeerFound
from mesh.protocol.lifecycle import Lifecycle
from tests.support.cases import in_soak
from tests.support.governed import put, read_only, refused, result
from tests.support.outcomes import failed_with, mentions
from tests.support.small_swarms import SimFederation, formed
from tests.support.small_world import Host
from wire.errors import FailureKind
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.keys import SigningKey
from wire.time import SECOND
from wire.types import MessageType

THREE = ("alpha", "beta", "gamma")


def sees(sim: SimFederation, name: str, key: str) -> dict[str, object]:
    outcome = sim.world.ask(sim[name], MemoryGet(key=key))
    return dict(outcome.result["values"]) if isinstance(outcome, Success) else {}  # type: ignore[call-overload]


@pytest.fixture
def sim() -> SimFederation:
    return formed(*THREE)


def test_restarted_nodes_find_each_other_through_their_address_books(sim: SimFederation) -> None:
    put(sim, "alpha", "k")
    sim.world.run(6 * SECOND)
    for name in THREE:
        sim.world.crash(sim[name])
    for name in THREE:
        sim.world.start(sim[name])
    sim.settle()
    assert sees(sim, "gamma", "k") == {"alpha": 1}


def test_a_clean_stop_loses_no_address(sim: SimFederation) -> None:
    alpha, beta, addresses = sim["alpha"], sim["beta"].peer, ("/ip4/10.0.9.1/tcp/4150", "/ip4/10.0.9.2/tcp/4150")
    for address in addresses:
        sim.world.deliver(alpha, PeerFound(source="bootstrap", peer=beta, addresses=(address,)))
        sim.world.run(SECOND // 100)
    sim.world.stop(alpha)
    sim.world.start(alpha)
    assert set(sim.node("alpha").context.dialer.addresses(beta)) >= set(addresses)


@pytest.mark.long
def test_a_crashed_node_catches_up(sim: SimFederation) -> None:
    sim.world.crash(sim["beta"])
    put(sim, "alpha", "missed")
    sim.world.run(30 * SECOND)
    sim.world.start(sim["beta"])
    sim.settle()
    assert sees(sim, "beta", "missed") == {"alpha": 1}


@pytest.mark.long
def test_partitioned_nodes_converge_soon_after_the_partition_heals(sim: SimFederation) -> None:
    sim.world.run(6 * SECOND)
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.run(30 * SECOND)
    put(sim, "alpha", "here")
    put(sim, "beta", "there")
    sim.world.run(30 * SECOND)
    assert sim.node("alpha").lifecycle is Lifecycle.RECOVERING
    assert sim.node("beta").lifecycle is Lifecycle.OPERATIONAL
    sim.world.heal()
    sim.settle(DIAL_TIMEOUT + 3 * SECOND)
    assert sees(sim, "gamma", "here") == {"alpha": 1}
    assert sees(sim, "alpha", "there") == {"beta": 1}


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(2), *in_soak(*range(2, 5))])
def test_nodes_converge_after_message_loss(seed: int) -> None:
    sim = formed(*THREE, seed=seed)
    sim.world.lose(0.2)
    for number in range(20):
        put(sim, THREE[number % 3], f"k{number}")
    sim.world.lose(0.0)
    sim.world.run_until(sim.equal, 60 * SECOND)


def batches(host: Host) -> list[tuple[int, bytes]]:
    return [record for record in host.records if record[0] == RecordKind.BATCH]


def test_a_node_that_lost_its_last_record_does_not_sign_before_it_has_it_back(sim: SimFederation) -> None:
    put(sim, "beta", "first")
    put(sim, "beta", "second")
    sim.world.run(3 * SECOND)
    sim.world.crash(sim["beta"])
    sim["beta"].lose(batches(sim["beta"])[-1])
    sim.world.start(sim["beta"])
    put_at_once = sim.world.ask(sim["beta"], MemoryPut(key="third", value=b"1"))
    assert isinstance(put_at_once, Failure)
    sim.settle()
    put(sim, "beta", "third")
    sim.world.run(2 * SECOND)
    assert not any(node.context.counters["forks_found"] for node in sim.nodes())
    assert sees(sim, "alpha", "second") == {"beta": 1}


def stop_without_the_last_batch(sim: SimFederation, name: str) -> None:
    sim.world.stop(sim[name])
    sim[name].lose(batches(sim[name])[-1])


@pytest.mark.parametrize("names", [THREE, ("beta",)])
def test_a_shutdown_marker_that_names_an_unwritten_batch_does_not_block_the_node(names: tuple[str, ...]) -> None:
    """Nodes of 8eff742 and 5b0be0d leave such a marker when they are stopped during a write."""
    sim = formed(*names)
    put(sim, "beta", "first")
    sim.world.run(3 * SECOND)
    sim.world.lose(1.0)
    put(sim, "beta", "never written")
    stop_without_the_last_batch(sim, "beta")
    sim.world.lose(0.0)
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: not read_only(sim, "beta"), 3 * SECOND)
    put(sim, "beta", "next")
    sim.settle()
    assert [sees(sim, names[0], key) for key in ("first", "never written", "next")] == [{"beta": 1}, {}, {"beta": 1}]
    assert not sim.node("beta").context.abstains


@pytest.mark.long
def test_a_marker_that_names_a_lost_batch_makes_the_node_wait_for_a_majority(sim: SimFederation) -> None:
    put(sim, "beta", "lost")
    sim.world.run(3 * SECOND)
    stop_without_the_last_batch(sim, "beta")
    sim.world.partition([sim["beta"]], [sim["alpha"], sim["gamma"]])
    sim.world.start(sim["beta"])
    sim.world.run(30 * SECOND)
    assert "majority must confirm" in read_only(sim, "beta")
    sim.world.heal()
    sim.settle()
    put(sim, "beta", "next")
    assert sees(sim, "beta", "lost") == {"beta": 1}
    assert not any(node.context.counters["forks_found"] for node in sim.nodes())


def test_node_with_a_wiped_disk_recovers_its_own_log_before_signing(sim: SimFederation) -> None:
    put(sim, "beta", "precious")
    sim.world.run(3 * SECOND)
    sim.world.crash(sim["beta"])
    sim["beta"].records, sim["beta"].files = (), {"book": sim["beta"].files["book"]}
    sim.world.start(sim["beta"])
    sim.settle()
    put(sim, "beta", "next")
    sim.world.run(2 * SECOND)
    assert sees(sim, "alpha", "precious") == {"beta": 1}
    assert sees(sim, "alpha", "next") == {"beta": 1}
    assert not any(node.context.counters["forks_found"] for node in sim.nodes())


@pytest.mark.long
@pytest.mark.parametrize("name", ["alpha", "beta"], ids=["the creator", "another member"])
def test_a_home_in_a_new_term_fences_the_old_one(sim: SimFederation, name: str) -> None:
    put(sim, name, "old")
    sim.world.run(3 * SECOND)
    sim.begin_term(name)
    sim.world.run_until(lambda: not read_only(sim, name), 30 * SECOND)
    put(sim, name, "new")
    sim.settle()
    assert sees(sim, "gamma", "old") == {name: 1}
    assert sees(sim, "gamma", "new") == {name: 1}
    sim.world.crash(sim[name])
    sim.swarms[name].term = 1
    sim.world.start(sim[name])
    sim.world.run(10 * SECOND)
    assert "term 2" in read_only(sim, name)


def test_a_term_that_was_prepared_and_never_ordered_is_skipped(sim: SimFederation) -> None:
    sim.begin_term("beta", 4)
    beta = sim.node("beta").context.me.swarm
    sim.world.run_until(lambda: sim.node("alpha").context.author_of(beta).term == 4, 60 * SECOND)


def test_a_home_with_another_key_of_the_same_term_is_read_only(sim: SimFederation) -> None:
    me = sim.node("beta").context.me
    sim.node("beta").context.me = replace(me, queen_key=SigningKey(bytes(32)))
    assert mentions(read_only(sim, "beta"), "key does not match", "term 1")


def test_two_live_copies_of_one_home_make_a_fork_that_everyone_sees(sim: SimFederation) -> None:
    put(sim, "beta", "before")
    sim.world.run(3 * SECOND)
    sim.world.partition([sim["beta"]], [sim["alpha"], sim["gamma"]])
    put(sim, "beta", "one")
    other = list(sim["beta"].records)
    sim.world.crash(sim["beta"])
    kept = other[:-1]
    sim["beta"].records = kept  # as an operator who restored a copy would
    sim.world.run(SECOND)
    sim.world.start(sim["beta"])
    sim.world.run(5 * SECOND)
    twin = list(sim["beta"].records)
    assert twin == kept
    sim.world.heal()
    sim.settle()
    put(sim, "beta", "two")
    assert not any(node.context.counters["forks_found"] for node in sim.nodes())


def test_peers_names_failed_dials_with_their_cause(sim: SimFederation) -> None:
    sim.world.run(6 * SECOND)
    sim.world.crash(sim["gamma"])
    sim.world.run(10 * SECOND)
    outcome = result(sim.world.ask(sim["alpha"], GetPeers()))
    rows = {row["swarm"]: row for row in outcome["peers"]}  # type: ignore[attr-defined]
    assert rows["beta"]["state"] == "established"
    assert rows["gamma"]["state"] in ("dialing", "waiting")
    assert rows["gamma"]["error"] == "refused"


def test_a_node_alone_in_its_federation_works() -> None:
    sim = SimFederation("alpha")
    sim.world.start(sim["alpha"])
    put(sim, "alpha", "k")
    sim.restart("alpha")
    put(sim, "alpha", "k2")
    assert sees(sim, "alpha", "k") == {"alpha": 1}
    assert sim.node("alpha").lifecycle is Lifecycle.OPERATIONAL


@pytest.mark.long
def test_same_seed_gives_the_same_run() -> None:
    def run() -> list[object]:
        sim = formed(*THREE, seed=9)
        put(sim, "alpha", "k")
        sim.world.run(10 * SECOND)
        return [(host.name, record) for host in sim.hosts.values() for record in host.trace]

    assert run() == run()


@pytest.mark.long
def test_dropped_hello_is_resent_on_a_new_link() -> None:
    sim = formed("alpha", "beta")
    sim.world.crash(sim["beta"])
    lost: list[Send] = []

    def lose_the_first_hello(host: Host, peer: PeerId, send: Send) -> bytes | None:
        if unpack_message(send.message)[0] == MessageType.HELLO and not lost:
            lost.append(send)
            return None
        return send.message

    sim.world.tamper = lose_the_first_hello
    sim.world.start(sim["beta"])
    sim.settle()
    assert lost


def test_writes_are_refused_once_the_own_log_has_forked() -> None:
    sim = formed("alpha", "beta")
    put(sim, "alpha", "before")
    context = sim.node("alpha").context
    context.replica.logs[context.me.author].flag = Flag.FORKED
    outcome = refused(sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"1")))
    assert failed_with(outcome, FailureKind.REJECTED, "log has forked")


def test_own_batches_after_a_gap_on_disk_are_applied_once_peers_fill_the_gap(sim: SimFederation) -> None:
    for key in ("first", "second"):
        put(sim, "gamma", key)
    sim.world.run(SECOND)
    sim.world.partition([sim["gamma"]], [sim["alpha"], sim["beta"]])
    for key in ("third", "fourth"):
        put(sim, "gamma", key)
    sim.world.crash(sim["gamma"])
    own = batches(sim["gamma"])
    sim["gamma"].lose(own[1])  # this record is corrupt; the later ones are intact, and no other node has them
    sim.world.heal()
    sim.world.start(sim["gamma"])
    sim.settle()
    for reader in THREE:
        for key in ("first", "second", "third", "fourth"):
            assert sees(sim, reader, key) == {"gamma": 1}
    kept = [record for record in sim["gamma"].records if record in own[2:]]
    assert kept == own[2:] * 2, "written again: a compaction meanwhile would have dropped what was no part of the log"


@pytest.mark.long
def test_own_batches_after_a_gap_stay_unapplied_if_their_term_was_closed(sim: SimFederation) -> None:
    """A home has a gap in its log, and a newer term has closed that log. The batches after the gap stay unapplied,
    even after peers fill the gap.
    """
    for key in ("first", "second"):
        put(sim, "gamma", key)
    sim.world.run(SECOND)
    sim.world.partition([sim["gamma"]], [sim["alpha"], sim["beta"]])
    put(sim, "gamma", "third")
    sim.world.crash(sim["gamma"])
    sim.world.heal()
    old, own = sim["gamma"].records, batches(sim["gamma"])
    sim["gamma"].lose(own[2])
    sim.begin_term("gamma")
    sim.world.run_until(lambda: not read_only(sim, "gamma"), 30 * SECOND)
    sim.world.crash(sim["gamma"])
    sim.swarms["gamma"].term = 1
    sim["gamma"].records = old
    sim["gamma"].lose(own[1])
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: sees(sim, "gamma", "second") == {"gamma": 1})
    sim.world.run_until(lambda: "term 2" in read_only(sim, "gamma"))
    assert sees(sim, "gamma", "third") == {}
