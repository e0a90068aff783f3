"""A project's services run alongside the setup, the turn and the check, and stop with them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from lending.coding.projects.works_on import project_in
from lending.protocol.effects.agent_io import Mode, Project, RunProgress, Service
from tests.support.agents import bubblewrap, shell, speaker, working
from tests.support.outcomes import mentions
from tests.unit.lending.agents.test_warm import talking
from tests.unit.lending.agents.test_workspaces import POOL, changed, turn
from zenmesh.errors import UsageError

# It writes its rows only when it is asked to end, as a database does.
STORE = Service(
    "db",
    "cd $SERVICE_DATA; touch rows; cp rows /tmp/rows; trap 'cp /tmp/rows rows; exit' TERM; touch /tmp/up; "
    "while :; do sleep 1 & wait; done",
    "test -e /tmp/up",
)
BROKEN = Service("db", "echo first; echo 'no such port' >&2; exit 3", "false")


@pytest.fixture
async def driver(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        yield driver


@pytest.mark.long
async def test_turn_and_check_each_start_with_the_setup_data(driver, tmp_path):
    project = Project(setup="echo table >> /tmp/rows", check="cat /tmp/rows", services=(STORE,))
    for conversation in ("one", "one", "two"):
        order = turn(driver, tmp_path, conversation, project=project)
        ended = await driver.script("echo row >> /tmp/rows; echo $(cat /tmp/rows)", **order)
        assert (ended.value, ended.check.output, ended.check.tree.beside) == (b'"table row"', "table", ())
        assert (changed(driver, ended), ended.state) == ([], None)
    assert "reused the setup result" in ended.log


@pytest.mark.long
async def test_service_can_depend_on_the_setup_and_an_earlier_service(driver, tmp_path):
    web = Service("web", "cat deps/page /tmp/rows > /tmp/page; exec sleep 99", "test -s /tmp/page", after_setup=True)
    project = Project(setup="mkdir deps; echo page > deps/page", services=(STORE, web))
    assert await driver.printed("cat /tmp/page", **turn(driver, tmp_path, project=project)) == "page"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("service", "said"),
    [
        (BROKEN, "the service db exited with status 3: no such port"),
        (replace(BROKEN, command="echo first"), "must keep running in the foreground: first"),
        (Service("db", "echo first; sleep 99", "sleep 99", timeout_s=2), "was not ready after 2 s"),
    ],
    ids=["exits", "forks", "hangs"],
)
async def test_a_service_that_fails_shows_its_log(driver, tmp_path, service, said):
    order = turn(driver, tmp_path, project=Project(setup="echo began", services=(service,)))
    ended = await driver.script("true", **order)
    assert said in ended.error
    assert "first" in ended.log
    assert "began" not in ended.log


async def test_services_count_against_the_limits(tmp_path):
    many = Service("db", "for n in $(seq 40); do sleep 99 & done; wait", "false")
    async with working(tmp_path, shell(closed=True, max_processes=20), sandbox=bubblewrap(tmp_path)) as driver:
        ended = await driver.script("true", **turn(driver, tmp_path, project=Project(services=(many,))))
    assert "more than 20 processes" in ended.error


@pytest.mark.long
async def test_json_lines_agent_has_the_services_during_its_turn(tmp_path):
    pool = shell(Mode.LINES, closed=True, runs_code=True)
    web = Service("web", "cp deps/page /tmp; exec sleep 99", "cmp deps/page /tmp/page", after_setup=True)
    setup = "echo table >> /tmp/rows; mkdir deps; echo page > deps/page"
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        mounted = await driver.printed("ls /tmp")  # Python and zenmesh may be installed below it
        failed = await driver.script("true", **turn(driver, tmp_path, "one", project=Project(services=(BROKEN,))))
        assert mentions(failed.error, "service db", "status 3", "no such port")
        assert not failed.lost
        order = turn(driver, tmp_path, "two", project=Project(setup, check="cat /tmp/rows", services=(STORE, web)))
        ended = await driver.script("echo row >> /tmp/rows; echo $(cat /tmp/rows /tmp/page)", **order)
        assert (ended.value, ended.check.output) == (b'"table row page"', "table")
        assert await driver.printed("ls /tmp") == mounted


@pytest.mark.long
async def test_a_run_that_has_moved_has_its_services_and_its_check(tmp_path):
    code = """
