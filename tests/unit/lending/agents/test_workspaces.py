"""A conversation keeps its ignored files, and a setup runs once. Neither is shared with another borrower."""

from __future__ import annotations

import glob
import os
from dataclasses import replace
from pathlib import Path

import pytest

from lending.agents.run import setup_files
from lending.protocol.effects.agent_io import Project
from tests.support.agents import bubblewrap, eventually, shell, working
from tests.support.outcomes import mentions
from zenmesh import files

POOL = shell(closed=True, runs_code=True)
SHOP = {".gitignore": "deps/\n*.o\n", "src/a.c": "a\n", "deps.lock": "1\n"}
INSTALL = Project(setup="mkdir -p deps $ZENMESH_STATE/.local/bin; cat /proc/sys/kernel/random/uuid > deps/id")


def sent(driver, tmp_path, **more):
    """Snapshot the project, and return its root hash. Longer files get later mtimes, so edits look newer."""
    source = tmp_path / "source"
    files.remove(source)
    for name, text in (SHOP | more).items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text(text)
        os.utime(source / name, (1e9 + len(text), 1e9 + len(text)))
    return files.snapshot(source, driver.chunks, print)


def turn(driver, tmp_path, conversation="one", borrower="bob", more=(), **fields):
    root = sent(driver, tmp_path, **dict(more))
    return dict(files=root, repo=True, want_files=True, borrower=borrower, conversation=conversation, **fields)


def changed(driver, ended):
    return [entry.path.decode() for entry in files.entries_of(ended.files, driver.chunks)]


def kept(tmp_path):
    return list(map(Path, glob.glob(f"{tmp_path}/agents/.private/workspaces/test.*/*")))


@pytest.mark.long
async def test_ignored_files_and_installs_persist_only_for_the_next_turn(tmp_path):
    leave = "mkdir -p deps/x $XDG_CACHE_HOME; touch deps/x/lib src/a.o $XDG_CACHE_HOME/wheel; chmod 500 deps/x */"
    look = "echo $(find deps src $ZENMESH_STATE -type f | sort)"
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        first = await driver.script(leave, **turn(driver, tmp_path))
        assert (changed(driver, first), first.state) == (["src"], None)
        assert await driver.printed(look, **turn(driver, tmp_path, borrower="carol")) == "src/a.c"
        assert await driver.printed(look, **turn(driver, tmp_path, "another")) == "src/a.c"
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        found = await driver.printed(look, **turn(driver, tmp_path))
        assert found == "/home/agent/.cache/wheel deps/x/lib src/a.c src/a.o"


async def test_sent_files_replace_cached_ones_and_symlinks_are_not_followed(tmp_path):
    (decoy := tmp_path / "decoy").mkdir()
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.printed(f"ln -s {decoy} b.o; mkdir deps; echo old | tee deps/a deps/b", **turn(driver, tmp_path))
        second = turn(driver, tmp_path, more={"b.o/file": "sent\n", "deps/a": "sent\n"})
        assert await driver.printed("echo $(cat b.o/file deps/a deps/b)", **second) == "sent sent old"
    assert not list(decoy.iterdir())


