"""A pip that is missing, or that has moved its private files, stops only the pools with a mirror of PyPI."""

from __future__ import annotations

import subprocess
import sys

import msgspec
import pytest

from lending.gateway import server
from lending.gateway.messages import Access, Open, Opened
from lending.gateway.mirrors.names import NPM, PYPI, mirror_problem, pypi_files, replaced_by
from lending.gateway.own_settings import own_indexes, own_proxy


@pytest.fixture(autouse=True)
def other_pip(tmp_path, monkeypatch):
    (tmp_path / "pip").mkdir()
    (tmp_path / "pip/__init__.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    pypi_files.cache_clear()


@pytest.mark.long
def test_node_and_cli_load_without_pip(tmp_path):
    modules = "bootstrap.daemon.daemon, lending.agents.pool, frontends.coding.cli.project.managers"
    program = f"import sys; sys.path.insert(0, sys.argv[1]); import {modules}"
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)


def test_other_pools_and_the_lenders_settings_do_not_need_pip(monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", "https://own.test/")
    monkeypatch.setenv("PIP_PROXY", "proxy.test:81")
    assert own_indexes()["pypi"] == "https://own.test/"
    assert own_proxy(PYPI) == ("proxy.test:81", "")
    assert NPM in replaced_by(["npm=https://own.test/"])
    assert "reinstall zenmesh" in mirror_problem(["pypi=https://own.test/"])


async def test_pool_with_a_pypi_mirror_refuses_the_run_without_pip(tmp_path, capfd, caplog, nursery):
    order = Open(run="one", directory=bytes(tmp_path), access=Access(mirrors={"pypi": "https://own.test/"}))
    await server._Server(nursery).execute(order)
    assert msgspec.json.decode(capfd.readouterr().out, type=Opened).error
    assert "does not provide it" in caplog.text
