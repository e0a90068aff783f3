"""A server and its laptops on simulated nodes: what their people are asked, and what they read."""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.coding.workloads.output import MAINTAINER
from consensus.genesis import Params
from consensus.tickets import parse_ticket, peek_grant
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Invite
from tests.support.borrower import submit
from tests.support.commands import serving_sim
from tests.support.governed import proposals, put, result, sim_of, status
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

pytestmark = pytest.mark.long


JARGON = re.compile("weight|LEARNER|height|MINORITY")
Type = Callable[[str], None]


@pytest.fixture
def type_(monkeypatch: pytest.MonkeyPatch) -> Type:
    """Return a function that puts a person at the terminal, who types these lines."""

    def typed(lines: str) -> None:
        for module in ("node.federations", "governance.members"):
            monkeypatch.setattr(f"frontends.cli.{module}.can_ask", lambda: True)
        monkeypatch.setattr("sys.stdin", io.StringIO(lines))

    return typed


def team() -> SimFederation:
    sim = SimFederation("server", "ana", "ben")
    sim.form(["server"])
    for name in ("ana", "ben"):
        sim.join(name, result(sim.world.ask(sim["server"], Invite(no_vote=True)))["ticket"])
    sim.settle()
    return sim


def gives_a_vote(printed: str) -> bool:
    return bool(peek_grant(parse_ticket(re.findall(r"zm1\w+", printed)[0]).grant).weight)


@pytest.mark.parametrize(
    ("lines", "options", "votes"),
    [("y\n", (), True), ("\nperhaps\nNo\n", (), False), ("", ("--vote",), True), ("", ("--no-vote",), False)],
)
def test_invite_asks_whether_the_machine_always_runs(
    tmp_path: Path, type_: Type, lines: str, options: tuple[str, ...], votes: bool
) -> None:
    type_(lines)
    with serving_sim(sim_of(1, None), tmp_path, "alpha") as (alpha,):
        printed = alpha("invite", *options).out
    assert (printed.count("always on, like"), gives_a_vote(printed)) == (lines.count("\n"), votes)


def test_a_script_gives_a_vote_and_a_missing_answer_gives_nothing(tmp_path: Path, type_: Type) -> None:
    with serving_sim(sim_of(1), tmp_path, "alpha") as (alpha,):
        assert gives_a_vote(alpha("invite").out)
        type_("")
        assert gives_a_vote(alpha.json("invite")["ticket"])
        ran = alpha("invite")
        assert (ran.code, "zm1" in ran.out) == (2, False)


def test_only_voter_upgrades_the_rules_for_a_ticket_without_a_vote(tmp_path: Path) -> None:
    sim = sim_of(1, None, version=2)
    with serving_sim(sim, tmp_path, "alpha") as (alpha,):
        assert not alpha.json("invite", "--no-vote")["votes"]
    assert status(sim, "alpha")["consensus"]["protocol_version"] == 6


def test_one_of_two_voters_does_not_upgrade_the_rules(tmp_path: Path) -> None:
    sim = sim_of(2, version=2)
    with serving_sim(sim, tmp_path, "alpha") as (alpha,):
        assert mentions(
            alpha("invite", "--no-vote").error(6), "non-voting", "each voter", "`zenmesh federation upgrade`"
        )
    assert proposals(sim, "alpha") == []


@pytest.mark.parametrize("voters", [["server"], ["server", "second"]])
def test_laptop_that_asks_to_join_is_admitted_without_a_vote(tmp_path: Path, type_: Type, voters: list[str]) -> None:
    version, config = 2 if len(voters) == 1 else 8, NodeConfig(proposes_rules=False)
    sim = SimFederation(*voters, "ana", params=Params(admission="vote"), config=config, version=version)
    sim.form(voters)
    sim.ask_to_join("ana", "server")
    with serving_sim(sim, tmp_path, *voters) as machines:
        for machine in machines:
            sim.world.run(20 * SECOND)  # the newcomer asks again meanwhile
            assert mentions(machine("status").out, "`zenmesh federation admit ana`", "`--no-vote`")
            type_("n\n")
            told = machine("federation", "admit", "ana")
            assert told.code == 0
        sim.settle()
        assert machines[0]("status").out.count("ana") == 2, "she is online, and without a vote"
        assert "is already a member" in machines[0]("federation", "admit", "ana", "--no-vote").error(6)
    assert (status(sim, "ana")["quorum"]["total"], proposals(sim, "server")) == (len(voters), [])


