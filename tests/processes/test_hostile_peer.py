"""Real nodes count each attack against its sender, and honest writes continue.

All cases share three honest nodes. Each case starts one attacker against the first node: a stranger, or a peer with a
member's stolen keys. The honest nodes write and read meanwhile. Then the test reads the victim's counters.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count

import pytest

from tests.support.hostile_peer import ATTACKS
from tests.support.processes import QUICK, Federation, Home, patiently

pytestmark = pytest.mark.processes

MAX_RSS = 192 * 1024 * 1024  # bytes of a node under attack; idle it has about 70 MB
PATIENCE_S = 60.0
BAN = "node_bans_total"
MANY_GUESTS = ("--action", "set_parameter", "--details", '{"name": "max_unvouched_per_inviter", "value": 1000}')


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """The offences that the victim must count. If the attacker has a `member`'s keys, its score must also drop."""

    counts: tuple[str, ...]
    member: bool = False
    scored: bool = True


def offences(*names: str) -> tuple[str, ...]:
    return tuple(f"offences_{name}_total" for name in names)


MALFORMED_COUNTS = ("network_gossip_malformed_total", "network_streams_failed_total")

CASES: dict[str, Case] = {
    "garbage": Case(counts=(*offences("decode"), BAN)),
    "truncated": Case(counts=("network_frames_cut_short_total",)),
    "oversized": Case(counts=(*offences("oversize"), BAN)),
    "zstd-bomb": Case(counts=(*offences("oversize"), BAN), member=True),
    "cbor-bomb": Case(counts=(*offences("decode"), BAN), member=True),
    "wrong-federation": Case(counts=(*offences("federation"), BAN), member=True),
    "forged": Case(counts=(*offences("signature"), BAN), member=True),
    "forged-gossip": Case(counts=(*offences("signature"), BAN, "node_gossip_of_banned_total"), member=True),
    "lies-in-hello": Case(counts=offences("protocol"), member=True),
    "replay": Case(counts=(*offences("replay"), BAN), member=True),
    "fork": Case(counts=(*offences("fork"), BAN, "node_forks_found_total"), member=True),
    "early": Case(counts=(*offences("future_clock"), "node_batches_early_total"), member=True),
    "slow-loris": Case(counts=offences("slow"), member=True),
    "silence": Case(counts=("node_strangers_timed_out_total",)),
    "flood": Case(counts=(*offences("flood"), BAN), member=True),
    "gossip-flood": Case(counts=(*offences("flood"), "network_dropped_gossip_total"), member=True),
    "stranger-flood": Case(counts=offences("flood")),
    "streams": Case(counts=("network_streams_refused_total",)),
    "connections": Case(counts=("network_connections_refused_total", "network_strangers_refused_total")),
    "malformed": Case(counts=MALFORMED_COUNTS, member=True, scored=False),
}


@dataclass(slots=True)
class HonestNodes:
    """The honest nodes; the first is attacked."""

    homes: list[Home]
    _numbers: Iterator[int] = field(default_factory=count)

    @property
    def victim(self) -> Home:
        return self.homes[0]

    @contextmanager
    def attacked(self, attack: str, *, member: bool) -> Iterator[str]:
        """Run the attack during the block. Yield the attacker's first peer id."""
        command = [sys.executable, "-m", "tests.support.hostile_peer", attack, self.victim.addresses()[0]]
        command += [self.victim.invite()] if member else []
        ours, its = socket.socketpair()  # it runs until its standard input is closed
        with ours, QUICK(command, stdin=its, stdout=its, stderr=2) as process:
            its.close()
            try:
                ours.settimeout(PATIENCE_S)
                peer = ours.makefile().readline().strip()
                assert peer, "the attacker came in"
                yield peer
            finally:
                process.kill()

    def write_and_read(self) -> None:
        """Write a new value at each node, and wait until every node has all the values."""
        number = next(self._numbers)
        for writer in self.homes:
            writer.put("news", [writer.name, number])
        for reader in self.homes:
            reader.wait_for("news", {writer.name: [writer.name, number] for writer in self.homes}, PATIENCE_S)

    def wait_counted(self, before: dict[str, float], names: tuple[str, ...]) -> None:
        """Keep writing until the victim has counted all of `names`."""
        for _ in patiently(PATIENCE_S, longest_pause_s=0.25):  # some offences count only after a time-out
            self.write_and_read()
            now = self.victim.metrics()
            missing = [name for name in names if now.get(name, 0) <= before.get(name, 0)]
            if not missing:
                return
        raise AssertionError(f"not counted: {missing}; counted: {grown(before, now)}\n{self.victim.log()}")

    def wait_scored(self, peer: str) -> None:
        """Wait until the victim has penalized `peer`."""
        for _ in patiently(PATIENCE_S):
            scores = {row["peer_id"]: row["score"] for row in self.victim.call("peers")["peers"]}
            if scores.get(peer, 0) < 0:
                return
        raise AssertionError(f"{peer} is not scored badly: {scores}")


