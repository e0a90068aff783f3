"""Members choose carriers for links, carry for others, and retry direct links."""

from __future__ import annotations

from lending.protocol.config import NodeConfig
from mesh.protocol.effects import Dial
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.dialer import Dialer
from mesh.protocol.peers.relaying import (
    MAX_PIPES,
    MOST_ASKED,
    PIPES_OF_ONE,
    RelayedLinks,
    carrier_of,
    relayed_address,
)
from tests.support.outcomes import mentions
from wire.ids import PeerId
from wire.rng import Rng

CONFIG = NodeConfig()
A, B, C, HIDDEN, STRANGER = (PeerId(name) for name in ("a", "b", "c", "hidden", "stranger"))
MEMBERS = (A, B, C, HIDDEN)


def dialer() -> Dialer:
    """A dialer that wants links to all members, knows an address of each, and has direct links to A and B."""
    machine = Dialer(CONFIG, PeerId("0"), Rng(1))
    machine.want(MEMBERS, 0)
    for peer in MEMBERS:
        machine.learn(peer, [peer], "mdns", 0)
    for peer in (A, B, STRANGER):
        machine.linked(peer, peer, inbound=True, now=0)
    return machine


def dialled(machine: Dialer, peer: PeerId, now: int) -> tuple[str, ...]:
    """The addresses at which `peer` is dialled now, or ()."""
    out = Outbox()
    machine.tick(now, out)
    return next((dial.addresses for dial in out.effects if isinstance(dial, Dial) and dial.peer == peer), ())


def next_dial(machine: Dialer, peer: PeerId) -> int:
    return machine.contacts()[peer].next_dial


def test_an_address_names_its_relaying_member() -> None:
    assert relayed_address(A) == "/p2p/a/p2p-circuit"
    assert carrier_of(relayed_address(A)) == A
    assert carrier_of("/ip4/192.0.2.1/tcp/4150") is None


def test_directly_linked_members_are_asked_to_relay() -> None:
    machine = dialer()
    first, *ways = dialled(machine, HIDDEN, 0)
    assert (first, set(ways)) == (HIDDEN, {relayed_address(A), relayed_address(B)})
    machine.linked(C, relayed_address(A), inbound=True, now=0)
    machine.failed(HIDDEN, "refused", 0)
    assert relayed_address(C) not in dialled(machine, HIDDEN, next_dial(machine, HIDDEN))


def test_directly_linked_backup_is_asked_to_relay() -> None:
    machine, backup = dialer(), PeerId("backup")
    machine.know_backups([backup])
    machine.linked(backup, backup, inbound=True, now=0)
    assert set(dialled(machine, HIDDEN, 0)) == {
        HIDDEN,
        relayed_address(A),
        relayed_address(B),
        relayed_address(backup),
    }


def test_the_last_relaying_member_is_tried_again_among_many_others() -> None:
    machine, others = dialer(), [PeerId(f"other{number}") for number in range(MOST_ASKED)]
    machine.want([*MEMBERS, *others], 0)
    for peer in others:
        machine.linked(peer, peer, inbound=True, now=0)
    machine.contacts()[HIDDEN].carrier, asked = A, set()
    for _ in range(2):
        asked.update(dialled(machine, HIDDEN, now := next_dial(machine, HIDDEN)))
        machine.failed(HIDDEN, "refused", now)
    assert relayed_address(A) in asked


