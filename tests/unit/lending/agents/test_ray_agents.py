"""Tests of Ray agents, with a plain socket between the node and the worker. tests/interop uses real Ray."""

from __future__ import annotations

import json
import shlex
import sys
import threading
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
import trio.testing

from bootstrap.home.config import load_config
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    AnswerCall,
    CheckDependencies,
    DeleteKept,
    DependenciesChecked,
    DropRun,
    Engine,
    KeptDeleted,
    Pool,
    PoolsChanged,
    RunCall,
    RunEnded,
    RunOutput,
    RunProgress,
    RunUsage,
    ThawRun,
)
from lending.ray import agent, channel, cluster, worker
from lending.ray.messages import READ_BYTES, Placed, Queued, decode, encode
from lending.ray.scratch import scratch_directory
from lending.sandbox.sandbox import Sandbox
from tests.support.agents import bubblewrap, eventually, shell, speaker, working
from tests.support.coding import KEY, repository
from tests.support.outcomes import mentions
from tests.support.scripted_model import INPUT_TOKENS, Raw, ScriptedModel
from tests.unit.lending.agents.test_deleting import holders
from wire.errors import ConfigError
from zenmesh import files

WAITER = """
for line in heard():
    if line["op"] == "task": say("progress", task=line["id"], value=0.5)
    if line["op"] == "drain": break
"""
ASK = f"""{shlex.quote(sys.executable)} -S -c '
import json, os, urllib.request
body = json.dumps(dict(model="any", messages=[dict(role="user", content="long " * 200_000)])).encode()
urllib.request.urlopen(os.environ["ZENMESH_MODEL_URL"] + "/v1/chat/completions", body).read()'
"""


@pytest.fixture
def on_workers(tmp_path, monkeypatch):
    """Return a function that runs a pool on fake Ray workers.

    `driver.actors` has each one's request and cancel scope.
    """
    monkeypatch.setenv("ZENMESH_RAY_DIR", str(tmp_path / "ray"))
    actors = []

    async def actor(stream):
        async with stream:
            with trio.CancelScope() as scope, scratch_directory() as directory:
                if request := await stream.receive_some(READ_BYTES):
                    actors.append((decode(request)[0], scope))
                    await stream.send_all(encode(Queued()) + encode(Placed(f"node{len(actors)}", "far")))
                    await worker.serve(stream, directory)

    @asynccontextmanager
    async def start(pool, sandbox=None):
        async def connect(_):
            mine, its = map(trio.SocketStream, trio.socket.socketpair())
            nursery.start_soon(actor, its)
            return mine

        monkeypatch.setattr(cluster.Cluster, "connect", connect)
        pool = replace(pool, engine=Engine.RAY)
        async with trio.open_nursery() as nursery, working(tmp_path, pool, sandbox=sandbox) as driver:
            driver.actors = actors
            yield driver
        assert not list(tmp_path.glob("ray/workers/*"))

    return start


@pytest.mark.long
async def test_state_large_output_and_the_log_reach_the_node(on_workers, tmp_path):
    async with on_workers(shell(count=2)) as driver:
        script = "echo $ZENMESH_AGENT | tee $STATE/name >&2; head -c 3000000 /dev/zero"
        first = await driver.script(script, "test-2", conversation="c")
        assert b"".join(files.read_file(first.output_files, driver.chunks)) == bytes(3_000_000)
        assert await driver.printed("cat $STATE/name", "test-1", state=first.state) == "test-2"
        await eventually(lambda: "\ntest-2\n" in (tmp_path / "agents" / "test-2.log").read_text())
        driver.order(CheckDependencies(check=b"c", type="test", dependencies=("program:sh", "program:none-such")))
        assert (await driver.heard(DependenciesChecked)).missing == ("program:none-such",)


async def test_a_worker_deletes_its_copies_of_a_conversation(on_workers, tmp_path):
    async with on_workers(shell()) as driver:
        for name in ("one", "other"):
            sent = files.pack_file("file", f"file-of-{name}".encode(), driver.chunks)
            await driver.script("tr a-z A-Z < file > $STATE/said", files=sent, borrower="bob", conversation=name)
        for name in ("one", "other"):
            assert holders(tmp_path / "ray", f"FILE-OF-{name.upper()}")
            done = False
            while not done:
                driver.order(DeleteKept(borrower="bob", conversations=frozenset([name])))
                done = (await driver.heard(KeptDeleted)).done
            assert not holders(tmp_path / "ray", f"file-of-{name}") + holders(tmp_path / "ray", f"OF-{name.upper()}")
        assert (await driver.printed("cat file", files=sent), len(driver.actors)) == ("file-of-other", 1)


