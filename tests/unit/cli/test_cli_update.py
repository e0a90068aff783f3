"""`lent update`, with an npm and a uv that copy packages from a directory. The sandbox and the gateway are real."""

import json
import os
import shutil
import sys
from pathlib import Path

import genai_prices
import pytest
import trio

from lending.agents.pool import Agents
from lending.common import threads
from tests.support import small_acp_agent
from tests.support.commands import command, conforms, machine
from tests.support.gateways import gateway
from tests.support.outcomes import mentions
from tests.support.processes import patiently
from tests.support.scripted_model import ScriptedModel

pytestmark = [pytest.mark.sandbox, pytest.mark.long]

PROGRAMS = {
    "node": "echo v26.0.0",
    "npm": """for last; do :; done
case $1:$last in
install:*@latest) printf '{"dependencies": {"%s": "90.0.0"}}' "${last%@*}" > package.json;;
install:*) cp -a "$PACKAGES/${last##*@}/." .;;
esac""",
    "uv": """while [ "$1" != --target ]; do shift; done
cp -a "$PACKAGES/$4" "$2" """,
}
WITH_A_SHELL = """
def ask_model(url):
    from urllib.request import urlopen
    def reply(*messages):
        body = {"messages": messages, "tools": [{"type": "function", "function": {"name": "bash"}}]}
        return json.load(urlopen(f"{url}/v1/chat/completions", json.dumps(body).encode()))["choices"][0]["message"]
    line = json.loads(reply()["tool_calls"][0]["function"]["arguments"])["command"]
    remember(reply({"role": "tool", "content": subprocess.getoutput(line)})["content"])
"""
NEW_MODEL = """
rates = ModelPrice(input_mtok=Decimal(2), output_mtok=Decimal(10))
providers[0].models.append(ModelInfo(id="ballad", match=ClauseEquals(equals="ballad"), prices=rates))
"""


def publish_agent(packages, version, more):
    (package := packages / version / "node_modules/opencode-ai").mkdir(parents=True)
    (package / "package.json").write_text(json.dumps({"version": version}))
    source = Path(small_acp_agent.__file__).read_text().replace("def ask():", f"{more}\ndef ask():")
    (package / "agent").write_text(f"#!/usr/bin/env python3\n{source}")
    (package / "agent").chmod(0o755)
    (package.parent / ".bin").mkdir()
    (package.parent / ".bin/opencode").symlink_to("../opencode-ai/agent")
    return package / "agent"


def publish_prices(place, version, more):
    shutil.copytree(Path(genai_prices.__file__).parent, place / "genai_prices")
    with (place / "genai_prices/__init__.py").open("a") as module:
        module.write(f"from .data import Decimal, ClauseEquals, ModelInfo, ModelPrice, providers\n{more}")
    (about := place / f"genai_prices-{version}.dist-info").mkdir()
    (about / "METADATA").write_text(f"Name: genai-prices\nVersion: {version}\n")


@pytest.fixture
def home(tmp_path, monkeypatch):
    (programs := tmp_path / "bin").mkdir()
    for name, script in PROGRAMS.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("PATH", os.pathsep.join([str(programs), os.path.dirname(sys.executable), os.environ["PATH"]]))
    monkeypatch.setattr(sys, "path", [*sys.path])
    for name, path in {"PACKAGES": tmp_path, "XDG_DATA_HOME": tmp_path / "data", "ZENMESH_HOME": home.path}.items():
        monkeypatch.setenv(name, str(path))
    options = "--preset", "opencode", "--model", "ballad", "--model-url", "http://127.0.0.1:1"
    ran = command("lend", "coder", *options, "--", str(publish_agent(tmp_path, "1.0.0", "")), "acp", "--plain")
    assert (ran.code, "zenmesh lent update" in ran.err) == (0, True), ran
    return home


def test_update_fetches_the_price_and_agent_for_a_new_model(home, tmp_path):
    publish_agent(tmp_path, "90.0.0", WITH_A_SHELL)
    publish_prices(tmp_path / "genai-prices", "90.0", NEW_MODEL)
    ran = command("lent", "update")
    assert ran.code == 0, ran.out
    assert mentions(ran.out, "ballad", "$2 for input", "$10 for output")
    assert "updated opencode-ai 1.0.0 to 90.0.0" in ran.out
    (pool,) = home.config().agents
    assert (pool.command[-2:], "/1.0.0/" in str(pool)) == (("acp", "--plain"), False)
    with (
        ScriptedModel() as model,
        gateway(model_api="openai", model_url=model.url, price_table=pool.price_table) as open_run,
    ):
        run = open_run()
        run.http.post("/v1/chat/completions", json={"model": "ballad"})
        run.close()
    assert run.spent.micro_usd == 1200 * 2 + 40 * 10
    assert command("lend", "coder", "--preset", "opencode").code == 0
    assert "coder runs opencode-ai 90.0.0" in command("doctor").out
    assert command("lent", "update", "--prices", genai_prices.__version__).code == 0
    assert home.config().price_table == ""


def test_update_that_fails_its_test_changes_nothing(home, tmp_path):
    publish_agent(tmp_path, "2.0.0", "")
    publish_prices(tmp_path / "genai-prices==9", "9", "del ModelPrice.calc_price")
    before = home.config_file.read_text()
    ran = command("lent", "update", "--agent", "2.0.0", "--prices", "9", "--json")
    conforms(ran.json, "lent-update")
    prices, agent = ran.json["updates"]
    assert (ran.code, agent["version"]) == (1, "1.0.0")
    assert mentions(prices["problem"], "cannot use", "price table")
    assert mentions(agent["problem"], "did not run", "command that the test model requested")
    assert "failed to install" in command("lent", "update", "--agent", "3.0.0").out
    assert "such as 1.2.3" in command("lent", "update", "--agent", "../x").error(2)
    assert mentions(command("lent", "update", "codr").error(2), "no agents", "codr")
    assert home.config_file.read_text() == before


def test_incomplete_download_is_fetched_again(home, tmp_path):
    publish_agent(tmp_path, "2.0.0", "sys.exit('the optional package with the binary is missing')")
    assert "failed its test" in command("lent", "update", "--agent", "2.0.0").out
    shutil.rmtree(tmp_path / "2.0.0")
    publish_agent(tmp_path, "2.0.0", WITH_A_SHELL)
    assert "to 2.0.0" in command("lent", "update", "--agent", "2.0.0").out


def test_trial_directory_is_removed_only_after_background_file_operations(home, tmp_path, monkeypatch):
    publish_agent(tmp_path, "2.0.0", "")
    finished, run_agents = [], Agents.run

    def work_until_joined():
        limiter = threads._limiter.get()
        finished.append(limiter and any(limiter.total_tokens == 1 for _ in patiently(60)))

    async def run(agents):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(threads.in_thread, work_until_joined)
            await run_agents(agents)

    monkeypatch.setattr(Agents, "run", run)
    command("lent", "update", "--agent", "2.0.0")
    assert finished == [True]
