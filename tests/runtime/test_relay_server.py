"""A relay serves only clients with its token, keeps its limits, and dials back only to the requester."""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from libp2p.peer.id import ID
from trio.testing import MockClock

from consensus.light_client import LightClient
from mesh.protocol.events import DialFailed, Notice, PeerDown, PeerUp
from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_credentials import Credentials
from mesh.protocol.peers.relay_io import FULL, GONE, NO_MEMBER, OTHER_PEER, REFUSED, RelayState, UseRelays
from mesh.protocol.peers.relaying import NOT_NEAR, relayed_address
from mesh.runtime import dial_back, relay_client
from mesh.runtime.relay import RELAY
from mesh.runtime.relay_client import ADMISSION, OLD_ADMISSION, RelayClient
from mesh.runtime.relay_server import listener
from mesh.runtime.relay_server.server import RelayConfig, RelayServer, open_relay
from mesh.runtime.words import read_prefixed_text, write_prefixed_text
from tests.support.bare_libp2p import within
from tests.support.chain_builder import ChainBuilder
from tests.support.endpoint import LOOPBACK, Endpoint, open_station, peers
from tests.support.outcomes import mentions
from wire.frame import pack_message
from wire.types import KIB, Channel, MessageType
from zenmesh.common.version import VERSION

PATIENCE_S = 60
TOKEN = "t" * 32


@contextlib.asynccontextmanager
async def running(seed: int = 9, **limits: Any) -> AsyncIterator[tuple[RelayServer, RelayAddress]]:
    with within(PATIENCE_S):
        async with open_relay(RelayConfig(listen=LOOPBACK, token=TOKEN, **limits), bytes([seed]) * 32) as relay:
            yield relay, RelayAddress(relay.addresses()[0], relay.peer_id, TOKEN)


async def until(holds: Any) -> None:
    while not holds():  # noqa: ASYNC110  # counters have no event
        await trio.sleep(0.01)


def state_of(endpoint: Endpoint, relay: RelayAddress) -> RelayState:
    told = [event.body.states for event in endpoint.events if isinstance(event, Notice)]
    return next((state for state in (told or [()])[-1] if state.relay == relay), RelayState(relay))


async def use(endpoint: Endpoint, *relays: RelayAddress) -> RelayState:
    """Make the endpoint use these relays. Return the state of the last one after its first attempt."""
    endpoint.network.relays.use(UseRelays(relays=relays))
    await until(lambda: state_of(endpoint, relays[-1]) != RelayState(relays[-1]))
    return state_of(endpoint, relays[-1])


async def link(one: Endpoint, other: Endpoint, relay: RelayAddress) -> None:
    one.network.dial(other.peer, (relayed_address(relay.peer),))
    await one.until(PeerUp, peer=other.peer, address=relayed_address(relay.peer))
    await other.until(PeerUp, peer=one.peer)


async def test_guest_and_member_communicate_through_a_standalone_relay() -> None:
    async with running() as (relay, address), open_station(200) as one, open_station(201) as other:
        guest = address.for_guest(int(time.time()) + 3600)
        assert (await use(one, address)).connected
        assert (await use(other, guest)).connected
        await link(one, other, address)
        await one.converse(other.peer)
        assert (await use(other, guest, address)).connected, "the member's token replaces the guest's"
        await other.converse(one.peer)
        assert relay.stats["admissions"] == 2, "on the same connection"
        assert (relay.gauges()["nodes"], relay.gauges()["links"]) == (2, 1)
        assert [event.peer for event in one.events if isinstance(event, PeerUp)] == [other.peer]


@pytest.mark.long
async def test_nothing_is_relayed_without_the_token() -> None:
    async with running() as (relay, address), open_station(200) as member, open_station(201) as stranger:
        await use(member, address)
        for wrong in (replace(address, token="x" * 32), address.for_guest(int(time.time()) - 1)):
            assert (await use(stranger, wrong)).error == REFUSED
        async with open_station(202) as silent:
            await silent.link(f"{address.address}/p2p/{address.peer}")
            stream = await silent.host.new_stream(ID.from_base58(address.peer), [RELAY])
            await write_prefixed_text(stream, member.peer)
            assert await read_prefixed_text(stream) == NOT_NEAR
            assert await silent.network._dial_back.ask({address.peer: address.address}, [9]) == []
            member.network.dial(silent.peer, (relayed_address(address.peer),))
            assert (await member.until(DialFailed, peer=silent.peer)).cause == NOT_NEAR
        assert relay.stats["bytes_carried"] == relay.stats["dials_back"] == 0