async def test_the_agent_is_free_again_after_files_that_never_arrive(on_workers):
    async with on_workers(shell()) as driver:
        assert (await driver.script("true", files=bytes(32))).lost
        await driver.heard(AgentReady)
        driver.stop(run := driver.begin("test-1", files=bytes(32)))
        assert (await driver.ended(run)).error == "the run was stopped before it finished"
        await driver.heard(AgentReady)


@pytest.mark.long
async def test_calls_of_a_task_reach_the_node(on_workers):
    script = (
        f"""{shlex.quote(sys.executable)} -c 'import zenmesh; print(zenmesh.connect().call("memory/get")["step"])'"""
    )
    async with on_workers(shell()) as driver:
        for step in (b"1", b"2"):
            run = await driver.start("test-1", input=script.encode(), raw=True, calls=True)
            call = await driver.heard(RunCall, run=run, operation="memory/get")
            driver.order(AnswerCall(run=run, call=call.call, result=b'{"step": %s}' % step))
            assert json.loads((await driver.ended(run)).value) == int(step)


@pytest.mark.long
async def test_the_node_limits_and_counts_tokens_also_of_a_lost_worker(on_workers, tmp_path):
    bubblewrap()
    (key := tmp_path / "key").write_text(KEY)
    with ScriptedModel(KEY) as model:
        async with on_workers(
            shell(closed=True, model_api="openai", model_url=model.url, key_file=str(key))
        ) as driver:
            assert (await driver.script(ASK * 2 + "sleep 600", max_tokens=10)).out_of_tokens
            model.queue.append(Raw(401))
            assert (await driver.script(ASK)).trouble

            run = await driver.start("test-1", input=f"{ASK}sleep 600".encode(), raw=True)
            await driver.heard(RunUsage, run=run, input_tokens=INPUT_TOKENS)
            driver.actors[0][1].cancel()
            assert (await driver.ended(run)).lost

            key.unlink()
            assert mentions((await driver.script(ASK)).error, "cannot read", "API key")


@pytest.mark.long
async def test_an_open_pool_reaches_the_nodes_gateway_with_its_token(on_workers):
    with ScriptedModel() as model:
        async with on_workers(shell(model_api="openai", model_url=model.url)) as driver:
            ask = """curl -so /dev/null -w '%{http_code} ' $OPENAI_BASE_URL/chat/completions -d '{"model": "m"}'"""
            assert await driver.printed(f'{ask}; {ask} -H "authorization: Bearer $OPENAI_API_KEY"') == "401 200 "


@pytest.mark.long
async def test_the_known_project_follows_the_lender(on_workers, tmp_path):
    bubblewrap()
    project = repository(tmp_path / "project", {"old": "", "secret": "", ".gitignore": "secret"})
    async with on_workers(shell(closed=True, knows=str(project))) as driver:
        assert await driver.printed("ls /knows") == "old"
        (project / "old").rename(project / "new")
        assert await driver.printed("ls /knows") == "new"


@pytest.mark.long
async def test_reload_makes_a_worker_without_a_sandbox_check_again(on_workers, monkeypatch):
    monkeypatch.setattr(worker, "find_sandbox", lambda *_: Sandbox(problem="it has none"))
    async with on_workers(shell()) as driver:
        assert await driver.printed("echo one") == "one"
        driver.agents.change(driver.agents.pools, driver.agents.sandbox)
        await driver.heard(AgentGone)
        assert (await driver.printed("echo two"), len(driver.actors)) == ("two", 2)


@pytest.mark.long
@pytest.mark.sandbox
async def test_an_agent_that_waits_for_a_worker_is_not_failing(on_workers):
    async with on_workers(shell()) as driver:
        reports = [await driver.heard(AgentGone) for _ in range(3)]
    assert mentions(reports[1].reason, "Ray worker with room")
    assert {report.code for report in reports} == {"agent_starting"}