def test_a_member_gets_a_vote_only_if_it_always_runs(tmp_path: Path, type_: Type) -> None:
    sim = team()
    with serving_sim(sim, tmp_path, "server") as (server,):
        type_("n\ny\n")
        assert mentions(server("federation", "admit", "ana").err, "ana remains", "non-voting")
        assert mentions(server("federation", "admit", "ana").out, "ana will become", "voter")
    sim.world.run_until(lambda: status(sim, "server")["quorum"]["total"] == 2)


def test_the_only_voter_expels_and_reinstates_with_one_command(tmp_path: Path, type_: Type) -> None:
    sim = team()
    with serving_sim(sim, tmp_path, "server") as (server,):
        assert server("federation", "expel", "ana", "--reason", "lost", "--yes").out.startswith("Expelled ana.")
        assert sim.node("server").context.chain.member_by_name("ana") is None
        type_("")
        assert server("federation", "reinstate", "ana", "--reason", "found").out == "Reinstated ana.\n"


def test_a_script_of_the_only_voter_proposes_an_expulsion_and_then_votes(tmp_path: Path) -> None:
    sim = team()
    with serving_sim(sim, tmp_path, "server") as (server,):
        assert server("federation", "expel", "ana", "--reason", "perhaps").out.startswith("proposed ")
        (spared,) = server.json("proposals")["proposals"]
        assert server("vote", spared["proposal"], "reject").code == 0
        opened = server.json("federation", "expel", "ben", "--reason", "gone")
        assert opened["status"] == "OPEN"
        assert server("vote", opened["proposal"], "approve").code == 0
    assert {row["swarm"] for row in status(sim, "server")["members"]} == {"server", "ana"}


def test_a_repeated_expulsion_refers_to_the_open_proposal(tmp_path: Path) -> None:
    with serving_sim(team(), tmp_path, "server") as (server,):
        first = server.json("federation", "expel", "ana", "--reason", "lost")["proposal"]
        assert server("federation", "expel", "ana", "--reason", "stolen").out.startswith(
            f"already proposed as {first}"
        )
        others = [
            server.json("federation", "expel", *whom, "--reason", "lost")
            for whom in (["ben"], ["ana", "--with-invited"])
        ]
        assert len({first, *(one["proposal"] for one in others)}) == 3


def test_an_expulsion_asks_before_it_deletes_a_waiting_change(tmp_path: Path, type_: Type) -> None:
    sim = SimFederation("server", "ana", params=Params(max_unvouched_per_inviter=0))
    SimulatedAgents(sim, {"server": (MAINTAINER,)})
    sim.form()
    submit(sim, "ana", type=MAINTAINER.type, data=b"add a field", wait_s=30)
    with serving_sim(sim, tmp_path, "server") as (server,):
        type_("\ny\n")
        ran = server("federation", "expel", "ana", "--reason", "gone")
        assert (ran.code, mentions(ran.out, "delete 1 change", "ana"), proposals(sim, "server")) == (6, True, [])
        assert "Expelled ana" in server("federation", "expel", "ana", "--reason", "gone").out


def test_laptop_reports_that_the_server_is_offline(tmp_path: Path) -> None:
    sim = team()
    sim.world.stop(sim["server"])
    sim.world.run(20 * SECOND)
    with serving_sim(sim, tmp_path, "ana") as (ana,):
        for command in ("status", "members", "invite", "leave"):
            ran = ana(command)
            assert "server is offline" in ran.out + ran.err
            assert not JARGON.search(re.sub(r"zm1\w+", "", ran.out) + ran.err), command
        assert "LEARNER" in ana("members", "--verbose").out
        assert "server are offline" in ana("task", "submit", "--type", "coder", "--text", "hello").err


@pytest.mark.parametrize("restarts", [False, True])
def test_a_laptop_with_a_backup_writes_while_the_server_is_off(restarts: bool) -> None:
    sim = team()
    sim.name_backups("ana", sim.add_backup("ana"))
    sim.world.stop(sim["server"])
    sim.world.stop(sim["ben"])
    if restarts:
        sim.restart("ana")
    sim.world.run(60 * SECOND)
    put(sim, "ana")


def test_leave_asks_for_confirmation(tmp_path: Path, type_: Type) -> None:
    sim = team()
    with serving_sim(sim, tmp_path, "ana", "ben") as (ana, ben):
        type_("\ny\n")
        assert (ana("leave").code, sim.node("ana").context.has_left()) == (6, False)
        ran = ana("leave")
        assert (ran.code, JARGON.search(ran.out), sim.node("ana").context.has_left()) == (0, None, True)
        assert ben("leave", "--yes").code == 0