@pytest.mark.long
async def test_member_without_a_slot_evicts_a_former_member_by_proving_its_departure() -> None:
    saved: list[LightClient] = []
    async with (
        running(max_nodes=2, save=saved.append) as (relay, address),
        open_station(200) as member,
        open_station(201) as former,
        open_station(202) as alias,
    ):
        builder = ChainBuilder()
        builder.order(builder.join("mallory", peer=former.peer))
        await use(former, address)
        await use(alias, address)
        await link(former, alias, address)
        for number in range(12):  # the proof is larger than what a non-member may send
            builder.order(builder.approve(f"swarm{number}"))
        builder.order(builder.leave("mallory"))
        builder.order(builder.approve("bob", peer=member.peer))
        credentials = Credentials.of_member(member.peer, builder.chain, b"")
        member.network.relays.use(UseRelays(relays=(address,), credentials=credentials))
        await until(lambda: state_of(member, address) == RelayState(address, True, checks_members=True))
        await former.until(PeerDown, peer=alias.peer)
        await until(lambda: (state_of(former, address).error, state_of(alias, address).error) == (GONE, NO_MEMBER))
        assert (relay.gauges()["nodes"], saved[-1].epoch) == (1, builder.chain.epoch)


async def test_a_node_and_a_relay_of_the_first_admission_protocol_are_refused_with_both_versions() -> None:
    async with running() as (relay, address), open_station(200) as new, open_station(201) as old:
        await old.link(f"{address.address}/p2p/{address.peer}")
        stream = await old.host.new_stream(ID.from_base58(address.peer), [OLD_ADMISSION])
        await write_prefixed_text(stream, TOKEN)
        refusal = await read_prefixed_text(stream)
        assert mentions(refusal, "this node runs zenmesh 0.4", f"the relay runs {VERSION}", "upgrade this node")
        await old.until(PeerDown, peer=address.peer)
        del relay._host.get_mux().handlers[ADMISSION]
        state = await use(new, address)
        assert mentions(state.error, "the relay runs zenmesh 0.4", f"this node runs {VERSION}", "upgrade the relay")
        assert (state.code, relay.stats["admissions"]) == ("peer_too_old", 0)


@pytest.mark.parametrize(("module", "old"), [("relay_credentials", "this node"), ("relay_admission", "the relay")])
async def test_a_node_or_relay_that_reports_an_old_release_is_refused(monkeypatch, module, old) -> None:
    monkeypatch.setattr(f"mesh.protocol.peers.{module}.SOFTWARE", "zenmesh/0.10.0")
    async with running() as (_, address), open_station(200) as node:
        state = await use(node, address)
        assert mentions(state.error, f"{old} runs zenmesh 0.10.0", VERSION, f"upgrade {old}")
        assert (state.connected, state.code) == (False, "peer_too_old")


def test_the_texts_of_refusals_are_those_that_the_previous_release_recognizes() -> None:
    address = RelayAddress(LOOPBACK[0], *peers(9), TOKEN)
    codes = {
        "it does not accept the token": "relay_token_refused",
        "it serves as many nodes as it may": "relay_full",
        "this node's swarm is no longer a member": "relay_member_gone",
        "it admits only the members of its federation, and nodes with a valid ticket": "relay_members_only",
        "another node is connected with the same ticket or for the same swarm": "relay_in_use",
        "it relays only between members that have a direct link to it": "relay_not_linked",
        "another peer answers there": "other_peer",
    }
    assert {text: RelayState(address, error=text).code for text in codes} == codes


async def test_fake_relay_never_sees_the_token() -> None:
    async with running(seed=10) as (false, elsewhere), open_station(200) as member:
        (true,) = peers(9)
        assert (await use(member, replace(elsewhere, peer=true))).error == "another peer answers there"
        assert false.stats["admissions"] == false.stats["tokens_refused"] == 0


def dials_of(nursery: trio.Nursery, error: Exception) -> tuple[RelayClient, list[float]]:
    """Return a relay client whose dials all raise `error`, and a list that records the time of each dial."""
    times: list[float] = []

    async def dial(*_: object) -> None:
        times.append(trio.current_time())
        raise error

    host = SimpleNamespace(get_network=lambda: SimpleNamespace(get_connections=lambda _: []))
    client = RelayClient(host, dial, lambda _: None, nursery)
    client.use(UseRelays(relays=(RelayAddress(LOOPBACK[0], *peers(9), TOKEN),)))
    return client, times


@pytest.mark.parametrize("no", [REFUSED, FULL, GONE, NO_MEMBER, OTHER_PEER])
async def test_rejected_node_does_not_use_up_its_sources_failure_limit(
    autojump_clock: object, nursery: trio.Nursery, no: str
) -> None:
    _, times = dials_of(nursery, ConnectionError(no))
    await trio.sleep(70)
    assert times == [0, 30, 60]


async def test_laptop_retries_immediately_when_back_online(autojump_clock: object, nursery: trio.Nursery) -> None:
    client, times = dials_of(nursery, ConnectionError("network is unreachable"))
    await trio.sleep(3600)
    times.clear()
    client.retry()
    await trio.sleep(2)
    assert len(times) > 4


