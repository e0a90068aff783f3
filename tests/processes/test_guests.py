"""Five swarms join one after another, all with tickets from the first member."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.commands import conforms
from tests.support.processes import Federation, agree

pytestmark = pytest.mark.processes

NAMES = ("one", "two", "three", "four", "five", "six")


@pytest.mark.covered_by(
    "tests/unit/protocol/members/test_admissions.py::test_a_ticket_states_whether_it_grants_a_vote_immediately",
    "tests/unit/protocol/members/test_admissions.py::test_guest_participates_and_can_be_granted_a_vote",
    "tests/unit/cli/test_cli_member.py::test_status_explains_why_a_member_has_no_vote",
    "tests/processes/test_laptops.py::test_laptops_work_without_a_vote_and_no_decision_waits_for_them",
)
def test_newcomers_participate_immediately_and_members_decide_who_votes(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        first, *others = homes = [federation.home(name).init() for name in NAMES]
        first.create_federation()
        first.run().wait_ready()
        for number, home in enumerate(others):
            invited = first.cli("invite").json
            conforms(invited, "invite")
            assert invited["votes"] is (number < 3)
            assert invited["votes"] or "`zenmesh federation admit NAME`" in invited["note"]
            home.join(invited["ticket"])
            home.run().wait_ready(60.0)
            if invited["votes"]:
                home.wait_until(lambda status: status["consensus"]["voting"], "its vote", 60.0)
        five = homes[4]
        five.put("plan", 1)
        first.wait_for("plan", {"five": 1})
        agree(homes, 60.0)
        status = five.status()
        conforms(status, "status")
        assert status["quorum"]["total"] == 4
        assert {row["swarm"] for row in status["without_vote"]} == {"five", "six"}
        shown = five.cli_text("status")
        assert "five is a non-voting member: one has already invited 3 voting members" in shown
        for home in homes[:3]:
            if home is not first:  # a node that does not know the proposal yet would make another one
                home.wait_until(lambda status: status["consensus"]["open_proposals"], "what the first one proposed")
            conforms(home.cli("federation", "admit", "five").json, "federation-admit")
        five.wait_until(lambda status: status["consensus"]["voting"], "the vote that it was given", 60.0)
        assert five.status()["quorum"]["total"] == 5
