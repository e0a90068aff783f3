"""Real nodes of older releases are refused with the reason, and one of the previous release follows rules 8."""

from pathlib import Path

import pytest

from tests.support.earlier import Earlier
from tests.support.outcomes import mentions
from tests.support.processes import QUICK, Federation, Home, all_vote
from tests.support.releases import COMMITS, PREVIOUS
from zenmesh.common.version import VERSION

pytestmark = [pytest.mark.processes, pytest.mark.history]

TOO_OLD = [("0.10", "0.10.0"), pytest.param("0.4", "0.5 or older", marks=pytest.mark.soak)]


def initialized(federation: Federation, earlier: Earlier, name: str) -> Home:
    home = federation.home(name, earlier.launch)
    earlier.zenmesh("init", "--home", str(home.directory), "--swarm", name, "--project", "demo")
    return home


def founded(federation: Federation, earlier: Earlier, *names: str) -> list[Home]:
    """Start these nodes of an earlier release, and wait until all of them vote."""
    first, *others = homes = [initialized(federation, earlier, name) for name in names]
    earlier.zenmesh("federation", "create", "--home", str(first.directory), "--name", "test")
    first.run().wait_ready()
    for home in others:
        earlier.zenmesh("join", first.invite(), "--home", str(home.directory))
        home.run()
    for home in homes:
        home.wait_until(lambda status: len(status["members"]) == len(homes) and all_vote(status), "all votes")
    return homes


def upgrade(home: Home) -> None:
    assert home.stop() == 0
    home.launch = QUICK
    home.run()


@pytest.mark.parametrize(("name", "shown"), TOO_OLD)
def test_both_operators_see_a_refusal_until_the_old_node_is_upgraded(tmp_path: Path, release, name, shown):
    with Federation(tmp_path) as federation:
        alpha, beta = founded(federation, release(COMMITS[name]), "alpha", "beta")
        upgrade(alpha)
        alpha.wait_until(lambda status: "peer_too_old" in status["warning_codes"], "the refusal")
        text = " ".join(alpha.cli_text("status").split())
        assert mentions(text, f"beta runs zenmesh {shown}", VERSION, "upgrade beta")
        told = f"beta runs zenmesh {shown}, but alpha runs {VERSION}"
        beta.wait_until(lambda status: any(told in (peer["error"] or "") for peer in status["peers"]), "the reason")
        upgrade(beta)
        status = alpha.wait_until(lambda status: status["consensus"]["protocol_version"] == 8, "rules 8")
        assert "peer_too_old" not in status["warning_codes"]


@pytest.mark.parametrize(("name", "shown"), TOO_OLD)
@pytest.mark.covered_by(
    "tests/unit/protocol/discovery/test_old_peers.py::"
    "test_a_join_through_an_old_member_fails_and_succeeds_after_its_upgrade",
    "tests/interop/test_refusals.py::test_both_operators_see_a_refusal_until_the_old_node_is_upgraded",
)
def test_a_join_through_an_old_member_fails_until_it_is_upgraded(tmp_path: Path, release, name, shown):
    with Federation(tmp_path) as federation:
        (alpha,), beta = founded(federation, release(COMMITS[name]), "alpha"), federation.home("beta").init()
        beta.join(ticket := alpha.invite())
        beta.run()
        status = beta.wait_until(lambda status: status["pending_join"]["state"] == "rejected", "the refusal")
        assert mentions(status["pending_join"]["reason"], f"alpha runs zenmesh {shown}", VERSION, "upgrade alpha")
        upgrade(alpha)
        beta.join(ticket)
        beta.wait_ready()


@pytest.mark.covered_by(
    "tests/interop/test_rolling_upgrade.py::test_four_nodes_are_upgraded_one_by_one_under_writes",
    "tests/unit/protocol/governance/test_rules_upgrade.py::"
    "test_the_voters_adopt_rules_8_with_one_proposal_and_ask_no_operator",
)
def test_a_quorum_of_upgraded_voters_adopts_rules_8_and_a_voter_of_the_previous_release_follows(tmp_path, release):
    with Federation(tmp_path) as federation:
        homes = founded(federation, release(COMMITS[PREVIOUS]), "alpha", "beta", "gamma")
        assert homes[2].status()["consensus"]["protocol_version"] == 2
        for home in homes[:2]:
            upgrade(home)
        for home in homes:
            home.wait_until(lambda status: status["consensus"]["protocol_version"] == 8, "rules 8")
        assert list(homes[2].decisions().values()) == ["APPROVED"]
