"""A cached setup matches what a new run would produce, and a failed setup reports its cause."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from lending.agents.run.causes import cause_of
from lending.gateway.mirrors.names import PYPI
from lending.protocol.effects.agent_io import Project
from lending.sandbox.needs import equipped
from tests.support.agents import bubblewrap, working
from tests.unit.lending.agents.test_workspaces import POOL, turn

NEW_ID = "mkdir -p deps; cat /proc/sys/kernel/random/uuid > deps/id"


@pytest.fixture
async def work(tmp_path):
    """Run a script as the agent of a turn. The pool's curl fails until `/tmp/up` exists."""
    (curl := tmp_path / "curl").write_text("#!/bin/sh\ntest -e /tmp/up\n")
    curl.chmod(0o755)
    node = tmp_path / "node"
    async with working(node, replace(POOL, tools=(str(curl),)), sandbox=bubblewrap(node)) as driver:

        async def work(script, conversation, more=(), **commands):
            order = turn(driver, tmp_path, conversation, more=more, project=Project(**commands))
            return await driver.script(script, **order)

        yield work


@pytest.mark.long
async def test_setup_reruns_when_its_inputs_change(work):
    setup = f"{NEW_ID}; cp -r src deps"
    trees = {}, {"README": "new"}, {"src/a.c": "b"}, {"src/a.c": "b"}, {"src/a.c": "b", "src/new/b.c": ""}
    ids = [(await work("cat deps/id", str(at), tree, setup=setup)).value for at, tree in enumerate(trees)]
    assert list(map(ids.index, ids)) == [0, 0, 2, 2, 4]
    assert (await work("echo c > src/a.c", "own", setup=setup, check="cat deps/src/a.c")).check.output == "c"


@pytest.mark.long
async def test_setup_depends_on_the_commit_that_it_read(work):
    setup = "mkdir deps; git rev-parse HEAD > deps/commit"
    for name in "ab":
        assert not (await work("git rev-parse HEAD | cmp - deps/commit", name, {name: ""}, setup=setup)).error


@pytest.mark.long
async def test_git_changes_of_the_setup_are_present_in_each_turn(work):
    setup = f"{NEW_ID}; git config a.b c; mkdir -p .git/hooks; echo 'echo d' > .git/hooks/x; chmod +x .git/hooks/x"
    script = "echo $(git config a.b; .git/hooks/x; cat deps/id)"
    (seen,) = {(await work(script, name, setup=setup)).value for name in "aab"}
    assert json.loads(seen).startswith("c d ")
    assert {(await work("git tag", name, setup="git tag v1")).value for name in "ccd"} == {b'"v1"'}


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "runs"), [("curl a | sh", 3), ('sh -c "$(curl a)"', 3), ("until curl a; do touch /tmp/up; done", 1)]
)
async def test_setup_is_not_cached_after_a_failed_download(work, line, runs):
    ends = [await work("cat deps/id", name, setup=f"{line}; {NEW_ID}") for name in "aab"]
    assert len({ended.value for ended in ends}) == runs
    assert ("`curl a` failed" in ends[0].warning) == (runs > 1)


def test_a_failure_has_its_cause_and_a_remedy():
    npm = "npm error code EJSONPARSE\n" + "more\n" * 9 + "npm error A complete log of this run can be found in: /a"
    assert cause_of(npm, []) == ": npm error code EJSONPARSE | more"
    assert "packages.test was blocked" in cause_of("403", ["packages.test"])
    assert "`image`" in cause_of("E: List directory /var/lib/apt/lists/partial is missing.", [])


def test_project_cannot_allow_hosts_for_its_check_but_the_mirror_serves_it(monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", "https://mirror.test/simple/")
    hosts = PYPI, "packages.test", "localhost:8080", "127.0.0.1:8080", "192.0.2.1", "0x7f.1"
    pool = equipped(POOL, Project(hosts=hosts))
    assert (pool.allow_hosts, pool.indexes) == (
        ("packages.test",),
        ("pypi=https://mirror.test/simple/",),
    )
