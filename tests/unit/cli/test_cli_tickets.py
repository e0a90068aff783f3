"""Unused tickets on simulated nodes: a revoked one admits nobody, wherever it is shown."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path

import pytest

from consensus.tickets import parse_ticket
from mesh.protocol.commands import Invite, ListTickets, RevokeTicket
from mesh.protocol.core.revocations import has_revoked
from mesh.protocol.members.intent import JoinIntent
from tests.support.commands import serving_sim
from tests.support.governed import result, status
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

pytestmark = pytest.mark.long


def federation(*voters: str, laptop: bool = False) -> SimFederation:
    sim = SimFederation(*voters, "ana", "eve", "fay")
    sim.form(voters)
    if laptop:
        sim.join("ana", result(sim.world.ask(sim[voters[0]], Invite(no_vote=True)))["ticket"])
        sim.settle()
    return sim


def show(sim: SimFederation, ticket: str, member: str) -> None:
    """Let eve show the ticket to this member alone."""
    address = f"{sim[member].address}/p2p/{sim[member].peer}"
    sim.swarms["eve"].intent = JoinIntent(ticket=replace(parse_ticket(ticket), addresses=(address,)))
    sim.world.start(sim["eve"])


def revoke(sim: SimFederation, name: str, ticket: str) -> dict[str, object]:
    return dict(result(sim.world.ask(sim[name], RevokeTicket(ticket=ticket))))


def has_eve(sim: SimFederation) -> bool:
    sim.world.run(60 * SECOND)
    return any(node.context.chain.member_by_name("eve") for node in sim.nodes())


def ignore_revocations(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """Let this node act as if it had not learned of any revocation."""
    monkeypatch.setattr(
        "mesh.protocol.core.revocations.has_revoked",
        lambda context, *ticket: context.me.name != name and has_revoked(context, *ticket),
    )


def test_list_shows_valid_tickets_even_after_a_crash(tmp_path: Path) -> None:
    sim = federation("server", "second")
    with serving_sim(sim, tmp_path, "server") as (server,):
        used, revoked, kept = (server.json("invite") for _ in range(3))
        server.json("invite", "--expires", "5s")
        assert server.json("ticket", "revoke", revoked["id"][:8])["id"] == revoked["id"]
        sim.join("fay", used["ticket"])
        sim.settle()
        sim.restart("server", 10 * SECOND)
        sim.settle()
        assert [row["id"] for row in server.json("ticket", "list")["tickets"]] == [kept["id"]]
        assert kept["id"] in server("ticket", "list").out
        assert "already been used" in server("ticket", "revoke", used["id"]).error(6)
        assert "no valid ticket" in server("ticket", "revoke", "").error(2)
        assert "truncated or mistyped" in server("ticket", "revoke", kept["ticket"][:-9]).error(2)
    sim.begin_term("server")
    sim.world.run_until(lambda: sim.node("server").context.chain.member_by_name("server").term == 2)
    assert result(sim.world.ask(sim["server"], ListTickets()))["tickets"] == []


def test_only_the_inviter_revokes_a_pasted_ticket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sim = federation("server", laptop=True)
    ticket = sim.ticket("server")
    with serving_sim(sim, tmp_path, "server", "ana") as (server, ana):
        assert mentions(ana("ticket", "revoke", ticket).error(2), "only its issuer", "server")
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"> {ticket}\r\n".encode())))
        assert "Revoked ticket" in server("ticket", "revoke", "-").out


@pytest.mark.parametrize("shown_to", ["alpha", "beta"])
def test_a_revoked_ticket_is_refused_and_another_still_admits(shown_to: str) -> None:
    sim = federation("alpha", "beta", "gamma")
    revoked, kept = sim.ticket("alpha"), sim.ticket("alpha")
    told = revoke(sim, "alpha", revoked)
    assert (told["offline"], told["older"]) == ([], [])
    sim.world.run(SECOND)
    if shown_to != "alpha":
        sim.world.stop(sim["alpha"])
    show(sim, revoked, shown_to)
    assert not has_eve(sim)
    assert "the ticket was revoked" in status(sim, "eve")["pending_join"]["reason"]
    if shown_to != "alpha":
        sim.world.start(sim["alpha"])
    sim.join("fay", kept)
    sim.world.run_until(lambda: sim.node("beta").context.chain.member_by_name("fay") is not None)


def test_voter_refuses_a_revoked_ticket_forwarded_by_a_laptop_that_lags(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = federation("server", laptop=True)
    ignore_revocations(monkeypatch, "ana")
    revoke(sim, "server", ticket := sim.ticket("server"))
    show(sim, ticket, "ana")
    assert not has_eve(sim)


def test_a_refusal_outlasts_the_late_answer_of_a_laptop_that_lags(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = federation("server", laptop=True)
    ignore_revocations(monkeypatch, "ana")
    revoke(sim, "server", ticket := sim.ticket("server"))
    addresses = tuple(f"{sim[name].address}/p2p/{sim[name].peer}" for name in ("ana", "server"))
    sim.swarms["eve"].intent = JoinIntent(ticket=replace(parse_ticket(ticket), addresses=addresses))
    sim.world.start(sim["eve"])
    sim.world.run_until(lambda: status(sim, "eve")["pending_join"]["state"] == "rejected")
    sim.world.stop(sim["server"])
    sim.world.run(30 * SECOND)
    assert "the ticket was revoked" in status(sim, "eve")["lifecycle_reason"]


@pytest.mark.parametrize(("inviter", "off"), [("alpha", "beta"), ("beta", "alpha")])
def test_a_ticket_that_waits_for_a_quorum_can_be_revoked(inviter: str, off: str) -> None:
    sim = federation("alpha", "beta")
    ticket = sim.ticket(inviter)
    sim.world.stop(sim[off])
    sim.world.run(10 * SECOND)
    show(sim, ticket, inviter)
    sim.world.run(10 * SECOND)
    assert revoke(sim, inviter, ticket)["offline"] == [off]
    sim.world.start(sim[off])
    assert not has_eve(sim)


def test_status_warns_if_a_voter_admits_with_a_revoked_ticket(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = SimFederation("alpha", "beta", "eve")
    sim.world.start(sim["alpha"])
    sim.join("beta", sim.ticket("alpha"))
    sim.settle()
    ignore_revocations(monkeypatch, "beta")
    ticket = sim.ticket("alpha")
    revoke(sim, "alpha", ticket)
    show(sim, ticket, "beta")
    assert has_eve(sim)
    assert any("the revoked ticket" in warning for warning in status(sim, "alpha")["warnings"])
