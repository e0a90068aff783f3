"""A real node reports which sandbox its agents use, and loads new pools without a restart."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from chaos.live.relays import free_port
from lending.sandbox.remedies import sandbox_remedy
from tests.support.agents import bubblewrap
from tests.support.api_client import CallFailed
from tests.support.processes import Federation

pytestmark = pytest.mark.processes


def test_a_sandbox_that_fails_only_for_the_node_is_reported_until_it_is_fixed(tmp_path: Path) -> None:
    bubblewrap()
    broken, key = tmp_path / "bwrap", tmp_path / "model.key"
    broken.write_text("#!/bin/sh\necho cannot mount proc >&2; exit 1\n")
    broken.chmod(0o700)
    key.write_text("made-up")
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with Federation(tmp_path, lambda *words, **more: subprocess.Popen(*words, **more, env=environment)) as federation:
        (home,) = federation.form("alpha", agents={"alpha": {"type": "shell", "command": ["sh"]}})

        def sees_key() -> bool:
            done = home.cli("task", "submit", "--type", "shell", "--text", f"cat {key}; true", "--wait")
            return "made-up" in done.out

        assert "agents are not sandboxed" in home.cli_text("status")  # whose advice differs in a container
        for command in ("agents", "doctor"):
            assert sandbox_remedy("cannot mount proc") in " ".join(home.cli_text(command).split()), command
        assert sees_key(), "open pools go on working"

        broken.unlink()
        model = {"model_api": "anthropic", "model_url": f"http://127.0.0.1:{free_port()}", "key_file": str(key)}
        home.lend(type="ask", command=["true"], **model)
        assert home.call("agents/reload") == {"added": ["ask"], "changed": [], "removed": []}
        assert "shell: open, ask: closed" in home.cli_text("status")
        assert "all your other files" in home.cli_text("doctor")
        assert not sees_key()

        home.lend(type="wrong", command=[])
        with pytest.raises(CallFailed, match=r"agents\[wrong\]"):
            home.call("agents/reload")
        assert [pool["type"] for pool in home.status()["pools"]] == ["shell", "ask"]
