"""The core works without lending."""

import json
import subprocess
import sys
from pathlib import Path

PROGRAM = Path(__file__).parents[1] / "support" / "bare_mesh.py"


def test_a_federation_joins_replicates_publishes_and_decides_without_importing_lending():
    happened = json.loads(subprocess.check_output([sys.executable, "-P", PROGRAM]))
    members = {row["swarm"]: row["state"] for row in happened["status"]["members"]}
    assert members == {"ash": "ACTIVE", "elm": "ACTIVE", "oak": "ACTIVE"}
    assert happened["memory"]["value"] == "grow"
    assert [(one["swarm"], one["value"]) for one in happened["messages"]["items"]] == [("oak", "rain")]
    assert happened["decision"]["status"] == "APPROVED"
    assert [name for name in happened["modules"] if name.startswith(("lending", "zenmesh.coding.presets"))] == []
