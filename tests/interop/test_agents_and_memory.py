"""A real coding agent uses the shared memory in a plan, in a chat, and on an image."""

from __future__ import annotations

import shutil

import pytest

from tests.interop.test_coding_agents import lend_preset
from tests.support.agent_scripts import repeat_result, use
from tests.support.coding import KEY, repository, submit, typed
from tests.support.processes import Federation
from tests.support.registry import Registry, system
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with ScriptedModel(KEY) as model, Federation(tmp_path_factory.mktemp("memory")) as federation:
        yield model, *federation.form("alice", "bob")


@pytest.mark.soak  # test_conformance.py has each agent read and write the memory
def test_memory_written_by_one_step_reaches_the_next_step_and_a_chat(swarms, tmp_path):
    model, alice, bob = swarms
    lend_preset(alice, model, "codex")
    shop, read = repository(tmp_path / "shop", {"notes": "old"}), use("memory_read", key="plan/unit")
    survey = model.prompt(
        "Survey.", use("memory_write", key="plan/unit", value="Prices are in cents."), Say("Noted.")
    )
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
            use("memory_write", key="image/a", value="Hello."),
            Say("Done."),
        )
        options = "--type", "codex", "--repo", shop, "--memory-prefix", "image/", "--wait"
        task = submit(bob, model.prompt("Note it.", *steps), *options)
    assert task["state"] == "DONE", task
    assert "no python" in model.requests[-1].results[0]
    assert bob.call("shared/get", {"key": "image/a"})["value"] == "Hello."
    typed(alice, "lend", "codex", "--stop")
