"""Hives of the real claude-flow 2 and ruflo work together through their own commands. Only the model is scripted."""

from __future__ import annotations

import json
import os
import re
import sqlite3
import subprocess
import threading
from contextlib import ExitStack, closing, contextmanager

import pytest

from frontends.hive.hives import open_hive
from tests.support import claude_flow, npm
from tests.support.coding import KEY, TURN_S, key_file_of, repository, typed
from tests.support.loopback import loopback_only
from tests.support.processes import QUICK, ZENMESH, Federation, patiently
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = [pytest.mark.processes, pytest.mark.node]


class Project:
    """A repository with a hive, its node and its bridge."""

    def __init__(self, program, home):
        self.program, self.home, self.ruflo = program, home, program == "ruflo"
        self.directory = repository(home.directory.with_name(f"{home.name}'s shop"), {"cart.py": "total = max\n"})
        self.log = home.directory.with_suffix(".bridge")
        self.log.touch()
        self.bridge = None
        self.run("hive-mind", "init")
        self.run("memory", "init")

    @contextmanager
    def started(self, *words):
        path, user = claude_flow.install(self.program), self.directory.with_name("user")
        quiet = {"RUFLO_DAEMON_AUTOSTART": "0", "NODE_COMPILE_CACHE": str(user / "compiled")}
        command = loopback_only(["timeout", "100", self.program, *words], home=user, path=path, environment=quiet)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=self.directory, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *words):
        with self.started(*words) as process:
            said, _ = process.communicate()
        assert process.returncode == 0, said + self.log.read_text()
        return said

    def store(self, namespace, key, value, *options):
        words = ["--key", key, "--value", value] if self.ruflo else [key, value]
        return self.run("memory", "store", *words, "--namespace", namespace, *options)

    def read(self, namespace, key, *options):
        self.wait_for(namespace, key)
        words = ["retrieve", "--key", key] if self.ruflo else ["query", key]
        return self.run("memory", *words, "--namespace", namespace, *options)

    def wait_for(self, namespace, key, *, there=True):
        """Wait until a key is in the hive's stores, or gone. Read the files, since hive commands take seconds."""
        stores = open_hive(self.directory).stores
        for _ in patiently(TURN_S / 2):
            made = [entries for store in stores if (entries := store.entries()) is not None]
            if all(any(entry.place == (namespace, key) for entry in entries) == there for entries in made):
                return
        raise AssertionError(f"{key} in {namespace}\n{self.log.read_text()}")

    @contextmanager
    def tools(self):
        """Start the hive's MCP server, and yield a function that calls one of its tools."""

        def ask(method, **params):
            server.stdin.write(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}) + "\n")
            server.stdin.flush()
            return next(line for line in server.stdout if line.startswith('{"jsonrpc":"2.0","id":1'))

        with self.started("mcp", "start") as server:
            ask("initialize", protocolVersion="2024-11-05", capabilities={})
            yield lambda name, **arguments: ask("tools/call", name=name, arguments=arguments)

    def attach(self, *options):
        command = [*ZENMESH, "hive", "attach", self.directory, "--home", self.home.directory, "--json", *options]
        environment = os.environ | {"PATH": npm.coding_agents(), "XDG_STATE_HOME": f"{self.home.directory}.state"}
        with self.log.open("a") as log:
            self.bridge = QUICK(command, stdout=subprocess.PIPE, stderr=log, env=environment)
        assert self.bridge.stdout.readline().startswith(b'{"directory"'), self.log.read_text()

    def kill(self):
        if self.bridge:
            with self.bridge:
                self.bridge.kill()

    def sql(self, file, query):
        with closing(sqlite3.connect(self.directory / file)) as db:
            return [row[0] for row in db.execute(query)]


@pytest.fixture(scope="module")
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module", params=list(claude_flow.PROGRAMS))
def hives(request, tmp_path_factory, model):
    with Federation(tmp_path_factory.mktemp("hives")) as federation, ExitStack() as bridges:
        homes = federation.govern("alice", "bob", rules={"set_priority": "ask"})
        alice, bob = (Project(request.param, home) for home in homes)
        if alice.ruflo:
            alice.run("hive-mind", "spawn", "--count", "2", "--type", "tester")
        else:
            with alice.started("hive-mind", "spawn", "run the shop", "--workerTypes", "tester,tester") as spawn:
                assert any("To pause" in line for line in spawn.stdout)
        key_file_of(alice.home).write_text(KEY)
        access = ["--key-file", key_file_of(alice.home), "--model-url", model.url]
        for project in (alice, bob):
            bridges.callback(project.kill)
        alice.attach("--share", "notes", "--vote", "--lend", "coder", "--preset", "claude", "--to", "bob", *access)
        bob.attach()
        yield alice, bob
    for project in (alice, bob):
        for file in project.directory.glob(".*/*.db"):
            assert project.sql(file, "PRAGMA integrity_check") == ["ok"]


