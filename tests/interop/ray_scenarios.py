"""Alice lends agents from a Ray cluster of two nodes to Bob. `test_ray.py` runs this file, in its order.

The Ray nodes see neither the swarms' homes nor the key.
"""

from __future__ import annotations

import os
import random
import shutil
import sys

import psutil
import pytest

import zenmesh
from tests.support import small_acp_agent
from tests.support.coding import KEY, repository, wait_idle
from tests.support.processes import Federation, patiently
from tests.support.ray_cluster import ADDRESS, RayCluster
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Say, ScriptedModel

PATIENCE_S = 180
OURS = ("ray::ZenmeshAgent", "lending.ray.worker", "supervisor.py", "helper.py")

# Its input is Python, whose variable `answer` is the result.
HELPER = """
import json, os, socket, urllib.request
from zenmesh.agent import agent

def ask(text):
    body = json.dumps({"model": "any", "messages": [{"role": "user", "content": text}]}).encode()
    url = os.environ["ZENMESH_MODEL_URL"] + "/v1/chat/completions"
    with urllib.request.urlopen(urllib.request.Request(url, body, {"content-type": "application/json"})) as answer:
        return json.load(answer)["choices"][0]["message"]["content"]

@agent(version="1")
def helper(task):
    exec(task.input, names := {**globals(), "task": task, "host": socket.gethostname()})
    return names.get("answer")

helper.run()
"""
POOL = {"type": "helper", "command": [sys.executable, "helper.py"], "mode": "lines", "closed": True}


@pytest.fixture(scope="module")
def homes(tmp_path_factory):
    return tmp_path_factory.mktemp("homes")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, homes):
    with RayCluster(tmp_path_factory.mktemp("ray"), hidden=[homes]) as cluster:
        cluster.start("first", "--num-cpus=1", "--num-gpus=1")
        cluster.start("second", "--num-cpus=1", "--num-gpus=1")
        yield cluster


@pytest.fixture(scope="module")
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def swarms(homes, cluster, model):
    with pytest.MonkeyPatch.context() as patch, Federation(homes) as federation:
        patch.setenv("CUDA_VISIBLE_DEVICES", "7")  # the value on the lender's machine; Ray's value must override it
        alice, _, carol = swarms = federation.form("alice", "bob", "carol")
        (homes / "key").write_text(KEY)
        access = {"key_file": str(homes / "key"), "model_url": model.url, "environment": ["CUDA_VISIBLE_DEVICES"]}
        alice.lend(**POOL, **access, engine="ray", address=ADDRESS, count=2, cpus=1, gpus=0.5)
        carol.lend(**POOL)
        for home in (alice, carol):
            (home.directory / "agents").mkdir(exist_ok=True)
            (home.directory / "agents" / "helper.py").write_text(HELPER)
            home.cli("reload")
        wait_free(alice, 2)
        yield swarms


@pytest.fixture
def bob(swarms):
    with zenmesh.connect(swarms[1].directory) as client:
        yield client


def agents(home):
    return home.call("agents")["agents"]


def wait_free(home, count):
    free = (sum(row["state"] == "free" for row in agents(home)) for _ in patiently(PATIENCE_S))
    assert count in free, f"{agents(home)}\n{home.log()}"


def wait_actors(cluster, count):
    actors = (len(cluster.processes(OURS[0])) for _ in patiently(PATIENCE_S))
    assert count in actors, cluster.processes(OURS[0])


def first_line(task):
    return next(event.text for event in task.events() if event.kind in ("stdout", "stderr"))


def test_an_agent_changes_a_repository_on_a_worker(bob, tmp_path):
    shop = repository(tmp_path / "my shop", {"cart.py": "max\n", "old.py": ""})
    (shop / "data").write_bytes(data := random.Random(1).randbytes(9 << 20))
    work = """
os.system("cd /task; sed -i s/max/sum/ cart.py; git rm -q old.py; tail -c +2 data > rest")
assert open("/dev/nvidia0", "r+b", 0).read(1)
answer = host, os.environ["CUDA_VISIBLE_DEVICES"], os.path.exists("/var")
"""
    task = bob.submit("helper", text=work, repo=shop, to="alice")
    assert task.result(PATIENCE_S) in (["first", "0", False], ["second", "0", False])
    task.apply()
    assert (shop / "cart.py").read_text() == "sum\n"
    assert (shop / "rest").read_bytes() == data[1:]
    assert not (shop / "old.py").exists()


def test_a_coding_agent_on_a_worker_gets_the_personal_files_of_each_turn(swarms, bob, cluster, tmp_path):
    alice, own = swarms[0], tmp_path / "me.md"
    command = [sys.executable, small_acp_agent.__file__]
    pool = {"type": "small", "mode": "acp", "lend_to": ["bob"], "engine": "ray", "address": ADDRESS, "cpus": 0}
    alice.lend(command=command, **pool).cli("reload")
    wait_free(alice, 3)
    swarms[1].wait_offered("small")
    shop = repository(tmp_path / "shop", {"cart.py": ""})
    conversation = zenmesh.Conversation(bob, type="small", repo=shop, personal={"instructions": own})
    for name in ("Okapi", "Ibex"):
        own.write_text(f"Call me {name}.")
        assert name in conversation.send("$ cat ~/.agents/AGENTS.md >> ~/history").result(PATIENCE_S)
    alice.cli("lend", "small", "--stop")
    wait_actors(cluster, 2)


