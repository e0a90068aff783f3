"""What `zenmesh up` prints about a node that is running in another process."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from frontends.cli.first_steps.background import show_running

STATUS = {"pid": 7, "swarm": "alice", "peer_id": "peer", "addresses": [], "lifecycle": "OPERATIONAL"}


@pytest.mark.parametrize(
    ("fields", "warns"), [({"work": {"draining": True}}, True), ({"work": {"draining": False}}, False), ({}, False)]
)
def test_up_warns_if_the_node_is_still_draining(tmp_path, capsys, fields, warns):
    show_running(SimpleNamespace(path=tmp_path), STATUS | fields, "running", as_json=False)
    out, err = capsys.readouterr()
    assert (out, "zenmesh drain --undo" in err) == ("running\n", warns)
