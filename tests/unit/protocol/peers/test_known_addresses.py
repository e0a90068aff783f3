"""Addresses from the LAN never take priority over verified or signed ones, and never evict them."""

from __future__ import annotations

from mesh.protocol.peers.addresses import KnownAddresses, Trust

PROVEN, SIGNED = "/ip4/10.0.0.1/tcp/1", "/ip4/10.0.0.2/tcp/1"


def lies(count: int, start: int = 0) -> list[str]:
    return [f"/ip4/10.9.0.{number}/tcp/1" for number in range(start, start + count)]


def test_the_source_of_an_address_decides_its_rank() -> None:
    places = KnownAddresses(most=4)
    places.learn([SIGNED], Trust.NAMED)
    places.prove(PROVEN)
    for start in range(0, 100, 10):
        places.learn(lies(10, start), Trust.HEARD)
        assert places.addresses[:2] == [PROVEN, SIGNED]
        assert len(places.addresses) == 4
    assert places.sure() == [PROVEN, SIGNED]


def test_proven_addresses_keep_their_rank_when_a_dial_fails() -> None:
    places = KnownAddresses(most=4)
    places.prove(PROVEN)
    places.fail([PROVEN])
    places.learn(lies(10), Trust.HEARD)
    assert places.addresses[0] == PROVEN


def test_signed_addresses_do_not_evict_lan_addresses() -> None:
    places = KnownAddresses(most=8)
    places.learn([f"signed {number}" for number in range(20)], Trust.NAMED)
    places.learn(lies(10), Trust.HEARD)
    assert places.addresses == [f"signed {number}" for number in range(6)] + lies(2)


def test_failed_addresses_are_evicted_first_and_then_the_oldest() -> None:
    places = KnownAddresses(most=3)
    for address in ("a", "b", "c"):
        places.learn([address], Trust.HEARD)
    assert places.addresses == ["c", "b", "a"]
    places.fail(["c"])
    assert places.learn(["d"], Trust.HEARD)
    assert places.addresses == ["d", "b", "a"]
    places.learn(["e"], Trust.HEARD)
    assert places.addresses == ["e", "d", "b"]


def test_a_known_address_is_not_new_but_its_trust_can_rise() -> None:
    places = KnownAddresses(most=3)
    assert places.learn(["a", "b"], Trust.HEARD)
    assert not places.learn(["b"], Trust.NAMED)
    assert places.addresses == ["b", "a"]


def test_a_new_signed_address_comes_before_a_proven_one_that_failed() -> None:
    places = KnownAddresses(most=3)
    places.prove(PROVEN)
    places.fail([PROVEN])
    places.learn([SIGNED], Trust.NAMED)
    assert places.addresses == [SIGNED, PROVEN]
