"""The bridge between a hand-made hive and real nodes, one round at a time."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

import zenmesh
from frontends.hive.bridge import Bridge
from frontends.hive.hives import open_hive
from frontends.hive.journal import Journal
from tests.support import workshop
from tests.support.coding import git, repository, typed
from tests.support.hives import TOKEN, ruflo, store, stored
from tests.support.processes import Federation, all_vote, patiently

pytestmark = pytest.mark.processes


class Killed(BaseException):
    """Simulates a kill of the bridge's process."""


class Attached:
    """A hive with its bridge to the node alpha."""

    def __init__(self, directory, node, journal):
        self.directory, self.node, self.journal, self.said = directory, node, journal, []
        self.restart()

    def restart(self, shared=("notes",), votes=False):
        hive = open_hive(self.directory, shared)
        self.bridge = Bridge(hive, self.node, self.journal, shared=shared, votes=votes, say=self.said.append)

    def read(self, namespace, key):
        for _ in patiently(60):
            self.bridge.step()
            if value := stored(self.directory, namespace).get(key):
                return value
        raise AssertionError(self.said)

    def ask(self, key, request):
        store(self.directory, "federation:requests", key, request)
        return json.loads(self.read("federation:results", key))

    def kill_after(self, method, key, request):
        """Kill and restart the bridge just after the node answers `method`. Return the answer that it missed."""
        real = getattr(self.node, method)

        def dying(*arguments, **fields):
            delattr(self.node, method)
            raise Killed(real(*arguments, **fields))

        setattr(self.node, method, dying)
        with pytest.raises(Killed) as killed:
            self.ask(key, request)
        self.restart()
        return killed.value.args[0]


@pytest.fixture(scope="module")
def homes(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("hive")) as federation:
        agents = {"beta": {"type": "shell", "command": ["sh"], "count": 3}}
        homes = federation.form("alpha", "beta", agents=agents, voting={"rules": {"set_priority": "ask"}})
        for home in homes:
            home.wait_until(all_vote, "both vote", 60)
        homes[0].wait_offered("shell")
        yield homes


@pytest.fixture
def hive(homes, tmp_path):
    home = homes[0].directory
    with zenmesh.connect(home, reconnect_s=0) as node, closing(Journal(home / "hive.db")) as journal:
        yield Attached(ruflo(tmp_path), node, journal)


@pytest.mark.smoke
def test_only_named_namespaces_are_shared_and_never_the_token(hive):
    for key, value in {"big": "x" * 20_000, "k" * 200: "v", "token": f"it is {TOKEN}", "a/b é": "x" * 15_998}.items():
        store(hive.directory, "notes", key, value)
    store(hive.directory, "private", "k", "v")
    hive.bridge.step()
    hive.bridge.step()
    assert hive.node.memory.keys(swarm="alpha") == ["hive/notes/a/b é"]
    assert len(hive.said) == 3, "each problem is reported once"
    hive.restart(shared=())
    hive.bridge.step()
    assert hive.node.memory.keys(swarm="alpha") == []


def test_entries_from_other_swarms_are_not_treated_as_requests(hive, homes):
    homes[1].put("hive/federation:requests/theirs", {"type": "shell", "text": "true"})
    homes[1].put("hive/notes/k", "a\x1b[2J\r\nb")
    assert hive.read("swarm:beta:notes", "k") == "a\ufffd[2J\r\nb"
    assert stored(hive.directory, "federation:requests") == {}


def test_a_global_value_is_written_once_and_then_follows_the_federation(hive):
    store(hive.directory, "federation:global", "phase", "one")
    hive.bridge.step()
    assert hive.node.memory.get("hive/phase") == "one"
    hive.node.memory.put("hive/phase", "two")
    hive.restart()
    assert hive.read("federation:global", "phase") == "two"


def test_the_load_of_the_hive_is_announced(hive):
    hive.bridge.step()
    told = next(row["capabilities"] for row in hive.node.status()["members"] if row["swarm"] == "alpha")
    assert (told["worker_types"], told["current_load"]) == (["analyst", "tester"], 0.5)


def test_a_task_that_failed_while_the_bridge_was_dead_does_not_run_again(hive):
    request = {"type": "shell", "text": "exit 3"}
    task = hive.kill_after("submit", "fails", request)
    ended = task.wait(60)
    answer = hive.ask("fails", request)
    assert (answer["state"], answer["task"], task.refresh()["ended_ms"]) == ("FAILED", task.id, ended["ended_ms"])
    hive.node.remove_tasks([task.id])
    hive.restart()
    assert hive.ask("fails", request) == answer
    assert hive.ask("fails", {"type": "shell", "text": "echo mended"})["result"] == "mended"


@pytest.mark.smoke
def test_agents_are_borrowed_once_used_and_released(hive):
    request = {"op": "borrow", "type": "shell"}
    hive.read("federation:agents", "beta:shell")
    lease = hive.kill_after("lease", "hold", request)[0]["lease"]
    assert hive.ask("hold", request)["state"] == "UNKNOWN"
    assert list(stored(hive.directory, "federation:leases")) == [lease]
    answer = hive.ask("use", {"type": "shell", "text": "seq 400000", "lease": lease})
    assert (answer["result"][:4], answer["cut"]) == ("1\n2\n", True)
    assert hive.ask("free", {"op": "release", "lease": lease})["state"] == "DONE"
    assert stored(hive.directory, "federation:leases") == {}


