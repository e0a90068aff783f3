"""Real pip, uv, npm and Yarn install in a closed sandbox, from an index on the lender's loopback."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import pytest

from lending.gateway.mirrors.names import NPM, PYPI
from tests.support import npm, pypi
from tests.support.cases import in_soak
from tests.support.coding import KEY, git, last_task, lend, repository, submit, typed
from tests.support.indexes import Index
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes


MODELS = {"claude": [], "codex": [], "gemini": ["--model", "gemini-3.8-flash"], "opencode": ["--model", "qwen3:8b"]}
PYTHON = Path(sys.base_prefix, "bin", "python3")
VENV = "python3 -m venv /tmp/v && /tmp/v/bin/pip install -q greet && /tmp/v/bin/greet"
YARN = "echo {} > package.json && YARN_NPM_MINIMAL_AGE_GATE=0 yarn add wave"  # the index gives no dates
# Each command installs a package and runs it. It must leave files only where a workspace keeps them.
INSTALLS = {
    "pip --user": ("python3 -m pip install -q --user greet && greet", "greet 1.0"),
    "pip": ("python3 -m pip install -q greet && python3 -c 'import greet; greet.main()'", "greet 1.0"),
    "pip in a venv": (VENV, "greet 1.0"),
    "uv tool": ("uv tool install -q greet && greet", "greet 1.0"),
    "npm -g": ("npm install -g --silent wave && wave", "wave 1.0.0"),
    "npm": ("npm install --silent wave && node -p 'require(\"wave\")'", "wave 1.0.0"),
    "yarn": (f"{YARN} >/dev/null && yarn wave", "wave 1.0.0"),
}
PROJECT = r"""printf '[project]\nname = "shop"\nversion = "1"\ndependencies = ["greet"]\n' > pyproject.toml"""
LOCKS = {
    "uv": (f"{PROJECT} && uv lock && uv sync --locked --no-cache", f'registry = "https://{PYPI}/simple"'),
    "npm": ("npm install wave && npm ci --cache /tmp/new", f"https://{NPM}/wave/-/wave-1.0.0.tgz"),
    "yarn": (f"{YARN} && yarn cache clean --all && yarn install --immutable", 'resolution: "wave@npm:1.0.0"'),
}


@pytest.fixture(scope="module")
def index():
    with Index() as index:
        index.add_wheel("greet")
        index.add_npm("wave")
        yield index


@pytest.fixture(scope="module")
def options(index):
    tools = (PYTHON, pypi.uv(), npm.node_directory() / "node")
    tools += (shutil.which("yarn", path=npm.install("yarn", "@yarnpkg/cli-dist@4.19.0")),)
    indexes = ("--index", f"pypi={index.pypi}", "--index", f"npm={index.npm}")
    return ("--to", "bob", *indexes, *(word for tool in tools for word in ("--tool", str(tool))))


@pytest.fixture(scope="module")
def swarms(tmp_path_factory, options):
    with Federation(tmp_path_factory.mktemp("packages")) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "shell", *options, "--", "sh", path=os.defpath)
        yield alice, bob


ALSO_IN_A_SETUP = pytest.mark.covered_by(
    "tests/interop/test_packages.py::test_a_package_is_installed_below_the_kept_directories",
    "tests/interop/test_packages.py::test_setup_downloads_once_for_each_borrower",
)


@pytest.mark.parametrize(
    "how", [pytest.param(how, marks=ALSO_IN_A_SETUP) if how in ("pip in a venv", "npm") else how for how in INSTALLS]
)
def test_a_package_is_installed_below_the_kept_directories(swarms, index, how):
    command, printed = INSTALLS[how]
    before = index.downloads.total()
    strays = "find /home/agent /tmp -mindepth 1 -maxdepth 1 -name '.*' | sed -E '/agent.\\.(local|cache)$/d'"
    task = submit(swarms[1], f"{{ {command}; }} 2>&1; {strays}", "--type", "shell", "--wait")
    assert task["result"] == printed, task
    assert index.downloads.total() > before


@pytest.mark.parametrize("manager", LOCKS)
def test_a_lock_file_has_the_public_address_and_installs_frozen(swarms, manager):
    command, public = LOCKS[manager]
    task = submit(swarms[1], f"{{ {command}; }} >&2 && cat *lock*; echo .", "--type", "shell", "--wait")
    assert public in task["result"], task
    assert "127.0.0.1" not in task["result"]


def test_yarn_asks_the_gateway_for_other_hosts(swarms):
    command = f"export YARN_NPM_REGISTRY_SERVER=https://packages.test YARN_HTTP_RETRY=0; {YARN}; true"
    task = submit(swarms[1], command, "--type", "shell", "--wait")
    assert "the task is not allowed to access packages.test (" in task["warnings"][0]


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex", "gemini", "opencode")])
def test_agent_installs_packages_and_the_borrower_is_warned_of_failures(swarms, index, options, tmp_path, preset):
    alice, bob = swarms
    shop = repository(tmp_path / "shop", {"README": "A shop.\n"})
    install = "npm install -g --silent wave && uv tool install -q greet"
    refused = "python3 -c 'import urllib.request as web; web.urlopen(\"https://packages.test\")' 2>/dev/null"
    with ScriptedModel(KEY) as model:
        lend(alice, model, preset, "--preset", preset, *MODELS[preset], *options, path=npm.coding_agents())
        steps = (
            Shell(f"{install}; {refused}; setsid nohup sleep 777 >/dev/null 2>&1 &\nsleep 0.2"),
            Shell("echo $(wave) and $(bash -lc greet)"),
            lambda request: Say(request.results[-1]),
        )
        prompt = model.prompt("Install them.", *steps)
        ran = typed(bob, "task", "submit", "--type", preset, "--repo", shop, "--text", prompt, "--wait")
    assert "wave 1.0.0 and greet 1.0" in ran.out, ran
    assert last_task(bob)["warnings"] == [  # the agent itself has asked for no other host
        "the lender reports: the task is not allowed to access packages.test (`zenmesh agents` shows the allowed "
        "hosts); background commands were stopped at the end of the turn: `sleep 777`"
    ]
    assert not [path for path in index.requests if "opencode" in path]
    tools = str([request.body.get("tools") for request in model.requests])
    assert "run_in_background" not in tools
    typed(alice, "lend", preset, "--stop")


def test_setup_downloads_once_for_each_borrower(swarms, index, tmp_path):
    alice, bob = swarms
    settings = """
        setup = "python3 -m venv .venv && .venv/bin/pip install -q -r requirements.txt && npm install --silent"
        check = ".venv/bin/greet && node_modules/.bin/wave"
    """
    files = {
        ".zenmesh.toml": settings,
        ".gitignore": ".venv/\nnode_modules/\npackage-lock.json\n",
        "requirements.txt": "greet\n",
        "package.json": '{"dependencies": {"wave": "1.0.0"}}',
    }
    shop = repository(tmp_path / "shop", files)

    def downloads(home, script, branch):
        before = index.downloads.total()
        task = submit(home, script, "--type", "shell", "--to", "alice", "--repo", shop, "--branch", branch)
        assert (task["state"], task["check"]["output"]) == ("DONE", "greet 1.0\nwave 1.0.0"), task
        return index.downloads.total() - before

    commit = "test ! -e .venv/mark && touch .venv/mark new && git add -A && git commit -qm 'Add a file'"
    assert [downloads(bob, commit, "one"), downloads(bob, commit, "two"), downloads(alice, commit, "own")] == [
        2,
        0,
        2,
    ]
    assert git(shop, "show", "--format=%s", "--name-only", "two").split("\n\n") == ["Add a file", "new\n"]
    git(shop, "fsck", "--strict")
