"""Work goes only to the swarm, its fleet, and the lenders that its user has trusted or named."""

import pytest

from lending.protocol.borrower.leases.trust import UPGRADE_SNAPSHOT, RemoveTrust, TrustConfigured, TrustedLenders
from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import (
    BookAgents,
    Drain,
    GetAgents,
    MoveAgent,
    RequestAgents,
    TaskOptions,
    TaskSubmit,
)
from lending.protocol.effects.agent_io import Mode, PoolsChanged
from lending.protocol.effects.call_io import ForTask
from lending.protocol.messages.task_messages import LeaseRefusal, LeaseRequest
from mesh.protocol.commands import GetStatus, Leave
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.notices import SecretChanged
from tests.support.backed import SPARE, await_eligible, backed, swap_roles, take_over
from tests.support.borrower import name_of, refused
from tests.support.lenders import Tap, ask, coder, ended, forge, lenders, pool, restart, shown, submit, tell
from tests.support.outcomes import mentions
from tests.support.shared_fleet import SECRET, shared_fleet
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation, Swarm
from wire.time import SECOND
from wire.types import REGISTRY, MessageType
from zenmesh.common.policy import trusted_members

FOR_EVERY_MEMBER = "AGENT_OFFERS", "MOVE_OFFERS", "BACKUP_LAG"


def trust(sim, *swarms, name="alpha"):
    sim.trusted[name] = swarms
    tell(sim, name, TrustConfigured(swarms))


def trusted(sim, name="alpha"):
    return ask(sim, name, GetStatus())["trusted"]


def work_sent_to(tap, name):
    """Return the kinds of messages about leases, tasks, files and moves that a swarm has received."""
    return {kind for kind in tap.kinds(name) if REGISTRY[kind].work and kind.name not in FOR_EVERY_MEMBER}


@pytest.mark.parametrize("is_hosted", [False, True])
def test_task_goes_to_a_member_only_if_it_is_named_or_trusted(is_hosted):
    sim, _ = lenders(beta=pool(hosted=is_hosted))
    trust(sim)
    tap, failure = Tap(sim), refused(sim, "alpha", TaskSubmit(type="indexer"))
    assert mentions(failure.message, "only by beta", "--to beta", "zenmesh trust beta")
    assert failure.message.code == "untrusted_lender"
    assert [offer["trusted"] for offer in ask(sim, "alpha", GetAgents())["offers"]] == [False]
    assert not work_sent_to(tap, "beta")
    assert ended(sim, submit(sim, swarm="beta"))["state"] == "DONE"
    assert "zenmesh trust beta" in refused(sim, "alpha", TaskSubmit(type="indexer")).message
    trust(sim, "beta")
    assert ended(sim, submit(sim))["state"] == "DONE"
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("beta",)))
    assert "beta is blocked" in refused(sim, "alpha", TaskSubmit(type="indexer")).message


def test_queued_task_follows_the_current_list_and_a_running_one_finishes():
    sim, agents = lenders(beta=pool())
    trust(sim, "beta")
    running, queued = submit(sim), submit(sim)
    trust(sim)
    assert ended(sim, running)["state"] == "DONE"
    sim.world.run(3 * SECOND)
    assert "zenmesh trust beta" in shown(sim, queued)["reason"]
    assert len(agents.runs) == 1
    trust(sim, "beta")
    assert ended(sim, queued)["state"] == "DONE"


@pytest.mark.parametrize("outage", ["drain", "crash"])
@pytest.mark.parametrize("is_next_turn", [False, True])
def test_waiting_task_names_the_untrusted_lender_that_could_run_it(outage, is_next_turn):
    sim, agents = lenders(beta=coder(), gamma=coder())
    trust(sim, "beta")
    agents.takes = 2 * SECOND
    first = ended(sim, submit(sim, want_files=True))
    ask(sim, "beta", Drain()) if outage == "drain" else sim.world.crash(sim["beta"])
    sim.world.run(SECOND)
    tap, task = Tap(sim), submit(sim, continues=first["id"]) if is_next_turn else submit(sim)
    sim.world.run(20 * SECOND)
    assert mentions(shown(sim, task)["reason"], "beta", "`zenmesh trust gamma`")
    assert not work_sent_to(tap, "gamma")
    trust(sim, "beta", "gamma")
    assert [ended(sim, task)[field] for field in ("state", "swarm")] == ["DONE", "gamma"]