def test_hive_files_are_not_sent_even_if_git_tracks_them(hive):
    git(workshop.repository(hive.directory), "add", "-A")
    first = hive.ask("look", {"type": "shell", "text": "git ls-files", "repo": True})
    second = hive.ask("again", {"text": "git ls-files", "continues": first["task"]})
    assert first["result"] == second["result"] == ".gitignore\napp.py\nunused.py"


def test_a_hive_cancels_only_its_own_tasks(hive):
    owners = hive.node.submit("shell", text="true")
    store(hive.directory, "federation:requests", "waits", {"type": "shell", "text": "sleep 600"})
    own = json.loads(hive.read("federation:pending", "waits"))["task"]
    assert "did not submit" in hive.ask("stop", {"op": "cancel", "task": owners.id})["error"]
    assert hive.ask("stop", {"op": "cancel", "task": own})["cancelled"]
    assert "CANCELLED" in hive.read("federation:results", "waits")


def test_the_journal_keeps_only_the_requests_that_the_hive_stores(hive, monkeypatch):
    monkeypatch.setattr("frontends.hive.journal.KEEP_S", -1)
    hive.journal.put("deleted", {"state": "DONE"})
    hive.ask("stored", "no JSON")
    hive.bridge.step()
    assert hive.journal.get("deleted") is None
    assert len(hive.said) == 1, "the stored request was carried out once"


def test_a_bad_request_gets_its_error(hive):
    for request, error in {
        "do it": "Example request",
        "{}": "type",
        '{"op": "invite"}': "invite",
        '{"type": "shell", "repo": "/etc"}': "repo",
        '{"type": "shell", "repo": true}': "git",
        '{"type": "shell", "budget": -1}': "budget",
        '{"op": "propose", "subject": "FEDERATION_POLICY", "action": "expel", "details": {}}': "--vote",
    }.items():
        assert error in hive.ask("bad", request)["error"]


def test_a_hive_votes_and_proposes_only_if_its_owner_allows_it(hive, homes):
    details = {"kind": "swarm", "target": hive.node.status()["swarm_id"], "priority": "high"}
    fields = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details}
    proposal = homes[1].call("propose", fields)["proposal"]
    ruflo(hive.directory, {f"zenmesh:{proposal}": "rejected"})
    hive.read("federation:proposals", proposal)
    assert hive.said == []
    hive.restart(votes=True)
    assert "REJECTED" in hive.read("federation:decisions", proposal)
    assert "alpha" in hive.read("federation:proposals", hive.ask("ask", {"op": "propose", **fields})["proposal"])


def test_command_rejects_a_second_bridge_and_a_role_without_an_agent(hive, homes):
    def refusal(home, *options):
        return home.cli("hive", "attach", str(hive.directory), *options, check=False).json["error"]["message"]

    assert "already attached" in refusal(homes[0])
    assert "no agent is configured for the role tester" in refusal(homes[1], "--lend", "tester")


def test_plan_runs_once_omits_hive_files_and_cannot_cancel_the_owners_plan(hive):
    git(workshop.repository(hive.directory), "add", "-A")
    first = {"type": "shell", "text": "git ls-files; touch new", "repo": True}
    steps = {"first": first, "next": {**first, "text": "ls new; exit 3", "needs": ["first"]}}
    request = {"op": "plan", "steps": steps}
    ended = hive.kill_after("run_plan", "plan", request).wait(60)
    answer = hive.ask("plan", request)
    assert (answer["state"], answer["steps"]["first"]["result"]) == ("FAILED", ".gitignore\napp.py\nunused.py")
    assert hive.node.plan(answer["plan"]).info == ended
    assert "did not run" in hive.ask("stop", {"op": "cancel", "plan": "release"})["error"]
    for step, error in (({"include": [".env"]}, "include"), ({"needs": ["nobody"]}, "step a: unknown step")):
        assert error in hive.ask("bad", {"op": "plan", "steps": {"a": {**first, **step}}})["error"]


@pytest.mark.sandbox
def test_task_on_a_lenders_project_is_pending_until_reviewed(hive, homes, tmp_path_factory):
    api = repository(tmp_path_factory.mktemp("api"), {"fields": "id\n"})
    typed(homes[1], "lend", "api-dev", "--works-on", api, "--about", "the API", "--to", "alpha", "--", "sh")
    assert json.loads(hive.read("federation:agents", "beta:api-dev"))["about"] == "the API"
    request = {"type": "api-dev", "text": "echo currency >> fields"}
    store(hive.directory, "federation:requests", "field", request)
    assert any("waiting" in hive.read("federation:pending", "field") for _ in patiently(60))
    (review,) = homes[1].call("review/list")["reviews"]
    homes[1].call("review/reject", {"review": review["id"], "comment": "Not now."})
    answer = hive.ask("field", request)
    assert (answer["state"], answer["review"]["comment"]) == ("FAILED", "Not now.")
