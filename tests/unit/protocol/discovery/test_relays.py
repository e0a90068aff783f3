"""Members tell each other their relays, keep them, and are not misled about them."""

from __future__ import annotations

from dataclasses import replace
from itertools import dropwhile

import msgspec
import pytest

from consensus.governance.proposals import Choice
from consensus.tickets import parse_ticket
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import DropRelay, Failure, GetStatus, Invite
from mesh.protocol.config import VotingPolicy
from mesh.protocol.discovery.relays import FORGET_AFTER, GRACE, REVIEW_PAUSE, relay_list
from mesh.protocol.events import Notice
from mesh.protocol.outbox import Outbox, pack
from mesh.protocol.peers.reach import Reach, widest
from mesh.protocol.peers.relay_address import MAX_RELAYS, RelayAddress, admits, parse_relay
from mesh.protocol.peers.relay_credentials import Credentials
from mesh.protocol.peers.relay_io import OTHER_PEER, REFUSED, RelaysChanged, RelaysConfigured, RelayState, UseRelays
from tests.support.governed import propose, swarm_hex, voting
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from wire.ids import PeerId, PublicKey, peer_id_of
from wire.time import SECOND
from wire.types import Channel, MessageType

RELAY, *OTHERS = (
    RelayAddress(f"/ip4/192.0.2.{number}/tcp/4151", peer_id_of(PublicKey(bytes([number]) * 32)), "secret" * 4)
    for number in range(1, 20)
)


