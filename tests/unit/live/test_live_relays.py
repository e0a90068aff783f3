"""Relays carry bytes between allowed nodes, hold them on a cut or slow link, and refuse other peers."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator

import pytest

from chaos.live.conditions import CUT, LinkConditions, Links
from chaos.live.relays import NODE_HOST, RELAY_HOST, Relays, free_port

QUIET_S = 0.3  # the wait for silence; too short a wait could pass a broken relay, but never fail a good one
PATIENCE_S = 20.0
TARGET = 1
FAR = LinkConditions(delay_ms=3_600_000)
NARROW = LinkConditions(bytes_per_s=1)
LETTER = b"letter" * 1_000


def both_ways(way: LinkConditions) -> Links:
    return {(0, 1): way, (1, 0): way}


def port_of(address: str) -> int:
    return int(address.rpartition("/")[2])


@contextlib.contextmanager
def relays() -> Iterator[tuple[Relays, socket.socket]]:
    """Two nodes: this process is the first, and the second listens behind its relay."""
    one = Relays(2)
    one.pids[0] = os.getpid()
    try:
        with socket.create_server((NODE_HOST, port_of(one.listen(TARGET)))) as server:
            server.settimeout(PATIENCE_S)
            yield one, server
    finally:
        one.close()


def dial(one: Relays) -> socket.socket:
    return socket.create_connection((RELAY_HOST, port_of(one.announce(TARGET))), PATIENCE_S)


@contextlib.contextmanager
def linked(one: Relays, server: socket.socket) -> Iterator[tuple[socket.socket, socket.socket]]:
    with dial(one) as near:
        far, _ = server.accept()
        far.settimeout(PATIENCE_S)
        with far:
            yield near, far


def is_silent(end: socket.socket) -> bool:
    end.settimeout(QUIET_S)
    try:
        end.recv(1)
    except TimeoutError:
        return True
    finally:
        end.settimeout(PATIENCE_S)
    return False


def received(end: socket.socket, size: int) -> bytes:
    """Read this many bytes, in any number of pieces."""
    data = b""
    while len(data) < size:
        data += end.recv(size - len(data))
    return data


def test_bytes_pass_both_ways() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        near.sendall(b"ping")
        assert far.recv(4) == b"ping"
        far.sendall(b"pong")
        assert near.recv(4) == b"pong"


@pytest.mark.parametrize("forth", [True, False], ids=["forth", "back"])
def test_partition_holds_in_flight_data_until_it_heals(forth: bool) -> None:
    with relays() as (one, server), linked(one, server) as ends:
        source, sink = ends if forth else reversed(ends)
        one.set_links(both_ways(CUT))
        source.sendall(b"x")
        assert is_silent(sink)
        one.set_links({})
        assert sink.recv(1) == b"x"


def test_close_is_not_propagated_across_a_partition() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        one.set_links(both_ways(CUT))
        near.close()
        assert is_silent(far)
        one.set_links({})
        assert far.recv(1) == b""


def test_a_new_connection_waits_for_the_cut_to_heal() -> None:
    with relays() as (one, server):
        one.set_links(both_ways(CUT))
        with dial(one):
            server.settimeout(QUIET_S)
            with pytest.raises(TimeoutError):
                server.accept()
            one.set_links({})
            server.settimeout(PATIENCE_S)
            server.accept()[0].close()


@pytest.mark.parametrize("way", [FAR, NARROW], ids=["far", "narrow"])
@pytest.mark.parametrize("forth", [True, False], ids=["forth", "back"])
def test_in_flight_data_arrives_intact_once_the_path_recovers(forth: bool, way: LinkConditions) -> None:
    with relays() as (one, server), linked(one, server) as ends:
        source, sink = ends if forth else reversed(ends)
        one.set_links(both_ways(way))
        source.sendall(LETTER)
        assert is_silent(sink)
        one.set_links({})
        assert received(sink, len(LETTER)) == LETTER


def test_briefly_impaired_path_preserves_order() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        one.set_links(both_ways(LinkConditions(delay_ms=1, jitter_ms=5, bytes_per_s=10_000_000, loss=0.01)))
        near.sendall(LETTER)
        assert received(far, len(LETTER)) == LETTER


def test_total_loss_resets_the_connection() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        one.set_links(both_ways(LinkConditions(loss=1.0)))
        near.sendall(b"x")
        for end in (near, far):
            with pytest.raises(ConnectionResetError):
                end.recv(1)


def test_other_paths_are_unaffected() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        one.set_links({(0, 2): CUT, (2, 1): FAR})
        near.sendall(b"x")
        assert far.recv(1) == b"x"


def test_a_non_member_is_disconnected() -> None:
    with relays() as (one, _):
        one.pids.clear()
        with dial(one) as near, contextlib.suppress(ConnectionResetError):
            assert near.recv(1) == b""


def test_closing_disconnects_everyone_even_across_a_partition() -> None:
    with relays() as (one, server), linked(one, server) as (near, far):
        address = near.getpeername()
        one.set_links(both_ways(CUT))
        near.shutdown(socket.SHUT_WR)
        one.close()
        assert far.recv(1) == b""
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address, PATIENCE_S)


def test_a_port_is_not_handed_out_again_while_its_server_starts(monkeypatch):
    first = free_port()
    draws = iter([first, *range(10_000, 32_000)])
    monkeypatch.setattr("random.SystemRandom.randrange", lambda *_: next(draws))
    assert free_port() != first
    socket.create_server((RELAY_HOST, first)).close()