def test_a_direct_connection_replaces_a_relayed_one() -> None:
    machine = dialer()
    dialled(machine, HIDDEN, 0)
    machine.linked(HIDDEN, relayed_address(A), inbound=False, now=0)
    assert HIDDEN not in machine.unlinked()
    assert dialled(machine, HIDDEN, CONFIG.direct_again // 2) == ()
    again = next_dial(machine, HIDDEN)
    assert again <= CONFIG.direct_again * 1.25
    assert dialled(machine, HIDDEN, again) == (HIDDEN,)
    machine.failed(HIDDEN, "refused", again)
    assert next_dial(machine, HIDDEN) >= again + CONFIG.direct_again * 0.75
    assert machine.learn(HIDDEN, ["new"], "mdns", again)
    assert dialled(machine, HIDDEN, again) == ("new", HIDDEN)
    machine.linked(HIDDEN, "new", inbound=False, now=again)
    assert dialled(machine, HIDDEN, again + 2 * CONFIG.direct_again) == ()


def test_relaying_members_share_the_load_and_take_turns() -> None:
    machine, hidden = Dialer(CONFIG, PeerId("0"), Rng(1)), [PeerId(f"hidden {number}") for number in range(16)]
    carriers = [PeerId(f"carrier {number}") for number in range(2 * MOST_ASKED)]
    machine.want([*hidden, *carriers], 0)
    for peer in carriers:
        machine.linked(peer, peer, inbound=True, now=0)
    for peer in hidden:
        machine.learn(peer, [peer], "mdns", 0)
    out = Outbox()
    machine.tick(0, out)
    ways = {dial.peer: dial.addresses[1:] for dial in out.effects if isinstance(dial, Dial)}
    assert len({first for first, *_ in ways.values()}) > 1
    machine.failed(hidden[0], "refused", 0)
    asked = {*ways[hidden[0]], *dialled(machine, hidden[0], next_dial(machine, hidden[0]))[1:]}
    assert asked == set(map(relayed_address, carriers))


def test_a_dial_asks_one_member_at_a_time_while_many_are_missing() -> None:
    machine, asked = dialer(), []
    machine.want([*MEMBERS, *(PeerId(f"offline {number}") for number in range(50))], 0)
    for _ in range(2):
        now = next_dial(machine, HIDDEN)
        asked.append(dialled(machine, HIDDEN, now))
        machine.failed(HIDDEN, "refused", now)
    assert sorted(asked) == [(HIDDEN, relayed_address(A)), (HIDDEN, relayed_address(B))]


def test_a_member_that_already_relays_is_preferred_while_many_are_missing() -> None:
    machine, asked = dialer(), []
    local = [PeerId(f"local {number}") for number in range(10)]
    machine.want([*MEMBERS, *local, *(PeerId(f"offline {number}") for number in range(50))], 0)
    for peer in local:
        machine.linked(peer, peer, inbound=True, now=0)
    machine.linked(C, relayed_address(A), inbound=True, now=0)
    for _ in range(24):
        _, route = dialled(machine, HIDDEN, now := next_dial(machine, HIDDEN))
        asked.append(carrier_of(route))
        machine.failed(HIDDEN, "refused", now)
    assert set(asked[::2]) == {A}
    assert set(asked[1::2]) == {A, B, *local}


def test_another_relay_is_tried_immediately_when_a_relayed_link_breaks() -> None:
    machine = dialer()
    machine.linked(HIDDEN, relayed_address(A), inbound=False, now=0)
    machine.established(HIDDEN)
    machine.closed(HIDDEN, True, "the carrier went away", 0)
    soon = next_dial(machine, HIDDEN)
    assert soon <= CONFIG.dial_base * 1.25
    assert dialled(machine, HIDDEN, soon) == (relayed_address(B), relayed_address(A), HIDDEN)


def test_a_relayed_connection_verifies_no_address() -> None:
    machine = dialer()
    machine.linked(HIDDEN, relayed_address(A), inbound=False, now=0)
    assert machine.addresses(HIDDEN) == (HIDDEN,)


def test_members_relay_only_for_directly_linked_members() -> None:
    pipes = RelayedLinks(lambda peer: peer in (A, B))
    assert pipes.open(A, B) == ""
    for asker, target in ((A, STRANGER), (STRANGER, A), (A, A)):
        assert "members" in pipes.open(asker, target)


def test_relayed_connections_are_limited_per_member_and_in_total() -> None:
    pipes = RelayedLinks(lambda peer: True)
    for number in range(PIPES_OF_ONE):
        assert pipes.open(A, PeerId(f"{number}")) == ""
    assert mentions(pipes.open(A, B), "limit", "relayed connections")
    pipes.close(A, PeerId("0"))
    assert pipes.open(A, B) == ""
    for number in range(MAX_PIPES - PIPES_OF_ONE):
        assert pipes.open(PeerId(f"from {number}"), PeerId(f"to {number}")) == ""
    assert mentions(pipes.open(B, C), "limit", "relayed connections")
