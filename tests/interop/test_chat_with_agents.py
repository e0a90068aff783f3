"""`zenmesh chat` in a pseudo-terminal, with Claude Code and Codex on another swarm. Only the model is scripted."""

from __future__ import annotations

import re
import threading

import pytest

from tests.support import npm
from tests.support.agent_scripts import SCRIPTS
from tests.support.cases import in_soak
from tests.support.coding import KEY, await_adapters, await_rest, last_task, lend, repository, wait_for_file
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.support.terminal import CTRL_D, DOWN, ENTER, ESC, PATIENCE_S, Terminal

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex")])
def test_a_chat_is_steered_interrupted_asked_and_shown_plans(tmp_path, preset):
    shop = repository(tmp_path / "shop", {"cart.py": "def total(prices):\n    return max(prices)\n"})
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "coder", "--preset", preset, "--to", "bob", path=npm.coding_agents())
        await_rest(alice, bob)
        with Terminal(bob, shop, "chat") as chat:
            # Codex asks its model again if a command has run for 10 seconds. The model then waits for the test.
            steered, interrupted = threading.Event(), threading.Event()

            def heard(request):
                steered.wait(PATIENCE_S)
                return Say("I use **sum** then.") if "Not like that" in request.text else Shell("sleep 1")

            def afterwards(_):
                interrupted.wait(PATIENCE_S)
                return Say("ok")

            chat.shows("coder at alice")
            await_adapters(alice, running=True)  # the first turn takes this standby
            chat.enter("/frobnicate the cart")
            chat.shows("This agent has no command /frobnicate")
            chat.is_idle()
            assert not model.requests
            command = "touch testing; until test -e go; do sleep 0.1; done; rm go testing"
            chat.enter(model.prompt("Mend the total.", Shell(command), *[heard] * 30))
            chat.shows("touch testing")
            testing = wait_for_file(alice, "testing")
            first = last_task(bob)["id"]
            chat.enter("Not like that: add the prices.")
            chat.shows("↳ Not like that")
            testing.with_name("go").touch()
            steered.set()
            chat.shows("● I use sum then.")
            assert chat.text.index("touch testing") < chat.text.index("› Not like that")
            chat.is_idle()
            assert last_task(bob)["id"] == first
            assert "tokens" in chat.footer or "$" in chat.footer
            chat.enter("/cost")
            chat.wait_until(lambda: re.search(r"cart +0 +0 +0\n.*\n +all turns +[1-9]", chat.text), "the cost")

            chat.enter(model.prompt("Run all tests.", Shell("touch begun; tail -f /dev/null"), afterwards))
            wait_for_file(alice, "begun")
            chat.enter("Only the quick ones.")
            chat.shows("↳ Only the quick ones.")
            chat.press(ESC)
            chat.shows("Press Enter to resend it")
            interrupted.set()
            chat.shows("A begun")
            chat.press(ENTER)
            chat.shows("● ok")
            chat.is_idle()
            assert "Only the quick ones." in model.requests[-1].text

            def chosen(request):
                return Say(f"Blue was chosen: {'Blue' in request.results[-1]}")

            chat.enter(model.prompt("Paint the cart.", *SCRIPTS[preset].asking, chosen))
            chat.shows("❯ 1. Red")
            chat.press(DOWN + ENTER)
            chat.shows("Blue was chosen: True")
            chat.is_idle()

            fix = Shell("sed -i s/max/sum/ cart.py"), Say("The plan is carried out.")
            plans = *SCRIPTS[preset].proposing("# Rewrite it all"), *SCRIPTS[preset].proposing("# Change one line")
            chat.enter("/plan " + model.prompt("Tidy the cart.", *plans, *fix))
            chat.shows("Carry out this plan?")
            chat.shows("Rewrite it all")
            chat.enter("Too much: keep it small.")
            chat.wait_until(lambda: "Carry out" in chat.text.partition("Change one line")[2], "the second plan")
            assert "Too much: keep it small." in model.requests[-1].text
            chat.press(ENTER)
            chat.shows("The plan is carried out.")
            chat.shows("M cart.py")
            chat.enter("/apply")
            chat.shows("Applied")
            chat.press(CTRL_D)
            assert chat.exit_status() == 0
        assert "return sum" in (shop / "cart.py").read_text()
        assert not model.refused
