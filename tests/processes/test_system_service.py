"""`examples/zenmesh.service` runs a fleet's node under a real systemd, with the command line from the manual."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.documents import ROOT
from tests.support.processes import patiently
from tests.support.system_manager import system_manager

pytestmark = [pytest.mark.processes, pytest.mark.netns, pytest.mark.systemd]

ZENMESH = "setpriv --reuid=zenmesh --regid=zenmesh --clear-groups env ZENMESH_HOME=/var/lib/zenmesh/node zenmesh"
AGENT = '[[agents]]\ntype = "echo"\ncommand = ["cat"]\n'


def test_the_unit_starts_reloads_restarts_and_stops_a_node(tmp_path: Path) -> None:
    (line,) = re.findall(r"^NODE_COMMAND=.*$", (ROOT / "docs/start/fleet.md").read_text(), re.MULTILINE)
    files = {
        "systemd/system/zenmesh.service": (ROOT / "examples/zenmesh.service").read_text(),
        "zenmesh/node.env": line.replace("--expect 3", "--expect 1 --no-mdns"),
        # With this default timeout, every start of a node is too slow.
        "systemd/system.conf": "[Manager]\nDefaultTimeoutStartSec=50ms\n",
        "systemd/system/zenmesh.service.d/log.conf": "[Service]\nStandardOutput=append:/var/log/zenmesh\n",
    }
    with system_manager(tmp_path, files) as run:

        def unit(name: str) -> str:
            return run(f"systemctl show --value --property={name} zenmesh")

        def operational() -> dict:
            statuses = (json.loads(run(f"{ZENMESH} status --json")) for _ in patiently(60))
            return next(status for status in statuses if status["lifecycle"] == "OPERATIONAL")

        run("zenmesh federation secret /etc/zenmesh/secret; chown zenmesh /etc/zenmesh/secret")
        run("systemctl start zenmesh || { cat /var/log/zenmesh; systemctl status zenmesh; }")
        first = operational()
        assert (unit("MainPID"), unit("OOMPolicy")) == (str(first["pid"]), "continue")

        run(f"echo '{AGENT}' >> /var/lib/zenmesh/node/config.toml; systemctl reload zenmesh")
        assert "hello" in run(f"{ZENMESH} task submit --type echo --text hello --wait")
        assert [pool["isolation"] for pool in operational()["pools"]] == ["open"]

        run(f"kill -9 {first['pid']}")
        assert any(unit("NRestarts") == "1" and unit("ActiveState") == "active" for _ in patiently(60))
        assert operational()["federation_id"] == first["federation_id"]

        run("systemctl stop zenmesh")
        assert (unit("ActiveState"), unit("Result")) == ("inactive", "success")