for line in heard():
    if line["op"] == "task" and line["resume"]: say("result", task=line["id"], value=open("/tmp/rows").read())
    elif line["op"] == "task":
        open(line["dir"] + "/work", "w").write("begun")
        say("progress", task=line["id"], value=0.5)
"""
    project = Project("echo table >> /tmp/rows; mkdir deps; touch deps/a", services=(STORE,))
    project = replace(project, check="cat /tmp/rows work")
    pool = speaker(code, closed=True, runs_code=True, count=2)
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        order = turn(driver, tmp_path, project=project)
        run = await driver.start("test-1", **order)
        await driver.heard(RunProgress, run=run, permille=500)
        order |= {"files": None, "checkpoint": await driver.freeze(run)}
        ended = await driver.ended(await driver.start("test-2", **order))
        assert not ended.error
        assert (ended.value, ended.check.output) == (b'"table\\n"', "table\nbegun")
        assert changed(driver, ended) == ["work"]


@pytest.mark.long
async def test_without_a_sandbox_another_server_is_not_mistaken_for_the_service(tmp_path):
    project = Project(setup="echo began", services=(Service("db", "sleep 99", "true"),))
    async with working(tmp_path, shell(runs_code=True)) as driver:
        ended = await driver.script("true", **turn(driver, tmp_path, project=project))
    assert "using its port" in ended.error
    assert "began" not in ended.log


@pytest.mark.long
async def test_a_coding_agent_has_the_services_for_each_turn_and_stays_warm(tmp_path):
    # Like PostgreSQL, it starts a session of its own for a client. That is no background command of the agent.
    command = "rm -f /tmp/ask /tmp/served; touch $SERVICE_DATA/up; until [ -e /tmp/ask ]; do sleep 0.05; done; "
    service = Service(
        "db", command + "setsid sh -c 'echo $$ | tee -a /tmp/all > /tmp/served; sleep 99'", "test -e $SERVICE_DATA/up"
    )
    ask = "$ touch /tmp/ask; until [ -s /tmp/served ]; do sleep 0.05; done; "
    ask += "for pid in $(cat /tmp/all); do kill -0 $pid && echo lives || echo gone; done 2>/dev/null | xargs > seen"
    async with talking(tmp_path) as talk:
        assert await talk.turn(ask, project=Project(services=(service,))) == "lives"
        assert b"services are already running" in talk.last[1].value
        assert await talk.turn(ask, project=Project(services=(service,))) == "gone lives"
        assert not talk.last[1].warning


@pytest.mark.long
async def test_a_broken_service_fails_a_new_task_and_a_later_turn_can_fix_it(tmp_path):
    async with talking(tmp_path) as talk:
        failed = await talk.driver.ended(await talk.start("hello", project=Project(services=(BROKEN,))))
        assert mentions(failed.error, "service db", "status 3", "no such port")
        await talk.turn(conversation="two")
        await talk.turn(conversation="two", project=Project(services=(BROKEN,)))
        assert b"no such port" in talk.last[1].value


def test_the_file_names_services_in_their_order():
    text = b'[services.b]\ncommand = "x"\nready = "y"\n[services.a]\ncommand = "z"\nready = "y"\ntimeout_s = 5'
    assert project_in(text, pytest.fail).services == (Service("b", "x", "y"), Service("a", "z", "y", 5))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('services = ["redis"]', "a table for each service"),
        ('[services]\ndb = "redis-server"', "'db' is not a service"),
        ('[services.db]\ncommand = "x"', "services.db.ready must be a quoted command"),
        ('[services.db]\ncomand = "x"', "did you mean command"),
        ('[services.db]\ncommand = "x"\nready = "y"\ncheck = "z"', "above the first table"),
        ('[services."../db"]\ncommand = "x"\nready = "y"', "invalid service name"),
        ('[services.db]\ncommand = "x \u2013p"\nready = "y"', "services.db.command contains .*en dash"),
    ],
    ids=range(7),
)
def test_invalid_service_definition_is_reported(text, said):
    with pytest.raises(UsageError, match=said):
        project_in(text.encode(), pytest.fail)
