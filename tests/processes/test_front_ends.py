"""The same scenarios through every front end give the same lender, limits, files and warnings."""

from __future__ import annotations

import asyncio
import base64
import json
import shlex
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import acp
import httpx
import pytest

from bootstrap.home.home import Home
from tests.support import small_acp_agent, users
from tests.support.coding import last_task, typed
from tests.support.commands import Machine
from tests.support.editors import Screen, editor, say
from tests.support.processes import Federation
from tests.support.terminal import Terminal
from tests.support.trees import repository, sh, write
from tests.support.web import site
from zenmesh import Client, Conversation, Rejected, UsageError

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

SETTINGS = 'to = "alice"\nmax_usd = 3\nmax_tokens = 5000\nexclude = "private"\n[personal]\n'
LIMITS = {"max_usd": 3, "max_tokens": 5000}
PROJECT = {"cart": "", "private": "", ".zenmesh.toml": 'check = "false"\ncheck_rounds = 0\n'}
LOOK = "$ ls > seen"
FAILED = "failed on these changes"
FORGE = """if grep -q '"save"'; then
  echo '{"number": 1, "url": "http://forge/1", "state": "open", "base": "main", "title": "", "body": ""}' > "$0.json"
fi
cat "$0.json" 2>/dev/null || true
"""


@pytest.fixture(scope="module")
def bob(tmp_path_factory):
    """Bob's own agent would come first, but his settings allow only that of Alice."""
    with Federation(tmp_path_factory.mktemp("ends")) as federation:
        alice, bob = federation.form("alice", "bob")
        for home, to in (alice, "bob"), (bob, "alice"):
            typed(home, "lend", "small", "--mode", "acp", "--to", to, "--", sys.executable, small_acp_agent.__file__)
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        yield bob


class FrontEnds:
    """Each method sends LOOK in a new conversation or after `last`, inspects the work, and returns its output."""

    def __init__(self, bob, shop: Path) -> None:
        self.bob, self.shop, self.told = bob, shop, list[str]()
        self.client = Client(bob.directory, on_warning=self.told.append, restrictions="default")
        self.cli = Machine(Home(bob.directory))

    def python(self, last=None):
        conversation = Conversation(self.client, last, type="small", repo=None if last else self.shop)
        conversation.send(LOOK).wait()
        conversation.apply()
        return str(self.told)

    def commands(self):
        self.cli("task", "submit", "--type", "small", "--repo", str(self.shop), "--text", LOOK, "--wait")
        return self.cli("task", "apply", self.task().id).err

    def plan(self, more=""):
        write(
            self.shop.parent,
            {(name := f"p{len(more)}.toml"): f'[steps.a]\ntype = "small"\nrepo = "shop"\ntext = "{LOOK}"\n{more}'},
        )
        ran = self.cli("plan", "run", str(self.shop.parent / name), "--wait")
        return ran.err + self.cli("task", "apply", self.task().id, "--branch", "fix").err

    def chat(self, last=None):
        with Terminal(self.bob, self.shop, "chat", *(("-r", last) if last else ()), LOOK, columns=200) as chat:
            chat.shows("The turn failed")
            chat.enter("/apply")
            chat.shows("Applied changes to 1 file")
        return chat.text

    def editor(self, last=None):
        async def work():
            async with editor(screen, self.bob.directory) as agent:
                if last:
                    await agent.load_session(cwd=str(self.shop), session_id=last)
                session = last or (await agent.new_session(cwd=str(self.shop), mcp_servers=[])).session_id
                with suppress(acp.RequestError):
                    await say(agent, session, LOOK)
                await say(agent, session, "/apply")

        screen = Screen("Apply")
        asyncio.run(work())
        return screen.text()

    def mcp(self, last=None):
        from frontends.mcp.server import make_server  # slow to import

        def call(tool, **arguments):
            return str(asyncio.run(server.call_tool(tool, arguments)))

        server = make_server(str(self.bob.directory), None, self.shop)
        if last:
            call("continue_task", task=last, text=LOOK)
        else:  # a model asks for more than it may have
            call("submit_task", type="small", text=LOOK, repo=".", swarms=["bob", "alice"], max_usd=99)
        return call("task_branch", task=self.task().id, name="fix")

    def page(self):
        """The web UI cannot send a repository, so it continues an existing conversation."""
        first = self.client.submit("small", text="Hello", repo=self.shop).wait()
        with self.browser() as call:
            call("task/say", task=first["id"], text=LOOK)
            return call("task/diff", task=self.task().id)

    @contextmanager
    def browser(self):
        with site(self.bob.directory) as web, httpx.Client(base_url=web.page, trust_env=False, timeout=60) as http:
            key = http.get(web.link).headers["location"].removeprefix("/#key=")
            token = http.post("/v1/token", headers={"Authorization": f"Bearer {key}"}).json()["access_token"]
            http.headers["Authorization"] = f"Bearer {token}"
            yield lambda operation, **fields: json.dumps(http.post(f"/v1/{operation}", json=fields).json()["result"])

    def task(self):
        (task := self.client.task(last_task(self.bob)["id"])).wait(120)
        return task