def test_trust_is_suggested_only_if_it_would_help():
    sim, _ = lenders(beta=pool(), gamma=pool(cost_milli=5000))
    trust(sim, "beta")
    submit(sim)
    assert "trust" not in shown(sim, submit(sim))["reason"]  # beta is only busy
    ask(sim, "beta", Drain())
    for restriction in {"swarm": "beta"}, {"budget": 1}:
        assert "trust" not in shown(sim, submit(sim, **restriction))["reason"]
    ask(sim, "gamma", Drain())
    sim.world.run(SECOND)
    assert "trust" not in shown(sim, submit(sim))["reason"]


def test_hosted_agent_is_not_suggested_for_a_task_that_has_started():
    sim, _ = lenders(beta=pool(), gamma=pool(hosted=True))
    trust(sim, "beta")
    started = submit(sim)
    sim.world.crash(sim["beta"])
    sim.world.run(60 * SECOND)
    assert [shown(sim, task)["reason"].count("trust gamma`") for task in (started, submit(sim))] == [0, 1]


def test_refusal_names_the_untrusted_lender_that_supports_the_options():
    sim, _ = lenders(beta=coder(models=("small",)), gamma=coder(models=("large",)))
    trust(sim, "beta")
    assert mentions(refused(sim, "alpha", TaskSubmit(type="indexer", model="large")).message, "`zenmesh trust gamma`")


def test_swarm_that_has_left_uses_its_own_agents_and_its_namesake_is_not_trusted():
    sim, _ = lenders(gamma=pool())
    trust(sim, "beta", "gamma")
    trust(sim, name="gamma")
    ask(sim, "gamma", Leave())
    sim.world.run(5 * SECOND)
    assert ended(sim, submit(sim, "gamma"), "gamma")["state"] == "DONE"
    sim.world.crash(sim["gamma"])
    sim.add(Swarm("gamma", b"another key"), "/ip4/10.0.0.9/tcp/4150")
    sim.join("gamma", sim.ticket("alpha"))
    sim.world.run(10 * SECOND)
    assert "only by gamma" in refused(sim, "alpha", TaskSubmit(type="indexer")).message
    assert {row["swarm"] for row in trusted_members(ask(sim, "alpha", GetStatus()))} == {"alpha", "beta"}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("settings", "is_shown"),
    [
        ({"lend_to": (), "has_default_borrowers": True}, True),
        ({"lend_to": ("alpha",), "hosted": None}, True),
        ({"lend_to": ("*",), "hosted": None}, True),
        ({"lend_to": (), "hosted": None}, False),
        ({"lend_to": ("beta",), "hosted": None}, False),
    ],
)
def test_member_learns_whom_to_ask_for_a_pool_unless_its_owner_lends_it_to_nobody(settings, is_shown):
    sim, _ = lenders(beta=pool(mode=Mode.LINES, **settings))
    listed = ask(sim, "alpha", GetAgents())
    assert (listed["offers"], listed["without_access"]) == ([], [{"swarm": "beta", "type": "indexer"}] * is_shown)
    message = refused(sim, "alpha", TaskSubmit(type="indexer")).message
    assert ("ask beta to run `zenmesh lend indexer --add alpha`" in message) == is_shown