async def test_guest_is_disconnected_when_its_ticket_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay_client, "REPEAT_S", 0.05)
    async with running() as (relay, address), open_station(200) as one:
        guest = address.for_guest(int(time.time()) + 3600)
        await use(one, guest)
        monkeypatch.setattr(time, "time", lambda real=time.time: real() + 7200)
        await until(lambda: state_of(one, guest).error == REFUSED)
        assert relay.gauges()["nodes"] == 0


@pytest.mark.long
async def test_nodes_and_links_beyond_the_limits_are_refused() -> None:
    async with running(max_nodes=3, max_links=1) as (_, address), contextlib.AsyncExitStack() as stack:
        one, other, third, fourth = [await stack.enter_async_context(open_station(seed)) for seed in range(200, 204)]
        assert [(await use(endpoint, address)).error for endpoint in (one, other, third, fourth)] == [
            "",
            "",
            "",
            FULL,
        ]
        await link(one, other, address)
        third.network.dial(one.peer, (relayed_address(address.peer),))
        assert (
            await third.until(DialFailed, peer=one.peer)
        ).cause == "it has reached its limit of relayed connections"


@pytest.mark.long
async def test_traffic_beyond_the_daily_budget_is_delayed() -> None:
    budget = 32 * KIB
    async with (
        running(bytes_per_day=budget) as (relay, address),
        open_station(200) as one,
        open_station(201) as other,
    ):
        await use(one, address)
        await use(other, address)
        await link(one, other, address)
        await one.converse(other.peer)
        noise = pack_message(MessageType.HELLO, os.urandom(24 * budget))
        one.network.send(other.peer, Channel.MESH, noise)
        await until(lambda: relay.gauges()["day_budget_bytes"] == 0)
        await one.network.check_reach()  # takes several round trips over the same connection
        assert relay.stats["bytes_carried"] < len(noise)


@pytest.mark.long
async def test_an_address_with_too_many_failures_is_refused_and_others_are_served() -> None:
    async with running() as (relay, address), open_station(200) as member, contextlib.AsyncExitStack() as stack:
        port, places = int(address.address.split("/")[4]), ("127.0.0.2", "127.0.0.3", "127.0.0.4")
        for place in places * (listener.BURST + 8):
            await stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port, local_address=place))
        await until(lambda: relay.stats["connections_refused"] and relay.stats["strangers_dropped"])
        assert relay.gauges()["strangers"] <= listener.MAX_WAITING
        assert (await use(member, address)).connected


async def test_a_non_member_may_send_little_data() -> None:
    async with running() as (relay, address), open_station(200) as stranger:
        await stranger.link(f"{address.address}/p2p/{address.peer}")
        stream = await stranger.host.new_stream(ID.from_base58(address.peer), [RELAY])
        with contextlib.suppress(Exception):
            await stream.write(bytes(2 * listener.NON_MEMBER_BYTES))
        await until(lambda: not stranger.links() and not relay.gauges()["strangers"])
        assert relay.stats["strangers_dropped"] == 0, "it did not wait for its time to be up"


@pytest.mark.matrix
@pytest.mark.parametrize("helper", ["relay", "member"])
async def test_a_dial_back_counts_only_the_requester_and_keeps_its_links(helper: str) -> None:
    async with running() as (_, address), open_station(1) as member:
        other_port = member.network.addresses[0].split("/")[4]
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            claimed = tuple(f"/ip4/127.0.0.9/tcp/{port}" for port in (other_port, closed.getsockname()[1]))
            async with open_station(200, announce=claimed) as asker:
                if helper == "relay":
                    await use(asker, address)
                else:
                    await asker.converse(await asker.link(member.address))
                before, own = len(asker.links()), int(asker.network.listening()[0].split("/")[4])
                (answer,) = await asker.network.check_reach()
                assert (answer["seen_at"], answer["reached"], len(answer["ports"])) == ("127.0.0.1", [own], 3)
                assert (len(asker.links()), asker.network.stats["links_replaced"]) == (before, 0)


@pytest.mark.long
async def test_dial_backs_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_back, "BURST", 2)
    monkeypatch.setattr(dial_back, "PER_SECOND", 1e-6)
    async with running() as (_, address), open_station(200) as asker:
        await use(asker, address)
        assert [len(await asker.network.check_reach()) for _ in range(3)] == [1, 1, 0]


async def test_a_helper_that_accepts_no_stream_is_given_up_soon(autojump_clock: MockClock) -> None:
    async def new_stream(*_: object) -> None:
        await trio.sleep(60)

    host = SimpleNamespace(set_stream_handler=lambda *_: None, new_stream=new_stream)
    helpers, began = dict.fromkeys(peers(9), LOOPBACK[0]), trio.current_time()
    assert await dial_back.DialBack(host, lambda _: True, Counter()).ask(helpers, [9]) == []
    assert trio.current_time() - began == pytest.approx(10)
