"""A project gets to a passing check with only the commands that zenmesh prints."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from lending.gateway.mirrors.names import PYPI
from tests.support import small_acp_agent
from tests.support.coding import repository, submit, typed
from tests.support.indexes import Index
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

FETCH = f"#!/bin/sh\nexec {shlex.quote(sys.executable)} -c 'import urllib.request as w; w.urlopen(input())'\n"
SETTINGS = f"""
setup = "echo https://{PYPI}/simple/greet/ | fetch-it"
check = "test $EDITION = first"
hosts = ["{PYPI}"]
tools = ["fetch-it"]
env.EDITION = "first"
"""


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    """Two users who each have a custom tool behind a symlink, and a mirror in their pip settings."""
    tools = tmp_path_factory.mktemp("tools")
    (tools / "real").write_text(FETCH)
    (tools / "real").chmod(0o755)
    (tools / "fetch-it").symlink_to("real")
    with Index() as index, pytest.MonkeyPatch.context() as patch:
        index.add_wheel("greet")
        patch.setenv("PATH", str(tools), prepend=os.pathsep)
        patch.setenv("PIP_INDEX_URL", index.pypi)
        with Federation(tmp_path_factory.mktemp("needs")) as federation:
            yield federation.form("alice", "bob")


def advised(text):
    (command,) = set(re.findall(r"`zenmesh (lend small [^`]+)`", " ".join(text.split())))
    return shlex.split(command)


def test_local_sandbox_opens_only_what_the_user_allowed(swarms, tmp_path):
    shop = repository(tmp_path / "shop", {".zenmesh.toml": SETTINGS})
    asked = typed(swarms[1], "project", "check", shop, check=False).err
    assert "project check --allow`" in asked
    assert os.path.realpath(shutil.which("fetch-it")) in asked
    assert "the check passed" in typed(swarms[1], "project", "check", shop, "--allow").out
    assert "the check passed" in typed(swarms[1], "project", "check", shop).out
    cloned = repository(tmp_path / "cloned", {".zenmesh.toml": SETTINGS})
    assert "project check --allow`" in typed(swarms[1], "project", "check", cloned, check=False).err
    (shop / ".zenmesh.toml").write_text(SETTINGS.replace("tools = [", 'tools = ["real", '))
    assert "project check --allow`" in typed(swarms[1], "project", "check", shop, check=False).err
    (shop / ".zenmesh.toml").write_text('check = "! command -v fetch-it; test -z $EDITION$HTTPS_PROXY"')
    assert "the check passed" in typed(swarms[1], "project", "check", shop).out


def test_build_that_needs_tags_suggests_history(swarms, tmp_path):
    files = {".zenmesh.toml": 'setup = "git describe --tags"', "pyproject.toml": "[tool.setuptools_scm]"}
    subprocess.run(["git", "tag", "v1"], cwd=(shop := repository(tmp_path / "shop", files)), check=True)
    assert "not sent by default. Add --history" in typed(swarms[1], "project", "check", shop, check=False).err
    assert "the setup passed" in typed(swarms[1], "project", "check", shop, "--history").out


def test_a_lender_sees_the_request_and_allows_it_once(swarms, tmp_path):
    alice, bob = swarms
    shop = repository(tmp_path / "shop", {".zenmesh.toml": SETTINGS})
    typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
    bob.wait_offered("small")
    command = advised(typed(bob, "project", "check", shop, "--to", "alice", check=False).err)
    assert advised(typed(alice, "agents").out) == advised(typed(alice, "doctor", check=False).out) == command
    typed(alice, *advised(typed(alice, *command).err))  # it specifies the lender's mirror
    assert "a project needs" not in typed(alice, "agents").out
    assert "the check passed on alice" in typed(bob, "project", "check", shop, "--to", "alice").out

    look = "$ echo ${EDITION:-none} > seen", "--repo", shop, "--check", "cat seen", "--wait"
    first = submit(bob, *look, "--type", "small")
    assert first["check"]["output"] == "first"
    assert "reused the setup result" in typed(bob, "task", "logs", first["id"]).out
    (shop / ".zenmesh.toml").write_text(SETTINGS.partition("env.")[0])
    assert submit(bob, *look, "--continue", first["id"])["check"]["output"] == "none"