@pytest.mark.long
def test_member_that_offers_and_requests_everything_never_receives_work():
    own = [pool(type=name, lend_to=(), has_default_borrowers=True, hosted=name == "desk") for name in ("own", "desk")]
    offered = pool(count=8), pool(type="refund", hosted=True)
    sim, agents = backed(alpha=(*own,), beta=(pool(lend_to=("alpha",)),), gamma=offered, **{SPARE: (*own,)})
    sim.trusted[SPARE] = ()
    tell(sim, SPARE, TrustConfigured(()))
    sim.node("alpha").services.find(TrustedLenders)._saved = None  # as if it had never trusted every member
    trust(sim, "beta")
    agents.takes, tap, options = 10 * SECOND, Tap(sim), TaskOptions(type="indexer")
    first, queued = submit(sim, subtask_depth=1), submit(sim)

    def subtask(**fields):
        return ForTask(run=name_of(agents.runs[0]), operation=TaskSubmit(**fields))

    def request_every_pool(queen):
        """Gamma asks directly, in a subtask and in a plan. It also sends the requests that its node would not."""
        submit(sim, "gamma", subtask_depth=1)
        parent = name_of(next(run for run in reversed(agents.runs) if run.host == "gamma"))
        for host, swarm, type_ in (queen, "alpha", "own"), (queen, "alpha", "desk"), ("beta", "beta", "indexer"):
            task, name = TaskSubmit(type=type_, swarm=swarm), f"{type_}-{queen}"
            step = PlanStep(name="a", text="a", options=TaskOptions(type=type_, swarm=swarm))
            for operation in task, ForTask(run=parent, operation=task), RunPlan(name=name, steps=(step,)):
                assert f"{swarm} offers no agents" in refused(sim, "gamma", operation).message
            forge(sim, "gamma", host, MessageType.LEASE_REQUEST, LeaseRequest(name.encode().ljust(16), type_, 1, 60))

    request_every_pool("alpha")
    child = ask(sim, "alpha", subtask(type="indexer"))
    assert "zenmesh trust gamma" in refused(sim, "alpha", subtask(type="indexer", swarm="gamma")).message
    for operation in subtask(type="refund"), RequestAgents(type="refund"), BookAgents(type="refund"):
        assert "only by gamma" in refused(sim, "alpha", operation).message
    assert "zenmesh trust" in ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma", wait=True))["cause"]
    steps = PlanStep(name="a", text="a", options=options), PlanStep(name="b", text="b", needs=("a",), options=options)
    ask(sim, "alpha", RunPlan(name="p", steps=steps))
    ask(sim, "beta", Drain())
    sim.world.run(2 * SECOND)
    sim.world.crash(sim["beta"])  # the attempt is lost, and gamma has the only free agents
    sim.world.run(60 * SECOND)
    sim.world.start(sim["beta"])
    sim.world.run(15 * SECOND)
    take_over(sim)
    sim.world.run(5 * SECOND)
    ask(sim, "beta", Drain(undo=True))
    request_every_pool(SPARE)
    served = [ask(sim, SPARE, TaskSubmit(type=one.type)) for one in own]
    sim.world.run(120 * SECOND)
    assert [shown(sim, task, SPARE)["swarm"] for task in (first, queued)] == ["beta", "beta"]
    assert shown(sim, child, SPARE)["swarm"] != "gamma"
    assert ask(sim, SPARE, ShowPlan(name="p"))["state"] == "DONE"
    assert [shown(sim, task, SPARE)["state"] for task in served] == ["DONE", "DONE"]
    assert len(tap.to("gamma", MessageType.LEASE_REFUSAL, LeaseRefusal)) >= 6
    assert work_sent_to(tap, "gamma") == {MessageType.LEASE_REFUSAL}
    assert MessageType.TASK in work_sent_to(tap, "beta")


@pytest.mark.long
def test_successor_inherits_the_list_until_an_entry_is_removed():
    sim, _ = backed()
    trust(sim, name=SPARE)
    trust(sim, "beta", "gamma")
    trust(sim, "beta")
    sim.world.run(SECOND)
    swap_roles(sim)
    assert RecordKind.TRUSTED_LENDERS not in dict(sim[SPARE].records)  # 0.11 would report it as damage
    restart(sim, SPARE)
    assert trusted(sim, SPARE) == ["beta"]
    assert ask(sim, SPARE, RemoveTrust(swarm="beta")) == {"removed": True}
    restart(sim, SPARE)
    assert trusted(sim, SPARE) == []
    await_eligible(sim, "alpha")
    take_over(sim, SPARE, "alpha")
    trust(sim, "beta", "gamma")  # its config.toml still lists beta
    assert trusted(sim) == ["gamma"]
    trust(sim)
    trust(sim, "beta")
    assert trusted(sim) == ["beta"]


@pytest.mark.parametrize("is_hosted", [False, True])
def test_upgrade_trusts_the_past_lenders_once(is_hosted):
    sim, _ = lenders(beta=pool(hosted=is_hosted), gamma=pool())
    ended(sim, submit(sim, swarm="beta"))
    sim.world.run(10 * SECOND)
    sim.trusted["alpha"] = ()

    def restart_with(files):
        sim.world.crash(alpha := sim["alpha"])
        alpha.files = {name: data for name, data in alpha.files.items() if name != TrustedLenders.name} | files
        sim.world.start(alpha)
        sim.world.run(4 * SECOND)

    restart_with({TrustedLenders.name: UPGRADE_SNAPSHOT})
    assert trusted(sim) == ["beta"]
    ended(sim, submit(sim, swarm="gamma"))
    ask(sim, "alpha", RemoveTrust(swarm="beta"))
    restart(sim, "alpha")
    assert trusted(sim) == []
    restart_with({})  # the snapshot is lost
    assert trusted(sim) == []


