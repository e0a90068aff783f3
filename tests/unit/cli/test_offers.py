"""The advice when no agent fits."""

from unittest.mock import Mock

import pytest

from tests.support.outcomes import raises
from zenmesh import Rejected
from zenmesh.coding.conversation.offers import coding_offers


def test_an_agent_on_its_lenders_project_is_named_and_the_checker_is_not():
    client = Mock()
    client.status.return_value = {"uptime_s": 60, "swarm": "bob", "members": []}
    client.agents.return_value = {
        "agents": [{"type": "zenmesh-check", "swarm": "bob"}],
        "offers": [{"type": "api-dev", "swarm": "alice", "coding_agent": "claude", "works_on": True}],
    }
    with raises(Rejected, "no coding agent", "--type", "one of: api-dev"):
        coding_offers(client)


@pytest.mark.parametrize(("to", "named"), [((), "alice, carol are offline"), (("carol",), "; carol is offline")])
def test_members_that_are_offline_are_named(to, named):
    states = {"alice": "ACTIVE", "bob": "ACTIVE", "carol": "SUSPENDED", "dave": "LEFT"}
    members = [
        {"swarm": name, "swarm_id": name, "state": state, "connected": False} for name, state in states.items()
    ]
    client = Mock()
    client.status.return_value = {"uptime_s": 60, "swarm": "bob", "swarm_id": "bob", "members": members}
    client.agents.return_value = {"agents": [], "offers": []}
    with pytest.raises(Rejected, match=f"{named}.*lend TYPE --add bob`"):
        coding_offers(client, to=to)
