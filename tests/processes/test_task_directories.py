"""A directory goes with a task to another swarm's agent, and the agent's changes come back."""

from __future__ import annotations

from pathlib import Path

import pytest

from bootstrap.client.directories import download, upload
from bootstrap.home.socket_path import find_socket
from mesh.api.client import Client
from tests.support.processes import Federation
from wire.types import MIB

pytestmark = pytest.mark.processes

LARGE = b"".join(number.to_bytes(8, "big") for number in range(5 * MIB // 8 + 1))


def test_a_directory_travels_with_its_task(tmp_path: Path) -> None:
    corpus = tmp_path / "corpus"
    (corpus / "texts").mkdir(parents=True)
    (corpus / "texts" / "one").write_text("one word")
    (corpus / "large").write_bytes(LARGE)
    with Federation(tmp_path) as federation:
        office, laptop = federation.form("office", "laptop")
        command = ["sh", "-c", "tr a-z A-Z < texts/one > texts/ONE && cp large copy && cat"]
        laptop.stop()
        laptop.configure(agents=[{"type": "shouter", "command": command}]).run()
        laptop.wait_ready()
        client = Client(find_socket(office.directory))
        root = upload(client, corpus)
        office.wait_until(lambda _: office.call("agents")["offers"], "the offer of an agent")
        fields = {"type": "shouter", "input": 7, "files": root.hex(), "want_files": True, "wait_s": 30}
        task = office.call("task/submit", fields)
        assert (task["state"], task["result"], task["swarm"]) == ("DONE", 7, "laptop"), task
        download(client, bytes.fromhex(task["files"]), tmp_path / "results")
        results = tmp_path / "results"
        assert sorted(path.name for path in results.rglob("*")) == ["ONE", "copy", "texts"]  # what it made
        assert (results / "texts" / "ONE").read_text() == "ONE WORD"
        assert (results / "copy").read_bytes() == LARGE
        # chunks that it already had were not sent back
        assert office.metrics()["node_chunk_bytes_received_total"] < MIB
