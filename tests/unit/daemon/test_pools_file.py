"""The pools file is validated like config.toml, and its pools decide `/readyz/pools`."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path

import pytest

from bootstrap.daemon import pools
from bootstrap.daemon.declared_pools import DeclaredPoolHealth
from bootstrap.daemon.pool_trial import check_declared
from bootstrap.daemon.pools_file import known_pools, read_pools_file, with_declared
from bootstrap.home.config import check_config
from bootstrap.home.home import Home
from frontends.cli.lending.lend_function import function_command
from lending.protocol.effects.agent_io import AgentGone, AgentReady, Hold, Mode, Pool
from lending.sandbox.platforms import Platform
from lending.sandbox.sandbox import Sandbox
from wire.errors import ConfigError, UsageError
from zenmesh.codes import Code

REFUND = '[[agents]]\ntype = "refund"\nfunction = "billing:refund"\n'


def write(directory: Path, text: str) -> str:
    (directory / "pools.toml").write_text(text)
    return str(directory / "pools.toml")


def test_a_function_is_imported_from_beside_the_file_then_from_pythonpath(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PYTHONPATH", "/srv/app:")
    (tmp_path / "..data").mkdir()
    (tmp_path / "pools.toml").symlink_to(write(tmp_path / "..data", REFUND + "force = true\ncount = 2"))
    (pool,) = read_pools_file(str(tmp_path / "pools.toml"))
    worker = sys.executable, "-P", "-m", "zenmesh.function_agent", "billing:refund"
    assert pool.command == (*worker, str(tmp_path), "/srv/app")
    assert (pool.mode, pool.count, pool.force) == (Mode.LINES, 2, True)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("mdns = false\n" + REFUND, "mdns = False: a pools file contains only"),
        ("agents = 3", "one .* table per agent type"),
        ("agents = [3]", "one .* table per agent type"),
        ("[[agents]", "not TOML"),
        (REFUND + REFUND, "duplicate type"),
        (REFUND + "cuont = 2", "did you mean count"),
        ("# nothing", "the file is empty"),
        (REFUND.replace("function", "fuction"), "did you mean function"),
        (REFUND + 'env = ["URL"]', "did you mean environment"),
        (REFUND + 'force = "yes"', "expected true or false"),
        (REFUND + 'command = ["cat"]', "cannot be used with command"),
        (REFUND + 'mode = "once"', "cannot be used with command, preset or another mode"),
        (REFUND.replace("billing:", "billing.py:"), "expected MODULE:FUNCTION"),
        (REFUND.replace('"refund"', '"zenmesh-check"'), "configure it in config.toml"),
    ],
)
def test_an_invalid_file_is_named_with_its_problem(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=rf"pools\.toml.*{problem}"):
        read_pools_file(write(tmp_path, text))


@pytest.mark.parametrize("runs_code", [False, True])
def test_a_script_is_found_beside_the_file_unless_the_borrower_sends_it(tmp_path: Path, runs_code: bool) -> None:
    (tmp_path / "count.py").touch()
    text = f'[[agents]]\ntype = "count"\ncommand = ["python3", "count.py"]\nruns_code = {str(runs_code).lower()}'
    (pool,) = read_pools_file(write(tmp_path, text))
    assert pool.command == ("python3", "count.py" if runs_code else str(tmp_path / "count.py"))
    assert read_pools_file(write(tmp_path, "agents = []")) == ()


@pytest.mark.parametrize("is_entered", [True, False])
def test_a_lent_function_is_imported_through_the_symlink_that_the_shell_entered(tmp_path, monkeypatch, is_entered):
    (release := tmp_path / "v1").mkdir()
    (current := tmp_path / "current").symlink_to(release)
    monkeypatch.chdir(current)
    monkeypatch.setenv("PWD", str(current if is_entered else tmp_path))
    command = function_command("billing:refund", sys.executable, [str(release), "lib", "../other"])
    top = current if is_entered else release
    assert command[-3:] == [str(top), str(top / "lib"), str(tmp_path / "other")]


@pytest.mark.parametrize("closed", [False, True])
def test_a_container_is_advised_to_get_a_sandbox_only_for_a_closed_pool(monkeypatch, closed: bool) -> None:
    monkeypatch.setattr(pools, "platform_of", lambda: Platform.CONTAINER)
    sandbox = Sandbox(problem="bubblewrap is not installed", is_installed=False)
    (warning,) = pools._warnings([Pool(type="echo", command=("cat",), closed=closed)], sandbox)
    assert (warning.code, "bubblewrap" in warning) == ("no_sandbox", closed)


def test_declared_pools_obey_the_blocklist_and_cannot_repeat_a_type(tmp_path: Path) -> None:
    fields = {"swarm": "shop", "project": "shop", "pools_file": write(tmp_path, REFUND), "blocked": ["mallory"]}
    assert [pool.blocked for pool in with_declared(check_config(fields)).agents] == [("mallory",)]
    with pytest.raises(ConfigError, match=r"'refund'.* is in both"):
        with_declared(check_config(fields | {"agents": [{"type": "refund", "command": ["cat"]}]}))


@pytest.mark.parametrize(
    "setting", [{"key_file": "/no/such"}, {"readable": ("/no/such",)}, {"command": ("/no/such",)}]
)
def test_a_pool_that_lacks_a_file_is_refused(tmp_path: Path, setting: dict) -> None:
    pool, config = Pool(type="echo", command=("cat",)), check_config({"swarm": "shop", "project": "shop"})
    assert check_declared(Home(tmp_path), config, pool) == []
    with pytest.raises(UsageError, match="/no/such"):
        check_declared(Home(tmp_path), config, replace(pool, **setting))


def test_a_declared_pool_is_ready_while_one_of_its_processes_works() -> None:
    pool = Pool(type="refund", command=("refund",), count=2, declared=True)
    health = DeclaredPoolHealth()
    assert health.problem([replace(pool, declared=False)]) == ""
    for report, is_ready in [
        (AgentGone(agent="refund-1", reason="starting", code=Code.AGENT_STARTING), False),
        (AgentReady(agent="refund-1", type="refund"), True),
        (AgentGone(agent="refund-2", reason="crashed"), True),
        (AgentGone(agent="refund-1", reason="restarting", code=Code.AGENT_RESTARTING), True),
        (AgentGone(agent="refund-1", reason="crashed"), False),
        (AgentGone(agent="refund-1", reason="starting", code=Code.AGENT_STARTING), False),
        (AgentReady(agent="refund-2", type="refund"), True),
    ]:
        health.observe(report)
        assert (health.problem([pool]) == "") == is_ready, report
    assert "refund" in health.problem([replace(pool, hold=Hold.UNCHECKED)])


def test_commands_know_the_declared_pools_and_tolerate_a_missing_file(tmp_path: Path) -> None:
    home, own = Home(tmp_path), '[[agents]]\ntype = "echo"\ncommand = ["cat"]\n'
    home.config_file.write_text(f'swarm = "shop"\nproject = "shop"\npools_file = "{write(tmp_path, REFUND)}"\n{own}')
    assert [pool.type for pool in known_pools(home)] == ["echo", "refund"]
    (tmp_path / "pools.toml").unlink()
    assert [pool.type for pool in known_pools(home)] == ["echo"]
