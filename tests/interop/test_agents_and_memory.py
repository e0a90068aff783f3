"""Each real coding agent lists, reads and writes the shared memory, and only within the prefix of its turn."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.interop.test_coding_agents import lend_preset, repeat_result
from tests.support.cases import in_soak
from tests.support.coding import KEY, repository, submit, typed
from tests.support.processes import Federation
from tests.support.registry import Registry, system
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

LABEL = "Other swarms may have written"


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with ScriptedModel(KEY) as model, Federation(tmp_path_factory.mktemp("memory")) as federation:
        yield model, *federation.form("alice", "bob")


def use(tool, **arguments):
    """Return a model step that calls a tool for the memory, by the name that the agent has given it."""

    def step(request):
        if "exec" in request.tools:  # the default model of Codex calls its tools from JavaScript
            return Call("exec", {"input": f"text(await tools.mcp__zenmesh__memory_{tool}({json.dumps(arguments)}))"})
        names = [name for name in request.tools if name.endswith(f"memory_{tool}")]
        return Call(names[0], arguments) if names else Say("I have no such tool.")

    return step


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex", "gemini", "opencode")])
def test_an_agent_uses_the_memory_within_the_prefix_of_each_turn(swarms, tmp_path, preset):
    model, alice, bob = swarms
    ours, other = f"{preset}/", f"other-{preset}/"
    bob.call("shared/put", {"key": f"{ours}tide", "value": "High at noon."})
    bob.call("shared/put", {"key": f"{other}gold", "value": "Under the palm."})
    lend_preset(alice, model, preset)
    shop = repository(tmp_path / "shop", {"notes": "old"})

    def turn(options, *steps):
        task = submit(bob, model.prompt("Look it up.", *steps, Say("Done.")), *options, "--wait")
        assert task["state"] == "DONE", task
        return task["id"], model.requests[-1].results[-len(steps) :]

    last, (listed, read, _, *refused) = turn(
        ("--type", preset, "--repo", shop, "--memory-prefix", ours),
        use("list"),
        use("read", key=f"{ours}tide"),
        use("write", key=f"{ours}wind", value="From the west."),
        use("list", prefix="other"),
        use("read", key=f"{other}gold"),
        use("write", key=f"{other}gold", value="Gone."),
    )
    assert [text in listed for text in (LABEL, f"{ours}tide", other)] == [True, True, False]
    assert LABEL in read
    assert "High at noon." in read
    assert bob.call("shared/get", {"key": f"{ours}wind"})["value"] == "From the west."
    shown = typed(bob, "task", "logs", last).out.splitlines()
    assert any(line.startswith("[tool]") and f"{ours}tide" in line for line in shown), shown
    assert all("may only use keys that begin with" in result for result in refused), refused

    last, _ = turn(("--continue", last, "--memory-prefix", ours), use("write", key=f"{ours}wind", value="Calm."))
    assert bob.call("shared/get", {"key": f"{ours}wind"})["value"] == "Calm."

    last, (read, refusal) = turn(
        ("--continue", last, "--memory-prefix", other),
        use("read", key=f"{other}gold"),
        use("read", key=f"{ours}tide"),
    )
    assert "Under the palm." in read
    assert "may only use keys that begin with" in refusal

    turn(("--continue", last), use("write", key=f"{other}gold", value="Gone."))
    assert bob.call("shared/get", {"key": f"{other}gold"})["value"] == "Under the palm."
    still = [name for name in model.requests[-1].tools if "memory_" in name]
    assert not still or "MCP server removed" in model.requests[-1].text  # Claude Code withdraws tools in words
    typed(alice, "lend", preset, "--stop")


def test_a_note_of_one_step_reaches_the_next_step_and_a_chat(swarms, tmp_path):
    model, alice, bob = swarms
    lend_preset(alice, model, "codex")
    shop, read = repository(tmp_path / "shop", {"notes": "old"}), use("read", key="plan/unit")
    survey = model.prompt("Survey.", use("write", key="plan/unit", value="Prices are in cents."), Say("Noted."))
    common = 'type = "codex"\nmemory_prefix = "plan/"'
    (shop / "notes.toml").write_text(
        f'[steps.survey]\n{common}\ntext = "{survey}"\n'
        f'[steps.change]\n{common}\nneeds = ["survey"]\ntext = "{model.prompt("Change.", read, Say("Done."))}"\n'
    )
    typed(bob, "plan", "run", shop / "notes.toml", "--wait")
    assert "Prices are in cents." in model.requests[-1].results[-1]
    prompt = model.prompt("Look.", read, repeat_result)
    assert "Prices are in cents." in typed(bob, "chat", "-p", "--repo", shop, "--memory-prefix", "plan/", prompt).out
    typed(alice, "lend", "codex", "--stop")


def test_the_tools_work_on_an_image_without_python(swarms, tmp_path):
    for program in ("skopeo", "umoci", "docker-registry"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed (on Debian: apt install {program})")
    model, alice, bob = swarms
    (tmp_path / "registry").mkdir()
    with Registry(tmp_path / "registry") as registry:
        registry.push("bare:1", system())
        lend_preset(alice, model, "codex", "--allow-image", registry.host)
        bob.wait_until(lambda _: any(row["images"] for row in bob.call("agents")["offers"]), "an offer with images")
        shop = repository(tmp_path / "shop", {".zenmesh.toml": f'image = "{registry.host}/bare:1"'})
        steps = (
            Shell("command -v python3 || echo no python"),
            use("write", key="image/a", value="Hello."),
            Say("Done."),
        )
        options = "--type", "codex", "--repo", shop, "--memory-prefix", "image/", "--wait"
        task = submit(bob, model.prompt("Note it.", *steps), *options)
    assert task["state"] == "DONE", task
    assert "no python" in model.requests[-1].results[0]
    assert bob.call("shared/get", {"key": "image/a"})["value"] == "Hello."
    typed(alice, "lend", "codex", "--stop")