def grown(before: dict[str, float], now: dict[str, float]) -> dict[str, float]:
    return {name: value - before.get(name, 0) for name, value in now.items() if value > before.get(name, 0)}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HonestNodes]:
    with Federation(tmp_path_factory.mktemp("meadow")) as federation:
        homes = federation.govern("alpha", "beta", "gamma", default="approve")
        homes[0].cli("propose", "FEDERATION_POLICY", *MANY_GUESTS, "--wait")
        yield HonestNodes(homes)


def test_every_attack_has_a_test_case() -> None:
    assert list(CASES) == list(ATTACKS)


MARKS = {
    "truncated": pytest.mark.covered_by(
        "tests/runtime/attacks/test_pace.py::test_truncated_frame_is_counted",
        "tests/processes/test_hostile_peer.py::test_honest_writes_continue_under_attack",
    ),
    "wrong-federation": pytest.mark.covered_by(
        "tests/unit/crdt/test_replica.py::test_a_forged_batch_is_refused_and_nothing_changes",
        "tests/processes/test_hostile_peer.py::test_honest_writes_continue_under_attack",
    ),
    "forged-gossip": pytest.mark.covered_by(
        "tests/runtime/attacks/test_gossip_manners.py::test_forged_gossip_is_an_offence_of_the_forwarder",
        "tests/unit/protocol/node/test_manners.py::test_forged_gossip_is_charged_to_the_peer_that_forwarded_it",
        "tests/unit/protocol/node/test_manners.py::test_gossip_from_a_banned_member_is_dropped_unread",
        "tests/processes/test_hostile_peer.py::test_honest_writes_continue_under_attack",
    ),
    "replay": pytest.mark.covered_by(
        "tests/unit/protocol/node/test_manners.py::test_sending_a_batch_twice_is_a_replay",
        "tests/unit/protocol/node/test_manners.py::test_sending_another_members_batch_is_a_replay",
        "tests/processes/test_hostile_peer.py::test_honest_writes_continue_under_attack",
    ),
    "early": pytest.mark.covered_by(
        "tests/unit/protocol/node/test_manners.py::"
        "test_a_batch_from_the_future_is_applied_and_is_one_offence_per_link",
        "tests/processes/test_hostile_peer.py::test_honest_writes_continue_under_attack",
    ),
}


@pytest.mark.parametrize("attack", [pytest.param(attack, marks=MARKS.get(attack, ())) for attack in CASES])
def test_honest_writes_continue_under_attack(nodes: HonestNodes, attack: str) -> None:
    case = CASES[attack]
    before = nodes.victim.metrics()
    with nodes.attacked(attack, member=case.member) as peer:
        nodes.wait_counted(before, case.counts)
        if case.member and case.scored:
            nodes.wait_scored(peer)
    nodes.write_and_read()
    for home in nodes.homes:
        assert home.process is not None
        assert home.process.poll() is None, home.log()
        assert home.metrics()["process_resident_memory_bytes"] < MAX_RSS