@pytest.mark.sandbox  # every reload restarts a worker that has no sandbox
async def test_a_reload_sends_the_program_only_if_it_changed(on_workers, tmp_path):
    (program := tmp_path / "agents" / "say.sh").parent.mkdir()
    program.write_text("echo one")
    async with on_workers(Pool(type="test", command=("sh", str(program)), readable=(str(program),))) as driver:
        assert await driver.printed("") == "one"
        driver.agents.change(driver.agents.pools, driver.agents.sandbox)
        assert await driver.printed("") == "one"
        program.write_text("echo two")
        driver.agents.change(driver.agents.pools, driver.agents.sandbox)
        assert (await driver.heard(AgentGone)).code == "agent_restarting"
        assert await driver.printed("") == "two"
        assert len(driver.actors) == 2


@pytest.mark.long
async def test_tasks_that_crash_their_worker_do_not_pause_the_pool(on_workers, monkeypatch):
    monkeypatch.setattr(agent.Backoff, "FIRST_S", 3600.0)
    async with on_workers(speaker(WAITER)) as driver:
        for _ in range(2):
            run = await driver.start("test-1")
            await driver.heard(RunProgress, run=run)
            driver.actors[-1][1].cancel()
            assert (await driver.ended(run)).lost
        await driver.heard(AgentReady)


@pytest.mark.long
@pytest.mark.parametrize(("order", "ends"), [(DropRun, []), (ThawRun, [True])])
async def test_a_frozen_run_can_move_on_after_its_worker_is_lost(on_workers, order, ends):
    async with on_workers(speaker(WAITER)) as driver:
        run = await driver.start("test-1")
        await driver.heard(RunProgress)
        checkpoint = await driver.freeze(run)
        driver.actors[0][1].cancel()
        await eventually(lambda: not driver.agents.on_ray("test"))
        driver.order(order(run=run))
        await driver.heard(RunProgress, run=await driver.start("test-1", checkpoint=checkpoint))
        assert [report.lost for report in driver.history if isinstance(report, RunEnded)] == ends


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("SCHEMA", "older", "its Ray worker runs a different version of zenmesh"),
        (
            "find_sandbox",
            lambda *_: Sandbox(problem="it has none"),
            "it requires the closed sandbox, but it has none",
        ),
    ],
)
async def test_an_unfit_worker_is_avoided(on_workers, monkeypatch, name, value, reason):
    monkeypatch.setattr(worker, name, value)
    async with on_workers(shell(runs_code=True)) as driver:
        await driver.heard(AgentGone, reason=f"far: {reason}")
        await driver.heard(AgentGone, reason=f"far: {reason}")
        assert driver.actors[1][0].avoid == ("node1",)
        assert not any(isinstance(report, AgentReady) for report in driver.history)