class Team(SimFederation):
    """Three members. The relays in `up` admit any node with their token."""

    def __init__(self) -> None:
        super().__init__("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE)))
        self.up = [RELAY]
        self.used: dict[str, tuple[RelayAddress, ...]] = {}
        self.shown: dict[str, Credentials] = {}
        self.world.instruct = self._order
        self.form()
        self.world.deliver(self["alpha"], Notice(body=RelaysConfigured(texts=(RELAY.text,))))
        self.world.run(3 * SECOND)

    def _order(self, host: Host, order: msgspec.Struct) -> None:
        if isinstance(order, UseRelays):
            self.used[host.name], self.shown[host.name] = order.relays, order.credentials
            self.world.later(1000, lambda: self.report(host.name))

    def report(self, name: str) -> None:
        states = tuple(map(self._state, self.used[name]))
        self.world.deliver(self[name], Notice(body=RelaysChanged(states=states)))

    def _state(self, relay: RelayAddress) -> RelayState:
        there = next((one for one in self.up if one.address == relay.address), None)
        if there is not None and there.peer != relay.peer:
            return RelayState(relay, error=OTHER_PEER)
        error = "connection refused" if there is None else "" if admits(there.token, relay.token, 0) else REFUSED
        return RelayState(relay, not error, error)

    def tell(self, relays: list[RelayAddress]) -> None:
        self.world.hear(self["beta"], self["gamma"], Channel.MESH, pack(MessageType.RELAYS, relay_list(relays)))
        self.world.run(2 * SECOND)


@pytest.fixture
def team() -> Team:
    return Team()


def test_relay_added_by_one_member_is_shared_and_survives_a_crash(team: Team) -> None:
    assert team.used == dict.fromkeys(("alpha", "beta", "gamma"), (RELAY,))
    team.world.partition([team["beta"]], [team["alpha"], team["gamma"]])
    team.world.crash(team["beta"])
    del team.used["beta"]
    team.world.start(team["beta"])
    team.world.run(SECOND)
    assert team.used["beta"] == (RELAY,)


def test_relay_token_is_not_in_status_or_tickets(team: Team) -> None:
    status = team.world.ask(team["beta"], GetStatus()).result
    assert [(row["name"], row["connected"]) for row in status["relays"]] == [("192.0.2.1:4151", True)]
    invited = team.world.ask(team["beta"], Invite()).result
    (guest,) = map(parse_relay, parse_ticket(invited["ticket"]).relays)
    assert RELAY.token not in f"{status}{guest.text}{team.used}{team['beta'].trace}"
    ends_s = invited["expires_ms"] / 1000
    assert [admits(RELAY.token, guest.token, at) for at in (ends_s - 1, ends_s + 2)] == [True, False]
    assert not admits(RELAY.token, f"9{guest.token}", ends_s + 2)
    assert (invited["reach"], invited["reach_note"]) == ("relay", None)


@pytest.mark.long
def test_a_ticket_says_when_its_relay_is_down(team: Team) -> None:
    team.up = []
    team.report("beta")
    invited = team.world.ask(team["beta"], Invite()).result
    assert invited["reach"] == "private"
    assert mentions(invited["reach_note"], "no relay", "`zenmesh doctor`")
    assert len(parse_ticket(invited["ticket"]).relays) == 1


def test_member_cannot_displace_a_relay_even_while_it_is_down(team: Team) -> None:
    team.up = []
    team.report("beta")
    team.tell([replace(RELAY, token="wrong" * 4), *OTHERS])
    team.tell(OTHERS[MAX_RELAYS:])
    assert RELAY in team.used["beta"]
    assert len(team.used["beta"]) == MAX_RELAYS
    assert team.used["alpha"] == (RELAY,), "what does not work does not spread"


def test_member_cannot_register_another_member_as_a_relay(team: Team) -> None:
    team.tell([replace(RELAY, peer=team[name].peer) for name in ("alpha", "beta")])
    assert team.used["beta"] == (RELAY,)


@pytest.mark.matrix
@pytest.mark.parametrize("peer", [RELAY.peer, OTHERS[0].peer], ids=["token", "key"])
def test_a_new_token_or_key_replaces_the_old_one(team: Team, peer: PeerId) -> None:
    team.up = [renewed := replace(RELAY, peer=peer, token="new" * 8)]
    team.report("beta")
    team.report("gamma")
    team.world.run(SECOND)
    assert "192.0.2.1:4151 cannot be used" in str(team.world.ask(team["beta"], GetStatus()).result["warnings"])
    team.world.deliver(team["alpha"], Notice(body=RelaysConfigured(texts=(renewed.text,))))
    team.world.run(3 * SECOND)
    assert team.used == dict.fromkeys(("alpha", "beta", "gamma"), (renewed,))


@pytest.mark.long
def test_relay_is_notified_of_an_expulsion_after_the_block_has_propagated(team: Team) -> None:
    team.world.run_until(lambda: all(map(voting, team.nodes())))
    propose(team, "alpha", "expel", swarm=swarm_hex(team, "gamma"), reason="theft")
    assert len(team.shown["alpha"].chain.members()) == 3
    team.world.run(GRACE + SECOND)
    assert [len(team.shown[name].chain.members()) for name in ("alpha", "beta")] == [2, 2]


def test_a_newcomer_shows_its_ticket_and_then_the_chain_that_names_it() -> None:
    sim, shown = SimFederation("alpha", "beta", config=NodeConfig(relays=(RELAY.text,))), [Credentials()]

    def order(host: Host, order: msgspec.Struct) -> None:
        if host.name == "beta" and isinstance(order, UseRelays):
            shown.append(shown[-1].updated(order.credentials))

    sim.world.instruct = order
    sim.form()
    named = [one.grant or (one.chain and one.chain.member_by_name("beta")) for one in shown]
    since_the_ticket = list(dropwhile(lambda proof: not proof, named))
    assert (isinstance(since_the_ticket[0], bytes), all(since_the_ticket), shown[-1].grant) == (True, True, None)


@pytest.mark.long
def test_one_member_removes_a_relay_locally_and_a_majority_removes_it_for_all(team: Team) -> None:
    team.world.run_until(lambda: all(map(voting, team.nodes())))
    dropped = team.world.ask(team["alpha"], DropRelay(relay=RELAY.name)).result
    assert (dropped["dropped_by"], dropped["missing"]) == (["alpha"], 1)
    team.world.run(REVIEW_PAUSE + SECOND)
    assert team.used == {"alpha": (), "beta": (RELAY,), "gamma": (RELAY,)}
    assert team.world.ask(team["beta"], GetStatus()).result["relays"][0]["dropped_by"] == ["alpha"]
    team.world.crash(team["gamma"])
    assert team.world.ask(team["beta"], DropRelay(relay=RELAY.peer)).result["missing"] == 0
    team.world.start(team["gamma"])
    team.world.run(REVIEW_PAUSE + SECOND)
    team.tell([RELAY])
    assert team.used == dict.fromkeys(("alpha", "beta", "gamma"), ())
    assert not parse_ticket(team.world.ask(team["beta"], Invite()).result["ticket"]).relays


def test_dropping_an_unknown_relay_names_the_known_ones(team: Team) -> None:
    refusal = team.world.ask(team["beta"], DropRelay(relay="relay.example.org"))
    assert isinstance(refusal, Failure)
    assert refusal.message.endswith(f"Relays in use: {RELAY.name}")


def test_unreachable_relay_is_eventually_forgotten(team: Team) -> None:
    team.up = []
    team.report("beta")
    timers, out = team.node("beta").context.timers, Outbox()
    assert timers.when(("relay", RELAY.peer, RELAY.address)) == team.world.now + FORGET_AFTER
    for call in timers.due(team.world.now + FORGET_AFTER):
        if getattr(call, "args", None) == (RELAY,):
            call(team.world.now, out)
    assert out.effects[-1].order == UseRelays(relays=())


@pytest.mark.long
def test_a_node_that_was_alone_for_a_day_forgets_a_relay_later(team: Team) -> None:
    team.up = []
    team.report("beta")
    team.world.partition([team["beta"]], [team["alpha"], team["gamma"]])
    team.world.run(30 * SECOND)
    timers, out, then = team.node("beta").context.timers, Outbox(), team.world.now + FORGET_AFTER
    for call in timers.due(then):
        if getattr(call, "args", None) == (RELAY,):
            call(then, out)
    assert (out.effects, timers.when(("relay", RELAY.peer, RELAY.address))) == ([], then + FORGET_AFTER)


@pytest.mark.parametrize("text", ["", RELAY.address, RELAY.text[:-5], RELAY.text.replace("4151", "99999")])
def test_a_wrong_address_is_refused_without_its_token(text: str) -> None:
    with pytest.raises(ValueError, match="copy the whole line") as refusal:
        parse_relay(text)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("hosts", "relays", "reach"),
    [
        (["ip4/127.0.0.1", "ip6/::1"], [], Reach.MACHINE),
        (["ip4/192.168.1.5", "ip4/100.101.1.2", "ip6/fd7a::1", "dns/box.tail1.ts.net", "dns/box"], [], Reach.PRIVATE),
        (["ip4/192.168.1.5", "ip6/2001:db8::1"], [], Reach.IPV6),
        (["ip4/192.168.1.5", "dns/alice.example.org"], [], Reach.PUBLIC),
        (["ip4/192.168.1.5"], ["ip4/10.0.0.1"], Reach.PRIVATE),
        (["ip4/192.168.1.5"], ["ip4/192.0.2.1"], Reach.RELAY),
    ],
)
def test_widest_returns_the_widest_reach_of_addresses_and_relays(
    hosts: list[str], relays: list[str], reach: Reach
) -> None:
    assert widest(*([f"/{host}/tcp/1" for host in some] for some in (hosts, relays))) is reach
