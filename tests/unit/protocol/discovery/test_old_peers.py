"""A node refuses peers that are older than the previous release, and both sides can tell their operators why."""

from dataclasses import replace
from functools import partial

import pytest

from chaos.simulator.links import Links
from frontends.cli.node.status_text import Activity, attention
from mesh.protocol.discovery import old_peers
from mesh.protocol.releases import FEATURE_NAMES, release_of, too_old
from mesh.protocol.trace import TraceKind
from tests.support.claimed_releases import claim_releases
from tests.support.governed import sim_of, status
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND
from zenmesh.common.version import VERSION

OLD = "zenmesh/0.10.0"


@pytest.fixture(autouse=True)
def polite_disconnects(monkeypatch):
    """Deliver a refusal before its link closes, as the runtime does."""
    disconnect = Links.disconnect
    monkeypatch.setattr(
        Links, "disconnect", lambda self, *args: self._world.later(20_000, partial(disconnect, self, *args))
    )


def refusals(sim, name):
    shown = status(sim, name)
    pairs = zip(shown["warning_codes"], shown["warnings"], strict=True)
    return [text for code, text in pairs if code == "peer_too_old"]


def restart_as(sim, claimed, software, *names):
    for name in names:
        claimed[name] = software
        sim.restart(name)
    sim.world.run(15 * SECOND)


@pytest.mark.parametrize(
    ("software", "shown", "is_refused"),
    [
        ("zenmesh/0.1", "0.5 or older", True),
        ("zenmesh/0.9.0", "0.9.0", True),
        ("zenmesh/0.10.0\x1b[2J", "0.10.0", True),
        ("zenmesh/0.11.0", "0.11.0", False),
        ("zenmesh/0.12.0.dev0", "0.12.0.dev0", False),
        ("zenmesh/1.0.0", "1.0.0", False),
        ("zenmesh-js-peer/0.1", "zenmesh-js-peer/0.1", False),
        ("", "", False),
    ],
)
def test_only_older_releases_of_zenmesh_are_too_old(software, shown, is_refused):
    assert (release_of(software), bool(too_old(software, "bob"))) == (shown, is_refused)


def test_hello_lists_all_the_names_that_the_previous_release_requires():
    sim = sim_of(2)
    names = sim.node("alpha").context.links.get(sim["beta"].peer).hello.features.split()
    assert (len(set(names)), names[0], names[-1]) == (56, "permits", "fleet-bundles")
    assert names == FEATURE_NAMES.split()


def test_an_old_member_is_refused_and_shown_until_it_is_upgraded(monkeypatch):
    sim, claimed = sim_of(3), claim_releases(monkeypatch)
    restart_as(sim, claimed, OLD, "gamma")
    (warning,) = refusals(sim, "alpha")
    assert mentions(warning, "gamma runs zenmesh 0.10.0", VERSION, "0.11 or newer", "upgrade gamma")
    assert warning in attention(status(sim, "alpha") | {"version": VERSION, "mdns_problems": []}, Activity())
    assert [row["swarm"] for row in status(sim, "alpha")["members"] if not row["connected"]] == ["gamma"]
    told = [row["error"] for row in status(sim, "gamma")["peers"] if row["swarm"] == "alpha"]
    assert mentions(told[0], "refused: gamma runs zenmesh 0.10.0", f"alpha runs {VERSION}", "upgrade gamma")

    restart_as(sim, claimed, "zenmesh/0.11.0", "gamma")
    assert (refusals(sim, "alpha"), sim.settled()) == ([], True)


def test_a_refused_node_backs_off(monkeypatch):
    sim, claimed = sim_of(2), claim_releases(monkeypatch)
    restart_as(sim, claimed, OLD, "beta")
    sim["beta"].trace.clear()
    sim.world.run(60 * SECOND)
    assert 0 < sum(record.kind is TraceKind.LINK_UP for record in sim["beta"].trace) <= 16  # each end, every 10 s


@pytest.mark.long
def test_status_names_few_refused_members_and_forgets_those_that_have_stopped(monkeypatch):
    monkeypatch.setattr(old_peers, "MAX_NAMED", 1)
    sim, claimed = sim_of(4), claim_releases(monkeypatch)
    restart_as(sim, claimed, OLD, "beta", "gamma", "delta")
    first, rest = refusals(sim, "alpha")
    assert ("beta runs" in first, "2 more" in rest) == (True, True)
    for name in claimed:
        sim.world.stop(sim[name])
    sim.world.run(301 * SECOND)
    assert refusals(sim, "alpha") == []


@pytest.mark.parametrize("is_in_response", [False, True])
def test_a_join_through_an_old_member_fails_and_succeeds_after_its_upgrade(monkeypatch, is_in_response):
    sim, claimed = SimFederation("alpha", "beta"), claim_releases(monkeypatch)
    sim.form(["alpha"])
    ticket = sim.ticket("alpha")
    with monkeypatch.context() as patch:
        claimed["alpha"] = OLD
        patch.setattr("mesh.protocol.members.join_responses.SOFTWARE", OLD if is_in_response else "")
        sim.join("beta", ticket)
        sim.world.run(3 * SECOND)
    joining = status(sim, "beta")["pending_join"]
    assert joining["state"] == "rejected"
    assert mentions(joining["reason"], "runs zenmesh 0.10.0", f"this node runs {VERSION}", "upgrade")
    claimed.clear()
    sim.restart("beta")
    sim.settle()


@pytest.mark.parametrize(("software", "rules", "shown"), [("", 7, "0.7 or older"), (OLD, 8, "0.10.0")])
def test_an_old_node_that_reveals_its_age_is_not_admitted(monkeypatch, software, rules, shown):
    sim = SimFederation("alpha", "beta")
    sim.form(["alpha"])
    monkeypatch.setattr("mesh.protocol.members.joiner.SOFTWARE", software)
    sim.config = replace(sim.config, rules=rules)
    sim.join("beta", sim.ticket("alpha"))
    sim.world.run(3 * SECOND)
    joining = status(sim, "beta")["pending_join"]
    assert (joining["state"], len(status(sim, "alpha")["members"])) == ("rejected", 1)
    assert mentions(joining["reason"], f"the joining node runs zenmesh {shown}", f"alpha runs {VERSION}", "upgrade")
