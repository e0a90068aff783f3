"""A borrower learns what it may borrow even if offers are lost or arrive early, and sees which agents are failing."""

import pytest

from consensus.governance.proposals import Choice
from frontends.text.offers import free_text
from lending.protocol.commands.task_commands import GetAgents
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import AgentGone, AgentReady, PoolsChanged
from lending.protocol.messages.task_messages import AgentOffers, Offer
from mesh.protocol.config import VotingPolicy
from mesh.protocol.messages import Ping
from mesh.protocol.peers.declarations import Declarations
from tests.support.borrower import ask, pool, show, sim_of, submit, wait
from tests.support.governed import propose, result, swarm_hex
from tests.support.lenders import Tap, forge, tell
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.codes import Code

PROBES = MessageType.PING, MessageType.PONG


@pytest.fixture
def sim():
    return sim_of({"beta": (pool(count=2),)})[0]


def offered(sim, name="alpha"):
    return [(row["swarm"], row["type"]) for row in ask(sim, name, GetAgents())["offers"]]


def test_lost_offers_and_move_offers_are_repaired(sim):
    sim.world.tamper = lambda host, peer, send: send.message if unpack_message(send.message)[0] in PROBES else None
    tell(sim, "beta", PoolsChanged(pools=(pool("linter"), pool("private", lend_to=("gamma",)))))
    assert offered(sim) == [("beta", "indexer")]
    sim.world.tamper = None
    sim.world.run(4 * SECOND)
    assert offered(sim) == [("beta", "linter")]
    assert ask(sim, "alpha", GetAgents())["without_access"] == [{"swarm": "beta", "type": "private"}]


def test_offers_from_before_a_restart_are_withdrawn(sim):
    forge(sim, "gamma", "alpha", MessageType.AGENT_OFFERS, AgentOffers((Offer("stale", 1, 1, 0, 60),)))
    sim.world.run(3 * SECOND)
    assert offered(sim) == [("beta", "indexer")]


def test_idle_nodes_repeat_no_offers(sim):
    sim.world.run(2 * SECOND)
    tap = Tap(sim)
    sim.world.run(10 * SECOND)
    assert tap.to("alpha", MessageType.PING, Ping)
    assert not tap.to("alpha", MessageType.AGENT_OFFERS, AgentOffers)


def test_repairs_back_off_while_the_checksums_differ():
    declarations, probe = Declarations(), Ping(1, 0, 0, bytes(32), declarations=1)
    repairs = [second for second in range(100) if declarations.repair(probe, second * SECOND)]
    assert repairs == [0, 2, 6, 14, 30, 60, 90]


@pytest.mark.long
def test_a_new_member_keeps_the_early_offers_of_lenders_that_never_repeat_them(monkeypatch):
    monkeypatch.setattr(Declarations, "repair", lambda self, probe, now: {})
    sim = SimFederation("alpha", "beta", "gamma", "delta")
    SimulatedAgents(sim, {name: (pool(),) for name in ("alpha", "beta", "gamma")})
    sim.form(["alpha", "beta", "gamma"])
    sim.join("delta", sim.ticket("gamma"))
    sim.settle()
    assert sorted(offered(sim, "delta")) == [("alpha", "indexer"), ("beta", "indexer"), ("gamma", "indexer")]


@pytest.mark.long
def test_offers_follow_an_expulsion_and_a_reinstatement():
    sim = SimFederation(
        "alpha", "beta", "gamma", "delta", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE))
    )
    SimulatedAgents(sim, {"beta": (pool(),), "gamma": (pool(),)})
    sim.form()
    for action in "expel", "reinstate":
        result(propose(sim, "alpha", action, swarm=swarm_hex(sim, "gamma"), reason="a test"))
    sim.world.run(10 * SECOND)
    assert (offered(sim, "beta"), offered(sim, "gamma")) == ([("gamma", "indexer")], [("beta", "indexer")])


def test_a_borrower_sees_that_agents_are_failing_and_its_task_waits_for_them(sim):
    def shown():
        sim.world.run(3 * SECOND)
        return free_text(ask(sim, "alpha", GetAgents())["offers"][0], " free")

    tell(sim, "beta", AgentGone(agent="indexer-1", reason="new settings", code=Code.AGENT_RESTARTING))
    assert shown() == "1 of 2 free"
    tell(sim, "beta", AgentGone(agent="indexer-1", reason="exited with status 1"))
    assert shown() == "1 of 2 free, 1 failing"
    tell(sim, "beta", AgentGone(agent="indexer-2", reason="exited with status 1"))
    assert shown() == "2 of 2 failing"
    task = submit(sim)
    assert mentions(show(sim, task)["reason"], "2 of 2 have crashed", "beta")
    tell(sim, "beta", AgentReady(agent="indexer-1", type="indexer"))
    assert wait(sim, task)["state"] == "DONE"
