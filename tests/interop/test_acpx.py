"""The real `acpx` talks to Claude Code on another swarm through `zenmesh acp`. Only the model is scripted."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import npm
from tests.support.coding import KEY, TURN_S, last_task, lend, repository, wait_for_file
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = [pytest.mark.processes, pytest.mark.node]

ACPX = "acpx@0.19.1"
CART = "def total(prices):\n    return max(prices)\n"
# The owner of acpx's queue keeps the agent. Its locks contain process IDs, which mean nothing in the next namespace.
STOP_OWNER = """
owner=$(grep -ls '__queue-owne[r]' /proc/[0-9]*/cmdline | cut -d/ -f3)
kill $owner
while kill -0 $owner 2>/dev/null; do sleep 0.1; done
rm -rf "$HOME/.acpx/queues"
"""


def test_acpx_does_a_turn_a_permission_a_cancel_and_a_load(tmp_path: Path) -> None:
    shop = repository(tmp_path / "my shop", {"cart.py": CART})
    path = os.pathsep.join([str(Path(sys.executable).parent), npm.install("acpx", ACPX)])
    acpx = 'acpx --agent "zenmesh acp" --format json --ttl 0'

    def start(script: str) -> subprocess.Popen[str]:
        """Run `script`, then have acpx close its agent, so that the next script must load the session."""
        script += STOP_OWNER
        environment = {"ZENMESH_HOME": str(bob.directory)}
        command = loopback_only(["sh", "-c", script], home=tmp_path / "user", path=path, environment=environment)
        return subprocess.Popen(command, cwd=shop, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def finish(process: subprocess.Popen[str]) -> list[dict]:
        try:
            return [json.loads(line) for line in process.communicate(timeout=TURN_S)[0].splitlines()]
        finally:
            process.kill()

    def updates(messages: list[dict], kind: str) -> list[dict]:
        found = [one["params"]["update"] for one in messages if one.get("method") == "session/update"]
        return [one for one in found if one["sessionUpdate"] == kind]

    def words(messages: list[dict]) -> str:
        return "".join(one["content"]["text"] for one in updates(messages, "agent_message_chunk"))

    with Federation(tmp_path) as federation, ScriptedModel(KEY) as model:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        bob.wait_until(lambda _: bob.call("agents")["offers"], "alice's offer")

        answer = Say("It **adds** now. ![logo](https://example.org/a.png)")
        prompt = shlex.quote(model.prompt("Mend the cart.", Shell("sed -i s/max/sum/ cart.py"), answer))
        first = finish(start(f"{acpx} sessions new; {acpx} set effort low; {acpx} --deny-all prompt {prompt}"))
        assert "It **adds** now. logo (`https://example.org/a.png`)" in words(first), first
        assert "sed -i s/max/sum/ cart.py" in [one["title"] for one in updates(first, "tool_call")]
        (asked,) = (one["params"] for one in first if one.get("method") == "session/request_permission")
        diff = {"type": "diff", "path": str(shop / "cart.py"), "oldText": CART, "newText": CART.replace("max", "sum")}
        assert asked["toolCall"]["content"] == [diff]
        assert ((shop / "cart.py").read_text(), last_task(bob)["effort"]) == (CART, "low")

        prompt = shlex.quote(model.prompt("Take your time.", Shell("touch begun; tail -f /dev/null")))
        slow = start(f"{acpx} prompt {prompt} & read _ || {acpx} cancel; wait")
        try:
            wait_for_file(alice, "begun")
        finally:
            second = finish(slow)
        assert "cancelled" in [one.get("result", {}).get("stopReason") for one in second], second
        assert last_task(bob)["state"] == "CANCELLED"

        prompt = shlex.quote(model.prompt("Go on.", lambda request: Say(f"Known: {'Mend the cart' in request.text}")))
        third = finish(start(f"{acpx} --approve-all prompt {prompt}"))
        assert "session/load" in [one.get("method") for one in third], third
        assert "Known: True" in words(third)
        assert (shop / "cart.py").read_text() == diff["newText"]
        assert (shop / "begun").exists()
