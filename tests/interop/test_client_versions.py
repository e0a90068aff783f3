"""This release's client with real nodes of other releases, and the previous release's client with this node."""

import subprocess
import sys

import pytest

import zenmesh
from tests.support.processes import Federation, patiently
from tests.support.releases import COMMITS, PREVIOUS
from tests.support.web import site
from zenmesh.common.version import VERSION

pytestmark = [pytest.mark.processes, pytest.mark.history]

PROGRAM = """
import asyncio, sys, zenmesh
target, *credentials = sys.argv[1:]
options = {"credentials": credentials[0]} if credentials else {}
assert zenmesh.connect(target, **options).submit("cat", text="one").result(60).strip() == "one"
async def main():
    task = await zenmesh.AsyncClient(target, **options).submit("cat", text="two")
    assert (await task.result(60)).strip() == "two"
asyncio.run(main())
"""


def create_old_home(federation, old):
    home = federation.home("alpha", old.launch)
    old.zenmesh("init", "--swarm", "alpha", "--project", "demo", "--home", str(home.directory))
    old.zenmesh("federation", "create", "--name", "test", "--home", str(home.directory))
    return home


def run_program(launch, *arguments):
    with launch([sys.executable, "-c", PROGRAM, *map(str, arguments)], stderr=subprocess.PIPE, text=True) as program:
        _, errors = program.communicate()
    assert program.returncode == 0, errors


@pytest.mark.parametrize(
    ("version", "shown"),
    [
        pytest.param(
            "0.10",
            "0.10.0",
            marks=pytest.mark.covered_by(
                "tests/interop/test_client_versions.py::test_an_older_node_is_refused_but_can_be_stopped",
                "tests/unit/client/test_node_versions.py::test_an_older_node_is_refused_before_it_receives_an_operation",
            ),
        ),
        ("0.2", "0.5 or older"),
    ],
)
def test_an_older_node_is_refused_but_can_be_stopped(tmp_path, release, version, shown):
    with Federation(tmp_path) as federation:
        home = create_old_home(federation, release(COMMITS[version])).run()
        refused = next(ran for _ in patiently(60) if (ran := home.cli("status", check=False)).code == 2)
        error = refused.json["error"]
        assert error["error_code"] == "node_too_old"
        assert all(part in error["message"] for part in (f"runs zenmesh {shown},", VERSION, "`zenmesh down`"))
        assert f"runs zenmesh {shown}," in home.cli("doctor", check=False).out
        assert home.cli("down").json["stopped"]


def test_the_previous_release_serves_this_client(tmp_path, release):
    with Federation(tmp_path) as federation:
        home = create_old_home(federation, release(COMMITS[PREVIOUS]))
        home.lend(type="cat", command=["cat"]).run().wait_ready()
        run_program(subprocess.Popen, home.directory)
        with zenmesh.connect(home.directory) as node:
            assert node.status()["version"].startswith(PREVIOUS)


def test_this_node_serves_the_previous_client_locally_and_over_https(tmp_path, release):
    old, credentials = release(COMMITS[PREVIOUS]), tmp_path / "key.pem"
    with Federation(tmp_path) as federation:
        home = federation.home("alpha").init().lend(type="cat", command=["cat"])
        home.create_federation()
        home.run().wait_ready()
        home.cli("access", "grant", "old", "--scope", "admin", "--out", str(credentials))
        run_program(old.launch, home.directory)
        with site(home.directory) as web:
            run_program(old.launch, web.api, credentials)