def test_output_is_live_and_a_task_can_be_cancelled(swarms, bob):
    task = bob.submit("helper", text="print('at work'); task.sleep(600)", to="alice")
    assert first_line(task) == "at work"
    assert task.cancel()
    wait_free(swarms[0], 2)


def test_the_gateway_adds_the_key_on_the_node(bob, cluster, model):
    model.queue.append(Say("Forty-two."))
    task = bob.submit("helper", text="answer = ask('How many?')", to="alice")
    assert task.result(PATIENCE_S) == "Forty-two."
    assert task.info["usage"] == {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS}
    assert model.requests[-1].headers["authorization"] == f"Bearer {KEY}"
    assert not any(KEY in str(process.environ()) for process in cluster.processes("lending.ray.worker"))


def test_a_task_moves_between_ray_and_a_plain_node_and_back(swarms, bob):
    alice, _, carol = swarms
    work = """
task.save(answer := [*(task.saved or []), host])
print("start", len(answer))
if len(answer) < 3:
    task.sleep(600)
"""
    task = bob.submit("helper", text=work, to=["alice", "carol"])
    lines = (event.text for event in task.events())
    for start in (1, 2):
        assert f"start {start}" in lines
        info = task.refresh()
        home, other = (alice, carol) if info["swarm"] == "alice" else (carol, alice)
        wait_idle(other, "helper")  # the agent that the task has left starts anew
        assert home.cli("migrate", info["agent"], "--wait").json["state"] == "DONE"
    on_ray = [host in ("first", "second") for host in task.result(PATIENCE_S)]
    assert on_ray in ([True, False, True], [False, True, False])


def test_a_batch_outlives_a_ray_node(swarms, bob, cluster):
    wait_free(swarms[0], 2)
    work = "print(host); task.sleep(600 if host == 'second' else 0.2); answer = {}"
    tasks = [bob.submit("helper", text=work.format(number), to="alice") for number in range(20)]
    doomed = next(task for task in tasks if first_line(task) == "second")
    cluster.kill("second")
    assert [task.result(PATIENCE_S) for task in tasks] == list(range(20))
    assert len(doomed.info["attempts"]) == 2


def test_worker_without_the_sandbox_is_skipped(swarms, cluster):
    alice = swarms[0]
    cluster.start("bare", "--num-cpus=1", "--num-gpus=1", without=[os.path.realpath(shutil.which("bwrap"))])
    refusal = "not bare: it requires the closed sandbox, but bubblewrap is not installed"
    alice.wait_until(lambda _: refusal in str(agents(alice)), refusal, PATIENCE_S)
    cluster.start("third", "--num-cpus=1", "--num-gpus=1")
    wait_free(alice, 2)


def test_a_killed_bridge_is_replaced(swarms, bob, cluster):
    alice, actors = swarms[0], cluster.processes(OURS[0])
    (bridge,) = (one for one in psutil.Process(alice.process.pid).children() if ADDRESS in one.cmdline())
    bridge.kill()
    assert not psutil.wait_procs(actors, PATIENCE_S)[1]
    wait_free(alice, 2)
    assert bob.submit("helper", text="answer = 1", to="alice").result(PATIENCE_S) == 1


def test_a_plain_program_runs_through_ray_client(swarms, bob):
    alice = swarms[0]
    alice.lend(type="count", command=["wc", "-w"], engine="ray", address="ray://127.0.0.1:10001", cpus=0).cli(
        "reload"
    )
    wait_free(alice, 3)
    assert bob.submit("count", text="one two three").result(PATIENCE_S) == 3


def test_tasks_continue_after_the_head_restarts(swarms, bob, cluster):
    work = "print(answer := host); task.sleep(0 if host == 'new' else 600)"
    task = bob.submit("helper", text=work, to="alice")
    first_line(task)
    cluster.kill_all()
    cluster.start("new", "--num-cpus=2", "--num-gpus=1")
    assert task.result(2 * PATIENCE_S) == "new"
    # Ray Client tries its lost head for 30 s. Meanwhile its agent counts as free, and may get this task.
    assert bob.submit("count", text="one two").result(2 * PATIENCE_S) == 2
    wait_free(swarms[0], 3)
    wait_actors(cluster, 3)  # none runs on a cluster that Ray started by itself


def test_nothing_outlives_the_node(swarms, bob, cluster):
    alice = swarms[0]
    assert first_line(bob.submit("helper", text="print('busy'); os.system('sleep 600')", to="alice")) == "busy"
    wait_actors(cluster, 3)
    helpers = psutil.Process(alice.process.pid).children()
    alice.kill()
    assert any(not cluster.processes(*OURS, "sleep 600") for _ in patiently(PATIENCE_S))
    assert not psutil.wait_procs(helpers, PATIENCE_S)[1]
    left = {path.name.partition("@")[0] for path in cluster.directory.glob("*/.cache/zenmesh-ray/workers/*")}
    assert "second" in left, "a machine that died could not remove its files"
    assert "new" not in left
