"""What `session show` and `session rm` tell the caller of a hosted agent."""

from unittest.mock import Mock

import pytest

from frontends.cli.main import main
from frontends.cli.work import sessions


@pytest.fixture
def node(monkeypatch) -> Mock:
    monkeypatch.setattr(sessions, "node_of", Mock(return_value=(node := Mock())))
    return node


@pytest.mark.parametrize(("owner", "expected"), [("billing", "kept by billing"), (None, "null")])
def test_a_hosted_sessions_state_is_not_shown_as_empty(node, capsys, owner, expected) -> None:
    info = {"name": "u1", "type": "cart", "caller": None, "tasks": ["a" * 32], "last_task": None, "hosted_by": owner}
    node.session.return_value = None, info
    assert main(["session", "show", "cart", "u1"]) == 0
    assert expected in capsys.readouterr().out.splitlines()[-1]


def test_removing_an_unknown_session_says_that_an_owner_will_still_erase_it(node, capsys) -> None:
    node.remove_session.return_value = False
    assert main(["session", "rm", "cart", "u1"]) == 0
    assert "next task erases its state" in capsys.readouterr().out