async def test_without_ray_the_agent_says_what_to_install(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", None)
    async with working(tmp_path, shell(engine=Engine.RAY)) as driver:
        await driver.heard(AgentGone, reason="Ray is not installed: install zenmesh with the `ray` extra")


@pytest.mark.long
async def test_all_agents_report_why_the_bridge_failed_and_ray_has_no_side_effects(tmp_path, monkeypatch):
    (tmp_path / "ray.py").write_text("""import os
def init(**_):
    said = "uploads={RAY_ENABLE_UV_RUN_RUNTIME_ENV} starts={RAY_ENABLE_AUTO_CONNECT}".format_map(os.environ)
    raise ConnectionError(os.linesep.join(["Traceback (most recent call last):", "  File", said, ""]))
""")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    async with working(tmp_path, shell(engine=Engine.RAY, address="auto", count=3)) as driver:
        reason = "the Ray cluster at auto cannot be used: uploads=0 starts=0"
        assert len({(await driver.heard(AgentGone, reason=reason)).agent for _ in range(3)}) == 3


async def test_key_in_the_program_directory_is_not_sent(on_workers, tmp_path):
    (project := tmp_path / "project").mkdir()
    (key := project / ".env").write_text(KEY)
    (program := tmp_path / "agents" / "bot").parent.mkdir()
    program.symlink_to(project)
    async with on_workers(shell(readable=(str(program),)), Sandbox(hidden=(key,))) as driver:
        await driver.heard(
            AgentGone,
            reason=(
                f"agents/bot contains {key}, which would be sent to the Ray workers: move it out of that directory"
            ),
        )
        assert (driver.actors, len(driver.chunks)) == ([], 0)


@pytest.mark.long
async def test_a_worker_reports_only_on_its_own_agent(on_workers, monkeypatch):
    others = [PoolsChanged(pools=()), RunEnded(run="other"), AgentGone(agent="other-1", reason="")]
    others.append(RunUsage(run="r1", input_tokens=0, output_tokens=0))
    monkeypatch.setattr(worker.Worker, "_report", lambda self, own: [*map(self._channel.send, [*others, own])])
    async with on_workers(shell()) as driver:
        assert await driver.printed("echo done") == "done"
        assert not [report for report in driver.history if report in others or "other" in str(report)]


@pytest.mark.long
async def test_a_worker_that_does_not_stop_a_task_is_replaced(on_workers, monkeypatch):
    monkeypatch.setattr(agent, "STUCK_S", 0)
    monkeypatch.setattr(worker.Worker, "_take", lambda *_: None)
    async with on_workers(shell()) as driver:
        driver.stop(run := await driver.start("test-1"))
        assert (await driver.ended(run)).error == "the run was stopped before it finished"
        await driver.heard(AgentReady)
        assert len(driver.actors) == 2


async def test_a_worker_ends_only_after_its_threads(tmp_path, monkeypatch, nursery):
    release, ended = threading.Event(), trio.Event()
    monkeypatch.setattr(worker.Worker, "run", lambda _: in_thread(release.wait))

    async def serve(task_status):
        with trio.CancelScope() as scope:
            task_status.started(scope)
            await worker.serve(trio.testing.memory_stream_pair()[0], tmp_path)
        ended.set()

    scope = await nursery.start(serve)
    await trio.testing.wait_all_tasks_blocked()
    scope.cancel()
    await trio.testing.wait_all_tasks_blocked()
    assert not ended.is_set()
    release.set()
    await ended.wait()


async def test_live_output_does_not_pile_up_behind_a_slow_link(tmp_path, nursery):
    mine, its = trio.testing.lockstep_stream_pair()
    far, heard = worker.Worker(its, tmp_path, nursery), []
    output = RunOutput(run="r", lines=(("stdout", "x" * (channel.BACKLOG_BYTES // 2)),))
    for report in [output] * 9 + [RunProgress(run="r", permille=1)]:
        far._report(report)
    nursery.start_soon(far.run)
    nursery.start_soon(channel.Channel(mine, None).run, heard.append, None)
    await eventually(lambda: RunProgress in map(type, heard))
    assert [report.lines for report in heard[:3]] == [output.lines, output.lines, (("stderr", worker.TOO_FAST),)]
    assert isinstance(heard[3], RunProgress)
    far._report(output)
    await eventually(lambda: heard[-1] == output)


def test_a_worker_removes_the_files_of_dead_workers_only(tmp_path, monkeypatch):
    monkeypatch.setenv("ZENMESH_RAY_DIR", str(tmp_path))
    with scratch_directory() as first:
        first.with_name(f"{first.name}-dead").mkdir()
        with scratch_directory() as second:
            assert set(first.parent.iterdir()) == {first, second}


def test_a_report_may_quote_a_name_that_is_not_utf8():
    assert decode(encode(RunEnded(run="r", error="a\udcff", value=b"1")))[0] == RunEnded(
        run="r", error="a?", value=b"1"
    )


@pytest.mark.parametrize(
    ("lines", "field"),
    [
        ('engine = "dask"', "engine"),
        ('engine = "ray"', "address"),
        ('engine = "ray"\naddress = "local"', "address"),
        ('engine = "ray"\naddress = "auto"\ngpus = 1.5', "gpus"),
        ('engine = "ray"\naddress = "auto"\nmode = "lines"\nstandby = 1', "standby"),
        ("gpus = 1", "gpus"),
    ],
)
def test_wrong_settings_name_their_field(tmp_path, lines, field):
    (file := tmp_path / "config.toml").write_text(
        f'swarm = "aa"\nproject = "pp"\n[[agents]]\ntype = "tt"\ncommand = ["cat"]\n{lines}'
    )
    with pytest.raises(ConfigError, match=rf"agents\[tt\]\.{field}"):
        load_config(file)
