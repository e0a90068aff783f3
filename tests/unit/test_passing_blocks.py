"""A client tells its node which choices of a lender are not the user's own of this moment."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from zenmesh import Rejected
from zenmesh.client import restrictions
from zenmesh.client.submission import option_fields
from zenmesh.coding.conversation.conversation import Conversation

CODER = {"offers": [{"type": "coder", "coding_agent": "claude"}], "agents": []}


@pytest.mark.parametrize("status", [{}, Rejected("a task may only use the shared memory and its own subtasks")])
def test_an_older_node_and_the_socket_of_a_task_get_the_fields_that_they_know(status):
    session = Mock(retry=Mock(side_effect=[status, status]))
    options = Conversation(SimpleNamespace(_session=session), type="coder", to="beta").options
    assert option_fields(session, options) == {"swarm": "beta"}


def test_web_ui_bypasses_a_block_through_its_form_but_not_the_settings_file(monkeypatch):
    monkeypatch.setattr(restrictions, "restrictions", lambda **_: {"to": "beta"})
    session = Mock(retry={"agents": CODER, "status": {"blocked": ["beta"]}}.get)
    assert restrictions.restricted_request(session, {"type": "coder"})["despite_block"] == ()
    assert "despite_block" not in restrictions.restricted_request(session, {"type": "coder", "swarm": "beta"})
