"""`join` is saved for the next start, or passed to the running node and followed until the federation answers."""

from __future__ import annotations

import io
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from bootstrap.home.keyfiles import NODE, ROOT, read_key
from bootstrap.identity.identity import Outsider, load_intent, load_membership
from consensus.genesis import Params
from consensus.tickets import parse_ticket
from frontends.cli.node import pairing
from mesh.protocol.commands import Failure, FailureKind, GetStatus, Join, Success
from tests.support.commands import Machine, machine, serving_sim, street
from tests.support.fakecontrol import FakeControl, serving_in_thread
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation, formed
from tests.support.small_world import WALL_START_MS
from wire.errors import ConfigError
from wire.ids import peer_id_of

PEER = "/ip4/192.0.2.1/tcp/4150/p2p/12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK"
FEDERATION = "ab" * 32


@pytest.fixture(autouse=True)
def wall(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Patch the wall clock to the simulation's start time. A test sets it through the returned list."""
    now = [WALL_START_MS]
    monkeypatch.setattr("mesh.runtime.clock.wall_ms", lambda: now[0])
    return now


@pytest.fixture(scope="module")
def ticket() -> str:
    sim = formed("alpha")
    return sim.ticket("alpha")


@pytest.fixture
def beta(tmp_path: Path) -> Machine:
    return machine(tmp_path, "beta")


def test_ticket_is_saved_if_no_node_is_running(beta: Machine, ticket: str) -> None:
    assert beta.json("join", ticket)["state"] == "kept"
    intent = load_intent(beta.home)
    assert intent is not None
    assert intent.ticket is not None
    assert intent.ticket.federation_name == "meadow"


def test_copied_home_cannot_join_with_the_originals_keys(
    beta: Machine, ticket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Users may copy a home and rename it, to get a second swarm quickly."""
    own = str(peer_id_of(read_key(beta.home.keys, NODE).public))
    ran = beta("join", "--peer", f"/ip4/192.0.2.1/tcp/4150/p2p/{own}")
    assert (ran.code, "`zenmesh up --join - --home NEW_DIRECTORY`" in ran.err) == (2, True)
    inviter = parse_ticket(ticket).addresses[0].rpartition("/p2p/")[2]
    monkeypatch.setattr("bootstrap.identity.founding.peer_id_of", lambda _: inviter)
    assert mentions(beta("join", ticket).error(2), "trying to join", "a copy")
    assert beta.home.pending_join() is None


@pytest.mark.parametrize(
    ("arguments", "kept"),
    [
        (("--lan",), {"lan": "yes"}),
        (("--lan", "--federation", FEDERATION), {"lan": "yes", "federation": FEDERATION}),
        (("--peer", PEER), {"peer": PEER}),
        (("--peer", PEER, "--federation", FEDERATION), {"peer": PEER, "federation": FEDERATION}),
    ],
    ids=["lan", "lan of one", "peer", "peer of one"],
)
def test_every_join_method_is_saved(beta: Machine, arguments: tuple[str, ...], kept: dict[str, str]) -> None:
    assert "zenmesh up" in beta("join", *arguments).out
    assert beta.home.pending_join() == kept


@pytest.mark.parametrize("way", ["argument", "standard input"])
def test_a_ticket_with_line_breaks_is_kept_as_one_line(
    beta: Machine, ticket: str, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrapped = "\n".join(ticket[at : at + 72] for at in range(0, len(ticket), 72)) + "\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(wrapped.encode())))
    beta.json("join", wrapped if way == "argument" else "-")
    assert beta.home.pending_join() == {"ticket": ticket}


def test_empty_stdin_is_not_a_ticket(beta: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"")))
    assert "invalid ticket" in beta("join", "-").error(2)


def test_a_later_join_replaces_an_earlier_one(beta: Machine, ticket: str) -> None:
    beta.json("join", "--lan")
    beta.json("join", ticket)
    assert (beta.home.pending_join() or {}).keys() == {"ticket"}


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ((), "specify exactly one of"),
        (("--lan", "--peer", PEER), "specify exactly one of"),
        (("zm1abc", "--lan"), "specify exactly one of"),
        (("hello",), "invalid ticket"),
        (("zm1abc",), "truncated or mistyped"),
        (("--peer", "192.0.2.1:4150"), "--peer 192.0.2.1:4150: expected a multiaddr"),
        (("--peer", "/ip4/192.0.2.1/tcp/4150"), "must include a port and /p2p/PEER_ID"),
        (("--peer", PEER.replace("tcp", "udp")), "only TCP is supported"),
        (("--lan", "--federation", "acme"), "64 hexadecimal digits"),
    ],
    ids=["none", "two", "ticket and lan", "not a ticket", "cut", "host:port", "no peer", "udp", "federation"],
)
def test_invalid_join_arguments_are_rejected(beta: Machine, arguments: tuple[str, ...], says: str) -> None:
    assert says in beta("join", *arguments).error(2)
    assert beta.home.pending_join() is None


def test_expired_ticket_is_rejected_immediately(beta: Machine, ticket: str, wall: list[int]) -> None:
    wall[0] += 25 * 3600 * 1000
    assert "expired" in beta("join", ticket).error(6)
    assert beta.home.pending_join() is None


def test_ask_option_requires_a_full_member_address(beta: Machine) -> None:
    assert mentions(beta("join", "--ask", "alice", "--lan").error(2), "--ask", "cannot be used with", "--lan")
    assert mentions(beta("join", "--ask", "/ip4/192.0.2.1/tcp/4150").error(2), "--ask", "a port", "/p2p/PEER_ID")


def test_a_lone_member_leaves_only_when_told_to(beta: Machine, ticket: str) -> None:
    beta.json("federation", "create", "--name", "acme")
    for line in (["join", ticket], ["up", "--join", ticket], ["join", "--lan"], ["join", "--lan", "--switch"]):
        said = beta(*line).error(6)
        assert mentions(said, "already belongs", "'acme'", "To switch")
        assert shlex.split(said.split("`")[1]) == ["zenmesh", "join", "--switch", "-", "--home", str(beta.home.path)]
    assert beta.home.pending_join() is None


@pytest.mark.parametrize("count", [1, 2])
def test_unanswered_pairing_offer_is_declined(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    member = SimpleNamespace(swarm="alice", federation_name="shop", addresses=())
    keyboard, terminal = os.openpty()
    with open(keyboard), open(terminal) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        monkeypatch.setattr(pairing, "OFFER_S", 0)
        assert pairing.offer([member] * count) is None


@pytest.mark.long
def test_member_with_peers_cannot_join_another_federation(tmp_path: Path, ticket: str) -> None:
    (tmp_path / "street").mkdir()
    with street(tmp_path / "street", "alpha", "beta") as (alpha, _):
        alpha.json("federation", "create", "--name", "meadow")
        for way in ([ticket], ["--ask", "carol"]):
            assert mentions(alpha("join", *way).error(6), "'meadow'", "beta", "`zenmesh leave`")


@pytest.mark.parametrize("way", ["ticket", "lan"])
def test_joining_needs_the_root_key(beta: Machine, ticket: str, way: str) -> None:
    (beta.home.keys / ROOT.file).unlink()
    assert "root.key is missing" in beta("join", ticket if way == "ticket" else "--lan").error(2)


def test_root_key_is_not_needed_once_the_certificate_exists(beta: Machine, ticket: str) -> None:
    beta.json("join", ticket)
    before = load_membership(beta.home, lambda: WALL_START_MS)
    (beta.home.keys / ROOT.file).unlink()
    after = load_membership(beta.home, lambda: WALL_START_MS)
    assert isinstance(before, Outsider)
    assert isinstance(after, Outsider)
    assert after.applicant.swarm == before.applicant.swarm
    federation = parse_ticket(ticket).federation
    assert after.applicant.certify(federation, 0, None) == before.applicant.certify(federation, 0, None)


@pytest.mark.parametrize(
    ("held", "says"),
    [
        pytest.param(None, "root.key = 'missing'", id="no certificate was made yet"),
        pytest.param(b"x", "member.cert = 'damaged'", id="the certificate is none"),
    ],
)
def test_join_requires_a_root_key_or_certificate(beta: Machine, held: bytes | None, says: str) -> None:
    (beta.home.keys / ROOT.file).unlink()
    if held is not None:
        beta.home.write_certificate(held)
    with pytest.raises(ConfigError, match=says):
        load_membership(beta.home, lambda: WALL_START_MS)


@pytest.fixture
def asking(tmp_path: Path) -> Iterator[tuple[Machine, SimFederation]]:
    """Yield beta, which has not joined yet, and a federation of alpha, which admits by ticket or by vote."""
    sim = SimFederation("alpha", "beta", params=Params(admission="vote"))
    sim.form(["alpha"])
    sim.world.start(sim["beta"])
    with serving_sim(sim, tmp_path, "beta") as (beta,):
        yield beta, sim


def test_running_node_is_admitted_immediately(asking: tuple[Machine, SimFederation]) -> None:
    beta, sim = asking
    joined = beta.json("join", sim.ticket("alpha"))
    assert (joined["state"], joined["reason"]) == ("admitted", "now a member of 'meadow'")
    assert sim.node("alpha").context.chain.member_by_name("beta") is not None


def test_pending_join_reports_its_reason(asking: tuple[Machine, SimFederation]) -> None:
    beta, sim = asking
    address = f"{sim['alpha'].address}/p2p/{sim['alpha'].peer}"
    joined = beta.json("join", "--peer", address)
    assert joined["state"] == "pending"
    assert mentions(joined["reason"], "requires a vote", "voting")
    status = beta.json("status")
    assert status["role"] == "applicant"
    assert status["pending_join"]["state"] == "pending"
    assert mentions(beta("status").out, "requires a vote", "voting on it now")


def answering(state: str, reason: str) -> FakeControl:
    """A fake node that takes a join, and then shows it in this state."""
    status = {"role": "applicant", "pending_join": {"state": state, "reason": reason}}
    return FakeControl({Join: Success(result={"state": "asking", "reason": ""}), GetStatus: Success(result=status)})


def test_pending_join_is_queried_once(beta: Machine, ticket: str) -> None:
    control = answering("pending", "the creator is away")
    with serving_in_thread(control, beta.home.path / "control.sock"):
        assert beta.json("join", ticket)["reason"] == "the creator is away"
    assert control.asked == [Join(ticket=ticket), GetStatus()]


def test_refusal_exits_with_6(beta: Machine, ticket: str) -> None:
    control = answering("rejected", "the name 'beta' is taken")
    with serving_in_thread(control, beta.home.path / "control.sock"):
        ran = beta("join", ticket)
    assert mentions(ran.error(6), "rejected", "'beta' is taken")
    assert control.asked[0] == Join(ticket=ticket)


def test_node_error_is_passed_through(beta: Machine, ticket: str) -> None:
    no = Failure(kind=FailureKind.REJECTED, message="this node is a member already")
    with serving_in_thread(FakeControl({Join: no}), beta.home.path / "control.sock"):
        ran = beta("join", ticket, "--json")
    assert ran.code == 6
    assert ran.json["error"]["message"] == "this node is a member already"
