"""`zenmesh task replay` does not succeed if it is not allowed to read the tasks."""

from __future__ import annotations

from unittest import mock

import pytest

from frontends.cli.work.task_replay import _read_task
from zenmesh import Rejected
from zenmesh.codes import Code, Coded


def read_refused_task(message: str) -> dict:
    session = mock.Mock(**{"retry.side_effect": Rejected(message)})
    return _read_task(session, "ab", is_named=False)


def test_a_missing_scope_fails_the_command() -> None:
    with pytest.raises(Rejected, match="admin scope"):
        read_refused_task("this operation requires the admin scope, but ci has tasks")


def test_a_request_to_a_hosted_agent_is_only_unchecked() -> None:
    expected = {"id": "ab", "unavailable": "hosted", "revision": None}
    assert read_refused_task(Coded(Code.STEPS_AT_OWNER, "hosted")) == expected