@pytest.mark.long
def test_removal_at_the_queen_overrides_the_file_of_a_backup():
    sim, _ = backed()
    trust(sim, "beta", "gamma", name=SPARE)
    trust(sim, "beta", "gamma")
    trust(sim, "gamma")
    sim.world.run(SECOND)
    swap_roles(sim)
    assert trusted(sim, SPARE) == ["gamma"]
    restart(sim, SPARE)
    assert trusted(sim, SPARE) == ["gamma"]
    trust(sim, "gamma", name=SPARE)
    trust(sim, "beta", "gamma", name=SPARE)
    assert trusted(sim, SPARE) == ["beta", "gamma"]


@pytest.mark.parametrize(("source", "before"), [("beta", ("beta", "gamma")), ("beta", ("*",)), ("alpha", ("gamma",))])
def test_running_task_is_not_offered_to_a_removed_lender(source, before):
    sim, agents = lenders(**{source: pool()}, gamma=pool(cost_milli=5))
    sim.world.run(SECOND)
    trust(sim, *before)
    agents.takes = 20 * SECOND
    task, tap = submit(sim), Tap(sim)
    sim.world.run(SECOND)
    trust(sim, "beta")
    sim.world.run(SECOND)
    move = MoveAgent(agent="indexer-1", swarm="gamma", wait=True)
    assert "does not allow" in ask(sim, source, move)["cause"]
    assert not work_sent_to(tap, "gamma")
    trust(sim, "beta", "gamma")
    sim.world.run(SECOND)
    assert ask(sim, source, move)["state"] == "DONE"
    assert ended(sim, task)["result"] == {"by": "gamma"}


@pytest.mark.parametrize("named_by", ["model", "plan", "agent", "user"])
def test_queued_task_waits_for_a_removed_lender_unless_the_user_has_named_it(named_by):
    sim, agents = lenders(beta=pool(), gamma=pool(type="refund"))
    trust(sim, "beta", "gamma")
    agents.takes, options = 60 * SECOND, {"type": "refund", "swarm": "gamma"}
    submit(sim, subtask_depth=1)
    sim.world.run(SECOND)
    agents.takes = 3 * SECOND
    ask(sim, "alpha", TaskSubmit(**options))  # it occupies gamma's only agent
    operations = {
        "model": TaskSubmit(**options, despite_block=()),
        "plan": RunPlan(name="p", steps=(PlanStep(name="a", text="a", options=TaskOptions(**options)),)),
        "agent": ForTask(run=name_of(agents.runs[0]), operation=TaskSubmit(**options)),
        "user": TaskSubmit(**options),
    }
    ask(sim, "alpha", operations[named_by])
    trust(sim, "beta")
    sim.world.run(8 * SECOND)
    assert len(agents.runs) == 2 + (named_by == "user")
    trust(sim, "beta", "gamma")
    sim.world.run(5 * SECOND)
    assert len(agents.runs) == 3


@pytest.mark.long
def test_task_moves_to_a_machine_that_joined_the_fleet_after_it_started():
    sim, _ = lenders(beta=pool(), gamma=pool())
    trust(sim)
    for name in "alpha", "beta":
        tell(sim, name, SecretChanged(SECRET))
    task = submit(sim)
    move = MoveAgent(agent="indexer-1", swarm="gamma", wait=True)
    assert ask(sim, "beta", move)["state"] == "ABORTED"
    tell(sim, "gamma", SecretChanged(SECRET))
    assert ask(sim, "beta", move)["state"] == "DONE"
    assert ended(sim, task)["result"] == {"by": "gamma"}


@pytest.mark.long
def test_shared_task_leaves_the_fleet_only_for_a_named_lender():
    fleet = shared_fleet()  # its leader trusts every member
    sim, outsider = fleet.sim, fleet.one
    for name in fleet.leader, fleet.other:
        fleet.configure(name)
    sim.node(fleet.leader).context.fleet_machines.remove(sim.node(outsider).context.me.swarm)
    sim.world.run(SECOND)
    assert mentions(fleet.refused(TaskSubmit(type="indexer")).message, "outside your fleet", f"--to {outsider}")
    assert fleet.wait(fleet.submit(swarm=outsider))["state"] == "DONE"


@pytest.mark.long
def test_many_pools_without_borrowers_do_not_displace_the_announcement_of_a_lent_pool():
    sim = SimFederation("alpha", "beta", "gamma")
    own = [pool(type=f"own-{number}", lend_to=(), has_default_borrowers=True) for number in range(70)]
    SimulatedAgents(sim, {"beta": (*own, pool(type="refund", lend_to=("gamma",)))})
    sim.form()
    sim.world.run(3 * SECOND)
    types = [row["type"] for row in ask(sim, "alpha", GetAgents())["without_access"]]
    assert "refund" in types
    assert len(types) == 64