@pytest.mark.long
async def test_a_file_that_was_edited_during_a_build_is_newer_than_its_output(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.printed("touch -d '1 minute ago' src/a.o", **turn(driver, tmp_path))
        second = turn(driver, tmp_path, more={"src/a.c": "an edit by the user, long ago\n"})
        ended = await driver.script("find . -name .git -prune -o -type f -newer src/a.o -print", **second)
        assert (ended.value, changed(driver, ended)) == (b'"./src/a.c"', [])


@pytest.mark.long
@pytest.mark.parametrize("first", ["true", "mkdir -p $XDG_CACHE_HOME; touch $XDG_CACHE_HOME/a.o"])
async def test_a_later_turn_finds_unedited_files_with_their_own_times(tmp_path, first):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.printed(first, **turn(driver, tmp_path))
        assert await driver.printed("stat -c %Y src/a.c", **turn(driver, tmp_path)) == "1000000002"


@pytest.mark.long
async def test_oldest_workspaces_are_evicted_at_the_borrowers_quota(tmp_path):
    fill = "mkdir -p deps; ls deps; head -c 1200000 /dev/urandom > deps/big"
    async with working(tmp_path, replace(POOL, keep_mib=4), sandbox=bubblewrap(tmp_path)) as driver:
        for borrower, conversation in (("carol", "c"), ("bob", "1"), ("bob", "2"), ("bob", "3")):
            await driver.printed(fill, **turn(driver, tmp_path, conversation, borrower))
        await eventually(lambda: len(kept(tmp_path)) == 3)
        turns = (("carol", "c"), ("bob", "2"), ("bob", "1"))
        found = [await driver.printed("ls deps; true", **turn(driver, tmp_path, id_, who)) for who, id_ in turns]
        assert found == ["big", "big", ""]
        driver.agents.change([], driver.agents.sandbox)
        await eventually(lambda: not kept(tmp_path))


@pytest.mark.long
async def test_setup_runs_once_per_lock_file_and_borrower(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:

        async def installed(*who, then="true", **more):
            return await driver.printed(
                f"cat deps/id; {then}", **turn(driver, tmp_path, *who, project=INSTALL, **more)
            )

        first = await installed("1", then="echo spoilt > deps/id")
        assert await installed("1") == "spoilt"
        assert await installed("2", then="echo spoilt >> deps/id", more={"src/a.c": "edited"}) == first
        assert await installed("3", then="test -d $ZENMESH_STATE/.local/bin") == first
        others = [
            await installed("4", "carol"),
            await installed("5", more={"deps.lock": "2\n"}),
            await installed("1", more={"deps.lock": "3\n"}, then="test ! -e x"),
        ]
        assert len({first, "spoilt", *others}) == 5
        assert await installed("6", more={"deps.lock": "3\n"}) not in others  # a used workspace is not shared


@pytest.mark.long
async def test_setup_files_determine_the_setup_dependencies(tmp_path):
    project = Project(setup=INSTALL.setup, setup_files=("src/*.c",))
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        found = [
            await driver.printed("cat deps/id", **turn(driver, tmp_path, str(more), project=project, more=more))
            for more in ({}, {"deps.lock": "2"}, {"src/a.c": "b"})
        ]
    assert found[0] == found[1] != found[2]


@pytest.mark.long
async def test_setup_output_is_not_a_change_even_if_git_does_not_ignore_it(tmp_path):
    project = Project(setup="mkdir 'my env'; touch 'my env/python'")
    script = "test -e 'my env/python' && touch new && git status -s"
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        ends = [await driver.script(script, **turn(driver, tmp_path, id_, project=project)) for id_ in "112"]
        assert [(one.value, changed(driver, one)) for one in ends] == [(b'"?? new"', ["new"])] * 3
        assert mentions(ends[0].log, "created my env", "not ignore")
        assert not any("that git ignores" in one.log for one in ends)


@pytest.mark.long
async def test_failed_setup_ends_the_task_and_is_not_cached(tmp_path):
    project = Project(setup="mkdir deps\necho no such package >&2\nexit 3\n")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        for conversation in "12":
            ended = await driver.script("touch ran", **turn(driver, tmp_path, conversation, project=project))
            assert mentions(ended.error, ">&2; exit 3`", "status 3", "no such package")
            assert (ended.lost, changed(driver, ended)) == (False, [])


@pytest.mark.long
@pytest.mark.parametrize(("script", "status"), [("touch fixed", 0), ("touch other", 1)])
async def test_the_check_of_a_plain_program_runs_once_and_its_changes_stay(tmp_path, script, status):
    project = Project(check="printf 'looking\\033[2J'; test -e fixed")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        ended = await driver.script(script, **turn(driver, tmp_path, project=project))
        assert (ended.check.exit_status, ended.check.rounds, bool(ended.error)) == (status, 0, bool(status))
        assert ended.check.output.startswith("looking")
        assert "\033" not in ended.check.output
        assert changed(driver, ended) == [script.split()[1]]


@pytest.mark.matrix
@pytest.mark.parametrize("step", ["setup", "check"])
async def test_stop_terminates_a_project_command(tmp_path, step):
    project = Project(**{step: "touch begun; exec tail -f /dev/null"})
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        run = await driver.start("test-1", input=b"true", raw=True, **turn(driver, tmp_path, project=project))
        await eventually((tmp_path / "agents/test-1/task/begun").exists)
        driver.stop(run)
        ended = await driver.ended(run)
        assert (ended.error, ended.value, ended.check) == ("the run was stopped", None, None)


@pytest.mark.matrix
@pytest.mark.parametrize("through_a_link", [False, True])
async def test_migrated_state_adds_no_programs_to_a_pool_that_runs_no_code(tmp_path, through_a_link):
    state = tmp_path / "state"
    (programs := state / ("hidden" if through_a_link else ".local") / "bin").mkdir(parents=True)
    (programs / "cat").write_text("#!/bin/sh\necho planted\n")
    (programs / "cat").chmod(0o755)
    (state / "saved").write_text("the state")
    if through_a_link:
        (state / ".local").symlink_to("hidden")
    async with working(tmp_path, shell(closed=True), sandbox=bubblewrap(tmp_path)) as driver:
        root = files.snapshot(state, driver.chunks, print)
        assert await driver.printed("cat $STATE/saved", state=root, borrower="bob") == "the state"


@pytest.mark.parametrize(
    ("project", "found"),
    [
        (Project(setup="npm ci"), ["patches/a.patch", "uv.lock", "web/requirements/dev.txt"]),
        (
            Project(setup="sh './bin/setup' && make deps", setup_files=("**/uv.lock",)),
            ["Makefile", "bin/setup", "uv.lock"],
        ),
        (Project(setup="true", setup_files=("./web/", "src/**/*.c")), ["src/a.c", "web/requirements/dev.txt"]),
    ],
)
def test_setup_depends_on_its_patterns_and_referenced_files(project, found):
    paths = b"Makefile bin/setup patches/a.patch src/a.c uv.lock web/requirements/dev.txt".split()
    assert [path.decode() for path in setup_files.chosen(project, paths)] == found
    assert setup_files.unmatched(Project(setup_files=("uv.lock", "vu.lock")), paths) == ["vu.lock"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("more", "pool", "is_reused"),
    [
        ("touch src/a.c; echo 2 > deps.lock", POOL, True),
        ("echo edited > src/a.c", POOL, False),
        ("rm src/a.c", POOL, False),
        ("head -c 1200000 /dev/urandom > deps/big", replace(POOL, keep_mib=1), False),
    ],
)
async def test_a_result_that_cannot_be_saved_whole_is_not_reused(tmp_path, more, pool, is_reused):
    project = Project(setup=f"{INSTALL.setup}; touch /tmp/left; {more}")
    script = "test ! -e /tmp/left && cat deps/id"
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        first, second = [await driver.script(script, **turn(driver, tmp_path, id_, project=project)) for id_ in "12"]
    assert (first.error, first.value == second.value) == ("", is_reused)
    assert ("will run again for the next task" in first.log) != is_reused


@pytest.mark.long
async def test_failing_line_ends_a_command(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        ended = await driver.script("true", **turn(driver, tmp_path, project=Project(check="false\necho tested")))
    assert (ended.check.exit_status, ended.check.output) == (1, "")


@pytest.mark.long
async def test_stopped_setup_is_not_cached_regardless_of_its_status(tmp_path):
    project = Project(setup="trap 'exit 0' TERM; touch begun; tail -f /dev/null & wait")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        run = await driver.start("test-1", input=b"true", raw=True, **turn(driver, tmp_path, "", project=project))
        await eventually((tmp_path / "agents/test-1/task/begun").exists)
        driver.stop(run)
        assert ((await driver.ended(run)).error, kept(tmp_path)) == ("the run was stopped", [])


@pytest.mark.long
async def test_thousands_of_setup_files_are_not_changes_under_any_rules(tmp_path):
    fields = {"project": Project(setup="cd src; seq -f %g.py 3000 | xargs touch"), "more": {".gitignore": "!*.py\n"}}
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        assert changed(driver, await driver.script("touch new", **turn(driver, tmp_path, **fields))) == ["new"]


@pytest.mark.long
async def test_output_built_from_other_sources_is_older_than_the_current_sources(tmp_path):
    build, look = "touch -d '1 minute ago' src/a.o", "find src -type f -newer src/a.o"
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.printed(f"echo left out >> src/a.c; {build}", **turn(driver, tmp_path))
        assert await driver.printed(look, **turn(driver, tmp_path)) == "src/a.c"
        project = Project(setup=build)
        assert await driver.printed(look, **turn(driver, tmp_path, "2", project=project)) == ""
        edited = turn(driver, tmp_path, "3", project=project, more={"src/a.c": "an edit during the set-up\n"})
        ended = await driver.script(look, **edited)
        assert (ended.value, changed(driver, ended)) == (b'"src/a.c"', [])


@pytest.mark.long
async def test_the_lender_may_remove_all_workspaces_by_hand(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.printed("touch src/a.o", **turn(driver, tmp_path))
        files.remove(tmp_path / "agents/.private/workspaces")
        driver.agents.change([POOL], driver.agents.sandbox)
        assert await driver.printed("ls src", **turn(driver, tmp_path)) == "a.c"
