"""The advice when no agent fits."""

from unittest.mock import Mock

import pytest

from bootstrap.client.offers import coding_offers
from zenmesh import Rejected


def test_an_agent_on_its_lenders_project_is_named_and_the_checker_is_not():
    client = Mock()
    client.status.return_value = {"uptime_s": 60}
    client.agents.return_value = {
        "agents": [{"type": "zenmesh-check", "swarm": "bob"}],
        "offers": [{"type": "api-dev", "swarm": "alice", "coding_agent": "claude", "works_on": True}],
    }
    with pytest.raises(Rejected, match=r"^no coding agent for your own files is on offer; .* one of: api-dev$"):
        coding_offers(client)