def test_two_hives_share_memory(hives):
    alice, bob = hives
    alice.store("private", "salary", "secret")
    stored = alice.store("notes", "prices", "Prices are in cents, not in €.")
    assert "Prices are in cents, not in €." in bob.read("swarm:alice:notes", "prices")
    assert bob.home.call("memory/list")["keys"]["alice"] == ["hive/notes/prices"]
    if alice.ruflo:
        assert "prices" in bob.run("memory", "search", "--query", "cents", "--namespace", "swarm:alice:notes")
        alice.run("memory", "delete", "--key", "prices", "--namespace", "notes", "--force")
        bob.wait_for("swarm:alice:notes", "prices", there=False)
    else:
        assert "Stored successfully in ReasoningBank" in stored
        alice.store("notes", "tax", "19 percent", "--basic")
        assert "19 percent" in bob.read("swarm:alice:notes", "tax", "--basic")


def test_agents_use_the_global_namespace_with_their_tools(hives):
    alice, bob = hives
    store, retrieve = ("memory_store", "memory_retrieve") if bob.ruflo else ("memory_usage",) * 2
    for number in range(12):  # more than one query of claude-flow shows
        alice.home.call("shared/put", {"key": f"hive/old{number}", "value": "from alice"})
    alice.wait_for("federation:global", "old11")
    with bob.tools() as call:
        call(store, action="store", namespace="federation:global", key="release", value="on Friday")
        assert "on Friday" in alice.read("federation:global", "release")
        bob.wait_for("federation:global", "old11")
        assert "from alice" in call(retrieve, action="retrieve", namespace="federation:global", key="old11")


def test_workers_are_announced_and_only_the_lent_role_is_offered(hives):
    _, bob = hives

    def announced(status):
        told = next(row["capabilities"] for row in status["members"] if row["swarm"] == "alice")
        return told and (told["worker_types"], told["max_workers"]) == (["coder", "tester"], 4)  # two are lent

    bob.home.wait_until(announced, "the workers of alice")
    bob.wait_for("federation:agents", "alice:coder")
    assert [offer["type"] for offer in bob.home.call("agents")["offers"]] == ["coder"]


def test_a_role_of_the_other_hive_works_once_though_the_bridge_is_killed(hives, model):
    _, bob = hives
    working, killed = threading.Event(), threading.Event()

    def held(request):
        working.set()
        killed.wait(TURN_S)
        return Shell("sed -i s/max/sum/ cart.py; git ls-files > sent.txt")

    prompt = model.prompt("Fix the total.", held, Say("I fixed it."))
    bob.store("federation:requests", "fix", json.dumps({"type": "coder", "text": prompt, "repo": True}))
    assert working.wait(TURN_S), bob.log.read_text()
    bob.kill()
    killed.set()
    bob.attach()
    answer = bob.read("federation:results", "fix")
    (task,) = bob.home.call("task/list")["tasks"]
    assert f'"state":"DONE","result":"I fixed it.","task":"{task["id"]}"' in answer
    assert (task["swarm"], task["attempt"]) == ("alice", 1)
    typed(bob.home, "task", "apply", task["id"])
    assert (bob.directory / "cart.py").read_text() == "total = sum\n"
    sent = (bob.directory / "sent.txt").read_text().split()
    assert [name for name in sent if "proven-config" not in name] == ["cart.py"]


def test_the_consensus_of_a_hive_is_the_vote_of_its_queen(hives):
    alice, bob = hives
    details = {"kind": "swarm", "target": bob.home.status()["swarm_id"], "priority": "high"}
    fields = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "deadline_s": 300}
    proposal = bob.home.call("propose", fields)["proposal"]
    bob.home.call("vote", {"proposal": proposal, "choice": "approve"})
    alice.wait_for("federation:proposals", proposal)
    if alice.ruflo:
        consensus = ("hive-mind", "consensus", "--action")
        own = re.search(r"proposal-[\w-]+", alice.run(*consensus, "propose", "--type", f"zenmesh:{proposal}"))[0]
        for voter in json.loads((alice.directory / ".claude-flow/hive-mind/state.json").read_text())["workers"]:
            alice.run(*consensus, "vote", "--proposal-id", own, "--vote", "yes", "--voter-id", voter)
    else:
        for voter in alice.sql(".hive-mind/hive.db", "SELECT id FROM agents WHERE role = 'worker'"):
            alice.store("federation:votes", f"{proposal}:{voter}", "approve")
    assert '"status":"APPROVED"' in bob.read("federation:decisions", proposal)
    assert f"proposal {proposal[:8]}: voted approve" in alice.log.read_text()
