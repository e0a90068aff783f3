"""A check says on which files it ran, and what else was there."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from lending.agents.run import setup_files
from lending.protocol.effects.agent_io import Check, CheckedTree, Project, check_shown
from tests.support.agents import bubblewrap, working
from tests.support.outcomes import mentions
from tests.support.trees import write
from tests.unit.lending.agents.test_workspaces import POOL, changed, turn
from zenmesh.common.manifest import encode, read_root
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.lender.left_behind import summary


def returned(driver, order, ended):
    """Return the id of the tree that came back."""
    return tree_id(order["files"], edits_of(SentTree(order["files"], driver.chunks), ended.files, driver.chunks))


@pytest.mark.long
async def test_check_identifies_the_returned_tree(tmp_path):
    project = Project(setup="touch a.o", check="touch report src/a.c")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        order = turn(driver, tmp_path, project=project)
        ended = await driver.script("echo b > src/b.c; rm src/a.c; echo c > src/a.c", **order)
        assert (ended.check.passed_on, ended.check.tree.edited) == (returned(driver, order, ended), ())
        assert ended.check.tree.setup
        unasked = await driver.script("echo b > src/b.c; echo c > src/a.c", **order | {"want_files": False})
        assert unasked.check.passed_on == ended.check.passed_on


@pytest.fixture
async def driver(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        yield driver


@pytest.fixture
def work(driver, tmp_path):
    """Run a script as the agent of a turn with these commands, and return how it ended."""

    async def work(script, conversation="one", more=(), changes=None, **commands):
        order = turn(driver, tmp_path, conversation, more=more, project=Project(**commands), changes=changes)
        return await driver.script(script, **order)

    return work


@pytest.mark.long
async def test_check_reports_files_that_the_agent_left_outside_the_tree_in_any_turn(work):
    commands = {"setup": "mkdir deps; echo 1 > deps/lib; touch kept.o", "check": "true"}
    script = "echo 2 > deps/lib; touch src/a.o; git init -q inner; touch inner/a; mkdir -p $XDG_BIN_HOME; "
    await work(script + "touch $XDG_BIN_HOME/tool", setup=commands["setup"])
    ended = await work("true", **commands)
    assert ended.check.tree.beside == ("/home/agent/.local/bin", "deps", "inner/.git", "src/a.o")
    assert "inner/.git" in ended.log
    assert (await work("true", "two", **commands)).check.tree.beside == ()  # with a copy of the saved result
    assert (await work("true", "two", check="true")).check.tree.beside == ("deps", "kept.o")


@pytest.mark.long
async def test_caches_reports_and_check_output_are_not_attributed_to_the_agent(work):
    fields = {
        "more": {".gitignore": "deps\n*.o\n__pycache__\ntarget\n.coverage\n"},
        "setup": "mkdir -p deps/bin; echo same > deps/bin/tool",
        "check": "test ! -e src/__pycache__; test ! -e made.o; touch made.o; date +%N > deps/log",
    }
    script = (
        "mkdir -p src/__pycache__ deps/__pycache__ target .pytest_cache $CARGO_HOME; echo same > deps/bin/tool; "
        "touch src/__pycache__/a deps/__pycache__/b target/CACHEDIR.TAG .coverage $CARGO_HOME/crate; "
        "echo '*' > .pytest_cache/.gitignore"
    )
    for _ in range(2):
        ended = await work(script, **fields)
        assert (ended.error, ended.check.tree.beside) == ("", ())


@pytest.mark.long
async def test_check_runs_without_temporary_files_and_empty_directories(work):
    check = "test ! -e /tmp/left; test ! -e src; test ! -e new; test -d logs; touch report"
    for _ in range(2):
        ended = await work("touch /tmp/left; rm src/a.c; mkdir -p new/a", setup="mkdir logs", check=check)
        assert (ended.error, ended.check.tree.beside) == ("", ())
    assert "runs without new\n" in ended.log
    assert "new files created by the check (report): left out" in ended.log


@pytest.mark.long
async def test_a_check_that_edits_files_runs_again_on_them(driver, work, tmp_path):
    order = turn(driver, tmp_path, project=Project(check="echo formatted > src/a.c"))
    ended = await driver.script("true", **order)
    assert (ended.check.passed_on, ended.check.tree.edited) == (returned(driver, order, ended), ())
    assert (await work("true", check="grep -qx a src/a.c; echo broken > src/a.c")).check.exit_status == 1
    assert (await work("true", check="echo more >> src/a.c")).check.tree.edited == ("src/a.c",)


@pytest.mark.long
async def test_check_gets_a_fresh_setup_of_the_agents_dependencies(work):
    setup = "test ! -e mine.o; mkdir deps; for one in $(cat *.lock); do touch deps/$one; done"
    ended = await work("echo 2 > deps.lock; touch mine.o deps/own", setup=setup, check="ls deps *.o")
    assert (ended.check.output.split(), ended.check.tree.beside) == (["mine.o", "deps:", "2"], ("mine.o",))
    assert mentions(ended.log, "setup again", "deps.lock")
    assert "setup replaced deps," in ended.log
    added = await work("echo 3 > new.lock", changes=ended.files, setup=setup, check="ls deps")
    assert (added.check.output.split(), added.log.count("running the setup again")) == (["2", "3"], 1)


@pytest.mark.long
async def test_setup_broken_by_the_agent_fails_the_check_and_keeps_the_last_result(work):
    commands = {"setup": "mkdir deps; grep 1 deps.lock > deps/lib", "check": "true"}
    ended = await work("echo 2 > deps.lock", **commands)
    assert (ended.check.exit_status, ended.error.startswith("the setup `mkdir")) == (1, True)
    assert (await work("cat deps/lib")).value == b"1"


@pytest.mark.long
async def test_setup_that_edits_its_lock_file_runs_once(work):
    ended = await work("true", setup="echo more >> deps.lock", check="cat deps.lock")
    assert ended.check.output == "1\nmore"


@pytest.mark.long
async def test_file_in_a_setup_directory_is_returned_or_reported(driver, work):
    setup = "mkdir -p db/migrations env; touch env/python"
    for conversation in "112":
        ended = await work("touch db/migrations/1.sql env/mine", conversation, setup=setup)
        assert "db/migrations/1.sql" in changed(driver, ended)
        assert "the setup created (env): left out" in ended.log
    assert "left out" not in (await work("true", "3", setup=setup)).log


@pytest.mark.long
async def test_cached_setup_does_not_hide_the_file_of_an_earlier_step(driver, work):
    setup = "mkdir -p env; touch env/python"
    await work("true", "1", setup=setup)
    earlier = await work("mkdir env; touch env/mine", "2")
    assert changed(driver, await work("true", "3", changes=earlier.files, setup=setup)) == ["env", "env/mine"]


@pytest.mark.long
async def test_setup_is_not_reused_under_different_rules(driver, tmp_path):
    project = Project(setup="mkdir deps; cp src/* deps")
    first = turn(driver, tmp_path, "1", more={"src/secret": "s"}, project=project)
    assert await driver.printed("ls deps", **first) == "a.c\nsecret"
    ended = await driver.script("true", **first | {"conversation": "2"})
    assert mentions(ended.log, "same rules", "deps.lock, src/a.c, src/secret")
    copying = Project(setup="cp -r src deps")
    await driver.printed("true", **first | {"project": copying})
    await driver.printed("true", **first | {"project": copying, "conversation": "3"})
    for conversation in "14":
        order = turn(driver, tmp_path, conversation, project=copying)
        root = replace(read_root(driver.chunks.get(order["files"])), rules=b"without the secret")
        assert await driver.printed("ls deps", **order | {"files": driver.chunks.put(encode(root))}) == "a.c"


@pytest.mark.parametrize(
    ("setup", "found"),
    [
        ("cd api && pip install -r dev.txt", "api/dev.txt base.txt pins.txt real.txt"),
        ('sh "$PWD/bin/setup"', "bin/setup tools.list"),
        ("make -C api", "api/Makefile pins.txt real.txt"),
        ("cat ./*.list", "tools.list"),
    ],
)
def test_setup_depends_on_transitively_referenced_files(tmp_path, setup, found):
    texts = {
        "api/dev.txt": "-r ../base.txt\n",
        "api/Makefile": "all: main.c\n\tpip install -c pins.txt\n",
        "base.txt": "--constraint=pins.txt\n-r api/dev.txt\n",
        "bin/setup": "#!/usr/bin/env bash\nxargs install < tools.list\n",
        **dict.fromkeys(["real.txt", "tools.list", "main.c"], ""),
    }
    write(tmp_path, texts)
    (tmp_path / "pins.txt").symlink_to("real.txt")
    inputs = setup_files.inputs(tmp_path, Project(setup=setup), [b"pins.txt", *map(str.encode, texts)])
    assert b" ".join(sorted(inputs)).decode() == found


def test_only_a_check_that_passed_has_warnings_and_they_are_plain_text():
    tree = CheckedTree("id", beside=(".env", "a\n\x1b[2J"), edited=("VERSION",))
    beside, edited, pipeline = check_shown("pytest | tee log", Check(0, "", tree=tree))["warnings"]
    assert (".env, a\\n\\x1b[2J." in beside, "VERSION" in edited, "| tee" in pipeline) == (True, True, True)
    assert check_shown("pytest | tee log", Check(1, "", tree=tree))["warnings"] == []
    assert check_shown("pytest", Check(0, ""))["warnings"] == []


def test_caches_do_not_crowd_out_the_name_of_an_ignored_file():
    assert "(src/local.py, .0_cache," in summary([*(b".%d_cache" % number for number in range(9)), b"src/local.py"])


@pytest.mark.long
async def test_caches_and_ignored_setup_files_are_not_attributed_to_the_agent(work):
    commands = {"setup": "mkdir deps; echo 1 > deps/lib", "more": {".gitignore": "deps\n__pycache__\n*.o\n"}}
    tests = "mkdir -p __pycache__ .pytest_cache; touch __pycache__/a.pyc; echo '*' > .pytest_cache/.gitignore"
    for conversation in "112":
        assert "left out" not in (await work(tests, conversation, check=tests, **commands)).log
    log = (await work(f"{tests}; echo 22 > deps/lib; touch a.o", **commands)).log
    assert "new files that git ignores (a.o): left out" in log
    assert "the setup created (deps): left out" in log


@pytest.mark.long
async def test_reused_setup_lists_the_manifests_of_many_packages_once(work):
    more = {f"{place}package.json": "{}" for place in ("", "apps/a/", "apps/b/")}
    *_, ended = [await work("true", conversation, more, setup="true") for conversation in "12"]
    assert "same deps.lock, package.json (2 more" in ended.log


@pytest.mark.long
async def test_a_check_names_the_settings_that_the_agent_put_into_its_home(work):
    commands = {"setup": "echo mine > /home/agent/.npmrc", "check": "true"}
    script = "cd /home/agent; mkdir -p .config/ruff; touch .config/ruff/ruff.toml .pylintrc history"
    ended = await work(script, **commands)
    assert ended.check.tree.beside == ("/home/agent/.config/ruff", "/home/agent/.pylintrc")
    assert (await work("true", "two", **commands)).check.tree.beside == ()


@pytest.mark.long
async def test_git_lists_the_new_files_of_the_agent_to_a_check(work):
    ended = await work("echo BAD > new.c", check="! git grep -q BAD")
    assert ended.check.exit_status == 1
    ended = await work("rm src/a.c; touch src/b.c", "two", check="git ls-files src")
    assert (ended.check.exit_status, ended.check.output) == (0, "src/b.c")