@pytest.fixture
def ends(bob, tmp_path, monkeypatch):
    config = write(Path(f"{bob.directory}.user/.config"), {"zenmesh/settings.toml": SETTINGS})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(config))
    monkeypatch.setenv("XDG_STATE_HOME", f"{bob.directory}.state")
    ends = FrontEnds(bob, repository(tmp_path / "shop", PROJECT))
    with ends.client:
        yield ends


@pytest.mark.parametrize("name", ["python", "commands", "plan", "chat", "editor", "mcp", "page"])
def test_restrictions_apply_and_a_failed_check_is_reported(ends, name):
    told, task = getattr(ends, name)(), ends.task()
    assert (task.info["swarm"], task.info["limits"]) == ("alice", LIMITS)
    assert task.diff().endswith(b"@@\n+cart\n+seen\n")
    assert FAILED in told


@pytest.mark.parametrize("name", ["python", "chat", "editor", "mcp"])
def test_a_later_turn_keeps_its_cap_and_follows_the_projects_file(ends, name):
    write(ends.shop, {".zenmesh.toml": 'check = "true"'})
    first = Conversation(ends.client, type="small", repo=ends.shop, max_usd=1).send("Hello").wait()
    sh(ends.shop, "git restore .")
    assert ends.client.submit(text="Elsewhere", continues=first["id"]).wait()["check"]["command"] == "true"
    assert any(".zenmesh.toml has changed" in text for text in ends.told)
    told, turn = getattr(ends, name)(first["id"]), ends.task().info
    assert (turn["limits"]["max_usd"], turn["check"]["command"], FAILED in told) == (1, "false", True)


def test_web_ui_task_and_plan_step_obey_the_restrictions(ends):
    with ends.browser() as call:
        call("task/submit", type="small", data=base64.b64encode(b"Hello").decode())
    assert (ends.task().info["swarm"], ends.task().info["limits"]) == ("alice", LIMITS)
    assert "allows only alice, not bob" in ends.plan('swarm = "bob"')


def test_explicit_check_and_later_exclude_persist_and_rewind_hides_other_checks(ends):
    first = Conversation(ends.client, type="small", repo=ends.shop, check="true").send("Hello").wait()
    chat = Conversation(ends.client, first["id"], repo=ends.shop)
    assert chat.send("Again").wait()["check"]["status"] == "passed"
    chat.options["check"] = "test -e never"
    chat.send("Stricter").wait()
    chat.rewind()
    assert chat.task.info["check"]["status"] == "not_run"
    write(Path(f"{ends.bob.directory}.user"), {".config/zenmesh/settings.toml": 'exclude = "cart"'})
    with pytest.raises(Rejected, match="would resend cart"):
        chat.task.say("More")


def test_rewound_file_stays_newer_than_the_build_in_later_turns(ends):
    write(ends.shop, {".gitignore": "built\n", ".zenmesh.toml": ""})
    chat = Conversation(ends.client, type="small", repo=ends.shop)
    for words in ("Hello", "$ echo new > cart; touch built", "Thanks"):
        chat.send(words).wait()
    for back in (2, 1):
        chat.rewind(back)
        chat.send("$ test -e built -a cart -nt built && touch stale").wait()
        assert [change.path for change in chat.changes()] == ["stale"]


@pytest.fixture
def committed(ends, tmp_path):
    """A conversation whose work is committed on the user's branch, in a repository with a remote and a forge."""
    command = shlex.join(["sh", str(write(tmp_path, {"forge": FORGE}) / "forge")])
    write(Path(f"{ends.bob.directory}.user"), {".config/zenmesh/settings.toml": f'forges.localhost = "{command}"'})
    sh(ends.shop, "git branch -M main; git clone -q --bare . ../origin; git remote add origin ../origin")
    sh(ends.shop, "git switch -qc fix")
    chat = Conversation(ends.client, type="small", repo=ends.shop)
    chat.send(LOOK).wait()
    chat.commit("Look")
    return chat


def test_new_exclude_applies_to_the_draft_and_push_before_the_next_turn(ends, committed):
    sh(ends.shop, "echo names > customers; git add customers; git commit -qm More")
    told = users.typed(Conversation(ends.client, committed.id, exclude="customers"), "pr", "")
    assert "'change seen'" in told  # the agent names each file that it was shown
    assert "files that you exclude" in told


def test_advice_works_for_a_branch_pushed_under_another_name(ends, committed):
    sh(ends.shop, "git push -qu origin fix:bob/fix")
    with pytest.raises(UsageError, match="`/pr fix main`"):
        users.typed(committed, "pr", "", "Yes")
    assert "Opened the pull request into main" in users.typed(committed, "pr", "fix main", "Yes")


def test_an_update_says_that_it_keeps_the_title(committed):
    assert "its title is not changed" not in users.typed(committed, "pr", "--title Old", "Yes")
    assert "its title is not changed" in users.typed(committed, "pr", "--title New", "Yes")
