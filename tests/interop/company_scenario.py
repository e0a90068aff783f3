"""A corporate lender: Squid is the only egress, packages come from a mirror, and the model is behind LiteLLM.

`test_company.py` runs this file in its own namespaces.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest

from tests.support import litellm
from tests.support.coding import repository, submit, typed, wait_idle
from tests.support.company import PASSWORD, company
from tests.support.indexes import basic
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

MODEL = "claude-sonnet-4-5"
LOCKS = ("uv.lock", "package-lock.json")
SETUP = "python3 -m venv env && env/bin/pip install -q greet && uv sync -q --frozen && npm ci --silent"
CHECK = "env/bin/greet && .venv/bin/internal && .venv/bin/tiny && node_modules/.bin/wave && node_modules/.bin/small"
ADD = "uv add -q tiny && npm install --silent small"
PROJECT = {
    ".gitignore": "env\n.venv\nnode_modules\n",
    ".zenmesh.toml": f'setup = "{SETUP}"\ncheck = "{CHECK}"\n',
    "pyproject.toml": '[project]\nname="shop"\nversion="1"\nrequires-python=">=3.9"\ndependencies=["internal"]\n',
    "package.json": '{"name": "shop", "dependencies": {"@shop/wave": "1"}}',
}


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    """Give this process the shell of a member of the company. Yield the mirror's host."""
    with company(tmp_path / "company") as it:
        monkeypatch.setenv("HTTPS_PROXY", it.proxy)
        monkeypatch.setenv("SSL_CERT_FILE", str(it.authority))
        config = Path(os.environ["XDG_CONFIG_HOME"])
        for file, text in {
            config / "pip/pip.conf": f"[global]\nindex-url = {it.mirror}/simple/\ncert = {it.authority}\n",
            config / "uv/uv.toml": f'[[index]]\nurl = "{it.mirror}/simple/"\ndefault = true\n',
            Path.home() / ".npmrc": f"registry={it.mirror}/npm/\ncafile={it.authority}\n",
        }.items():
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        yield urlsplit(it.mirror).netloc


def at_home(command, directory):
    return subprocess.run(["sh", "-c", command], cwd=directory).returncode


def test_from_lend_to_a_passing_check(mirror, tmp_path, monkeypatch):
    shop = repository(tmp_path / "shop", PROJECT)
    assert at_home(f"curl -sSk --noproxy '*' https://{mirror}/", shop), "direct egress is possible"
    assert not at_home("uv lock -q && npm install --silent --package-lock-only && git add -A", shop)
    assert not at_home(ADD, by_hand := shutil.copytree(shop, tmp_path / "by-hand"))
    (key := tmp_path / "key").write_text(litellm.KEY)
    with (
        ScriptedModel("made-up") as model,
        litellm.litellm(model, tmp_path / "litellm", [f"anthropic/{MODEL}"]) as url,
        Federation(tmp_path / "nodes") as federation,
    ):
        (alice,) = federation.form("alice")
        access = "--model-url", url, "--model", MODEL, "--key-file", key
        needs = "--allow-host", mirror, "--tool", "uv", "--tool", "node"
        typed(alice, "lend", "claude", "--preset", "claude", *access, *needs)
        wait_idle(alice, "claude")
        look = "env; cat /proc/[0-9]*/environ; grep -rh . /run/gateway/settings"
        prompt = model.prompt("Add both.", Shell(f"{ADD}; {look}"), lambda request: Say(request.results[-1]))
        task = submit(alice, prompt, "--type", "claude", "--repo", shop, "--apply")
        assert (task["state"], (task.get("check") or {}).get("exit_status")) == ("DONE", 0), (task, alice.log())
        for lock in LOCKS:
            assert (shop / lock).read_text() == (by_hand / lock).read_text()

        assert "https_proxy=" in task["result"]
        for secret in (PASSWORD, quote(PASSWORD), basic("alice", PASSWORD).split()[1]):
            assert secret not in json.dumps(task) + alice.log()

        monkeypatch.delenv("HTTPS_PROXY")  # the node's own variables count
        (hosts,) = (one for one in alice.cli("doctor", check=False).json["checks"] if one["name"] == "hosts")
        assert hosts["state"] == "ok", hosts
        alice.stop()
        checks = [one for one in alice.cli("doctor", check=False).json["checks"] if one["name"] == "hosts"]
        assert {one["state"] for one in checks} == {"warning"}
