"""The node resolves the programs of its pools, their visible paths, and their allowed borrowers."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from bootstrap.daemon.pools import pools_of, sandbox_of
from bootstrap.home.config import check_config
from bootstrap.home.home import Home
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.sandbox import Sandbox
from tests.support.outcomes import raises
from wire.errors import ConfigError


def pool_of(home: Home, sandbox: Sandbox | None = None, **fields: object) -> Pool:
    table = {"type": "test", "command": ["true"], **fields}
    config = check_config({"swarm": "alpha", "project": "demo", "agents": [table]})
    return pools_of(home, config, sandbox or Sandbox(program="bwrap"))[0]


@pytest.fixture
def home(tmp_path: Path) -> Home:
    """A home with a program of one file, one of several, and a key."""
    home = Home(tmp_path / "home")
    (home.agents / "crew").mkdir(parents=True)
    home.keys.mkdir()
    for file in (home.agents / "index.py", home.agents / "crew" / "main.py", home.keys / "node.key"):
        file.touch()
    return home


def test_programs_are_found_in_the_home(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home-of-ada")
    agents = str(home.agents)
    one = pool_of(home, command=["python3", "index.py", "words", "~/x"])
    assert one.command == ("python3", f"{agents}/index.py", "words", "/home-of-ada/x")
    assert one.readable == (f"{agents}/index.py",)
    several = pool_of(home, command=["python3", "crew/main.py"], readable=["~/tools"])
    assert several.command == ("python3", f"{agents}/crew/main.py")
    assert several.readable == ("/home-of-ada/tools", f"{agents}/crew")


def test_parent_references_are_resolved_but_the_programs_symlink_is_kept(home: Home, tmp_path: Path) -> None:
    (tmp_path / "venv/bin").mkdir(parents=True)
    (tmp_path / "venv/bin/python").symlink_to("/bin/true")
    (tmp_path / "shortcut").symlink_to("venv/bin")
    pool = pool_of(home, command=[f"{tmp_path}/shortcut/../bin/python"], readable=[f"{tmp_path}/shortcut/../bin"])
    assert pool.command == (f"{tmp_path}/venv/bin/python",)
    assert f"{tmp_path}/venv/bin" in pool.readable


def test_a_script_that_is_missing_is_not_taken_from_the_borrower(home: Home) -> None:
    """A missing script is looked for in the home, because the working directory holds the borrower's files."""
    agents = str(home.agents)
    for command in (
        ["python3", "-u", "gone.py", "main.py"],
        ["/usr/bin/node", "gone.js"],
        ["bash", "gone.sh"],
        ["./gone.sh"],
    ):
        (missing,) = {*pool_of(home, command=command).command} - {*command}
        assert os.path.normpath(missing).startswith(f"{agents}/gone.")
        trusted = pool_of(home, command=command, runs_code=True, lend_to=["beta"])
        assert trusted.command == tuple(command)
    for command in (["python3", "-m", "pylint", "main.py"], ["ruff", "main.py"], ["python3", "index.py", "main.py"]):
        assert pool_of(home, command=command).command[-1] == "main.py"


def test_agents_cannot_see_key_files(home: Home) -> None:
    key = str(home.keys / "node.key")
    for way in (key, f"{home.agents}/../keys/node.key", str(home.agents)):
        assert pool_of(home, command=["cat", way]).readable == ()
    with raises(ConfigError, "inside the node's home", field="agents[test].readable"):
        pool_of(home, readable=[str(home.keys)])


def test_agents_that_run_borrower_code_require_a_sandbox(home: Home) -> None:
    assert pool_of(home, runs_code=True, lend_to=["beta"]).lend_to == ("beta",)
    without = Sandbox(problem="bubblewrap is not installed")
    assert pool_of(home, without, runs_code=True, lend_to=["beta"]).lend_to == ()
    assert pool_of(home, without, lend_to=["beta"]).lend_to == ("beta",)


def test_inline_script_is_not_treated_as_a_file(home: Home) -> None:
    command = ("python3", "-c", "print('x')\n" * 1000)
    assert pool_of(home, command=list(command)).command == command


def test_no_pool_gets_the_variable_with_a_gateways_key(home: Home) -> None:
    ask = {"type": "ask", "command": ["true"], "model_api": "anthropic", "key_env": "MODEL_KEY"}
    other = {"type": "other", "command": ["env"], "environment": ["MODEL_KEY"]}
    config = check_config({"swarm": "alpha", "project": "demo", "agents": [ask, other]})
    with raises(ConfigError, "gateway's API key", field="agents[other].environment"):
        pools_of(home, config, Sandbox())


def test_local_agents_cannot_see_another_pools_ray_credentials(home, tmp_path, monkeypatch):
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "token"))
    table = {"type": "test", "command": ["true"], "engine": "ray", "address": "auto"}
    config = check_config({"swarm": "alpha", "project": "demo", "agents": [table]})
    assert {tmp_path / "token", Path.home() / ".ray"} <= set(sandbox_of(home, config).hidden)


def test_agents_do_not_see_the_keys_in_the_copy_that_an_upgrade_has_left(home, tmp_path):
    (tmp_path / "home.format-1").mkdir()
    assert tmp_path / "home.format-1" in sandbox_of(home).hidden


def test_a_pool_with_a_token_is_lent_to_nobody_by_default(home, tmp_path):
    assert pool_of(home, index_tokens=[f"npm=https://npm.test/,{tmp_path}/token"]).lend_to == ()
