"""Real pip, uv and npm install from an index that demands a token, and the sandbox never has that token."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support import npm, pypi
from tests.support.cases import in_soak
from tests.support.coding import KEY, lend, repository, submit, typed
from tests.support.indexes import Index, basic
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.support.trees import named

pytestmark = pytest.mark.processes

TOKEN = "made-up-token-5d1c0a77"
LOGINS = basic("__token__", TOKEN), f"Bearer {TOKEN}"
PROJECT = r"""printf '[project]\nname = "shop"\nversion = "1"\ndependencies = ["greet"]\n' > pyproject.toml"""
# Each command installs a package and runs it. uv and npm do so again from their lock files alone.
INSTALLS = {
    "pip": ("python3 -m pip install -q --user greet && greet", "greet 1.0"),
    "uv": (f"{PROJECT} && uv lock -q && uv sync -q --frozen --no-cache && .venv/bin/greet", "greet 1.0"),
    "npm": (
        "echo {} > package.json && npm install --silent @shop/wave && npm ci --silent --cache /tmp/new && npx wave",
        "@shop/wave 1.0.0",
    ),
}
ALL_THAT_IT_SEES = (
    "cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline; "  # a clone below /tmp would add all of its libraries
    "find /task /home/agent /tmp /run/gateway -path '/tmp/*/.venv' -prune -o -type f -exec cat {} +"
)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """The index's certificate with its key. Only the lender's node trusts it."""
    file = tmp_path_factory.mktemp("index") / "index.pem"
    subject = "-subj", "/CN=index", "-addext", "subjectAltName=IP:127.0.0.1"
    command = "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", file, "-out", file
    subprocess.run(command, check=True, capture_output=True)
    return file


@pytest.fixture(scope="module")
def swarms(tmp_path_factory, certificate):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(certificate))
        with Federation(tmp_path_factory.mktemp("private")) as federation:
            yield federation.form("alice", "bob")


@pytest.fixture(scope="module")
def index(certificate):
    with Index(LOGINS, certificate) as index:
        index.add_wheel("greet")
        index.add_npm("@shop/wave")
        yield index


@pytest.fixture(scope="module")
def token_file(tmp_path_factory):
    (file := tmp_path_factory.mktemp("shown") / "token").write_text(f"{TOKEN}\n")
    return file


@pytest.fixture(scope="module")
def options(swarms, index, token_file):
    uv = pypi.uv()
    words = ["--to", "bob", "--read", str(token_file.parent)]
    for tool in (Path(sys.base_prefix, "bin", "python3"), uv, npm.node_directory() / "node"):
        words += "--tool", str(tool)
    for kind, url in (("pypi", index.pypi), ("npm", index.npm)):
        words += "--index", f"{kind}={url}", "--index-token", f"{kind}={token_file}"
    typed(swarms[0], "lend", "shell", *words, "--", "sh", path=os.defpath)
    return words


@pytest.mark.usefixtures("options")
@pytest.mark.parametrize("manager", INSTALLS)
def test_package_manager_installs_without_exposing_the_token(swarms, index, token_file, manager):
    command, printed = INSTALLS[manager]
    script = f"{{ {command}; }} 2>&1; cat *lock* 2>/dev/null; echo; echo ---; "
    script += f"{{ {ALL_THAT_IT_SEES}; cat {token_file}; }} | tr -cs '[:graph:]' '\\n' | sort -u"
    task = submit(swarms[1], script, "--type", "shell", "--to", "alice", "--wait")
    output, _, seen = task["result"].partition("\n---\n")
    assert output.startswith(printed), output
    assert index.host not in output  # the lock file has the public address
    assert "PIP_CERT=" in seen
    logs = []
    for file in named(swarms[0].directory.parent, "*.log"):
        with suppress(FileNotFoundError):  # the lender is deleting the task's directories
            logs.append(file.read_text(errors="replace"))
    assert logs
    for secret in (TOKEN, LOGINS[0].split()[1]):
        assert secret not in "".join([json.dumps(task), *logs])


@pytest.mark.usefixtures("options")
def test_the_sandbox_gets_certificates_and_no_key(swarms):
    task = submit(swarms[1], "grep BEGIN $SSL_CERT_FILE | sort -u", "--type", "shell", "--to", "alice", "--wait")
    assert task["result"] == "-----BEGIN CERTIFICATE-----"


@pytest.mark.usefixtures("options")
def test_npm_can_neither_publish_nor_list_tokens(swarms, index):
    login = f"env 'npm_config_//{index.host}/npm/:_authToken=own'"
    package = """echo '{"name": "@shop/wave", "version": "2.0.0"}' > package.json"""
    script = f"{package}; for verb in publish 'token list'; do {login} npm $verb --registry {index.npm}; done 2>&1"
    task = submit(swarms[1], f"{script} | grep -c 'code E403'", "--type", "shell", "--to", "alice", "--wait")
    assert task["result"] == 2, task
    assert not [
        request for request in index.authorized if "/-/npm/" in request or not request.startswith(("GET", "HEAD"))
    ]


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex")])
def test_setup_and_a_coding_agent_install_private_packages(swarms, options, tmp_path, preset):
    alice, bob = swarms
    shop = repository(tmp_path / "shop", {".zenmesh.toml": 'setup = "uv tool install -q greet"\n'})
    with ScriptedModel(KEY) as model:
        lend(alice, model, preset, "--preset", preset, *options, path=npm.coding_agents())
        install = Shell("npm install -g --silent @shop/wave && echo $(greet) and $(wave)")
        prompt = model.prompt("Install it.", install, lambda request: Say(request.results[-1]))
        ran = typed(bob, "task", "submit", "--type", preset, "--repo", shop, "--text", prompt, "--wait")
    assert "greet 1.0 and @shop/wave 1.0.0" in ran.out, ran
