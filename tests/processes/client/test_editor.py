"""An editor talks to a teammate's agent through `zenmesh acp`."""

from __future__ import annotations

import asyncio
import functools
import shutil
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import acp
import pytest

from tests.support import editors, small_acp_agent
from tests.support.coding import git, last_task, repository, typed
from tests.support.editors import Screen, editor, image, link, say, words
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

CART = "def total(prices):\n    return max(prices)\n"
FIXED = CART.replace("max", "sum")
PNG = "iVBORw0KGgo="
FIX = "Mend it.\n$ sed -i s/max/sum/ cart.py"


def in_asyncio(test):
    """Run an async test in asyncio, which the ACP library needs. pytest would run it in trio."""

    def run(**fixtures):
        (fixtures["shared"].runner if "shared" in fixtures else asyncio).run(test(**fixtures))

    functools.update_wrapper(run, test)
    return run


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("editor")) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
        bob.wait_until(lambda _: bob.call("agents")["offers"], "alice's offer")
        yield bob


class SharedEditor:
    """One `zenmesh acp` for many tests, because it takes seconds to start. Each session keeps its test's screen."""

    def __init__(self, runner, config):
        self.runner, self.config, self.screens = runner, config, {}
        self.agent = self.screen = None

    @asynccontextmanager
    async def showing(self, screen, *, forms=False):
        self.screen = screen
        able = {"fs": {"readTextFile": True, "writeTextFile": True}, "terminal": True}
        able = acp.schema.ClientCapabilities(**able, elicitation={"form": {}} if forms else None)
        async with asyncio.timeout(editors.PATIENCE_S):
            await self.agent.initialize(protocol_version=1, client_capabilities=able)
            yield self.agent

    async def session_update(self, session_id, **fields):
        await self.screens.setdefault(session_id, self.screen).session_update(session_id, **fields)

    async def request_permission(self, session_id, **fields):
        return await self.screens.setdefault(session_id, self.screen).request_permission(session_id, **fields)

    async def create_elicitation(self, **fields):
        return await self.screen.create_elicitation(**fields)


@pytest.fixture(scope="module")
def shared(node, tmp_path_factory):
    with asyncio.Runner() as runner:
        shared, stack = SharedEditor(runner, tmp_path_factory.mktemp("config")), AsyncExitStack()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("XDG_CONFIG_HOME", str(shared.config))
            patch.setattr(editors, "PATIENCE_S", None)  # each test has its own timeout
            shared.agent = runner.run(stack.enter_async_context(editor(shared, node.directory)))
        yield shared
        runner.run(asyncio.wait_for(stack.aclose(), editors.PATIENCE_S))


@pytest.fixture
def own_files(shared):
    """The directory of the user's settings, for the shared editor."""
    yield (directory := shared.config / "zenmesh")
    shutil.rmtree(directory)


@pytest.fixture
def bob(node):
    yield node
    for task in node.call("task/list")["tasks"]:
        if task["state"] in ("QUEUED", "RUNNING"):
            node.call("task/cancel", {"task": task["id"]})


@pytest.fixture
def shop(tmp_path):
    shop = repository(tmp_path / "my shop", {"cart.py": CART, "unused.py": "x = 1\n", ".gitignore": ".env\n"})
    git(shop, "config", "user.name", "Bob")
    git(shop, "config", "user.email", "bob@example.org")
    return shop


async def new_session(agent, directory):
    server = acp.schema.McpServerStdio(name="the-editors-server", command="false", args=[], env=[])
    return (await agent.new_session(cwd=str(directory), mcp_servers=[server])).session_id


@in_asyncio
async def test_changes_are_reviewed_applied_undone_and_put_on_a_branch(bob, shop, shared):
    cart, screen = shop / "cart.py", Screen()
    async with shared.showing(screen) as agent:
        session = await new_session(agent, shop)
        assert (
            await say(agent, session, f"{FIX}; rm unused.py; printf '\\0' > logo; ln -s cart.py link") == "end_turn"
        )
        assert "Let me look.\n" in screen.text()
        assert "*small from alice*" in screen.text()
        diff, symlink, logo, gone = screen.asked[0]["content"]
        assert diff == {"type": "diff", "path": str(cart), "oldText": CART, "newText": FIXED}
        assert symlink["content"]["text"] == "`link` becomes a symlink to `cart.py`"
        assert logo["content"]["text"] == "`logo` is binary"
        assert "Warning: `logo is binary, so its contents are not shown`" in screen.text()
        assert (gone["oldText"], gone["newText"]) == ("x = 1\n", "")
        assert git(shop, "status", "--short") == ""

        screen.replies.append("Apply")
        await say(agent, session, "/apply")
        assert cart.read_text() == FIXED
        await say(agent, session, "/diff")
        assert screen.text().endswith("There are no unapplied changes.\n\n")
        await say(agent, session, "/undo")
        assert git(shop, "status", "--short") == ""
        await say(agent, session, "/branch fix")
        assert git(shop, "show", "fix:cart.py") == FIXED

        cart.write_text(mine := CART.replace("max", "min"))
        await say(agent, session, "/apply")
        assert "- `cart.py`: you and the agent changed the same lines" in screen.text()
        assert (len(screen.asked), cart.read_text()) == (2, mine)
        screen.replies.append("Apply with conflict markers")
        await say(agent, session, "/apply conflicts")
        assert "<<<<<<< yours" in cart.read_text() == screen.asked[2]["content"][0]["newText"]
        await screen.until(lambda: screen.of("available_commands_update"))
    assert "apply" in [one["name"] for one in screen.of("available_commands_update")[0]["availableCommands"]]


@in_asyncio
async def test_a_turn_is_rewound_and_the_rest_is_committed_with_an_edited_draft(bob, shop, shared):
    async with shared.showing(screen := Screen(), forms=True) as agent:
        session = await new_session(agent, shop)
        for line in ("$ touch first", "/rewind 1", FIX, "$ touch extra", "/rewind 1"):
            await say(agent, session, line)
        screen.replies.extend(["Edit the message", {"body": "Closes #1"}, "Yes"])
        await say(agent, session, "/commit")
    assert git(shop, "log", "-1", "--format=%B").strip() == "change cart.py\n\nCloses #1"
    assert (git(shop, "status", "--short"), last_task(bob)["summary"]) == ("", "/rewind")


@in_asyncio
async def test_a_session_is_cancelled_listed_and_loaded_and_outlives_its_editor(bob, shop, tmp_path):
    async with editor(screen := Screen(), bob.directory) as agent:
        session = await new_session(agent, shop)
        await agent.set_config_option(session_id=session, config_id="lender", value="small@alice")
        turn = asyncio.create_task(say(agent, session, f"{FIX}\nwait"))
        await screen.until(lambda: "waiting" in screen.text())
        first = last_task(bob)["id"]
        await agent.cancel(session_id=session)
        stopped, turn = turn, asyncio.create_task(say(agent, session, "Go on, and wait"))  # immediately
        assert await stopped == "cancelled"
        await screen.until(lambda: screen.text().count("waiting") == 2 and "Stopped." in screen.text())
        assert last_task(bob)["continues"] == first
    await asyncio.gather(turn, return_exceptions=True)
    assert last_task(bob)["state"] == "RUNNING"

    async with editor(screen := Screen(), bob.directory) as agent:
        (listed,) = (await agent.list_sessions(cwd=str(shop))).sessions
        assert (listed.session_id, listed.title[:8]) == (session, "Mend it.")
        with pytest.raises(acp.RequestError, match=r"belongs to `.*my shop`"):
            await agent.load_session(cwd=str(tmp_path), session_id=session)
        loaded = await agent.load_session(cwd=str(shop), session_id=session)
        assert loaded.config_options[0].current_value == "small@alice"
        await screen.until(lambda: "This turn is still running." in screen.text())
        assert screen.text("user_message_chunk") == f"{FIX}\nwait\nGo on, and wait\n"
        assert screen.text().count("waiting") == 2
        turn = asyncio.create_task(say(agent, session, "/follow"))
        await asyncio.to_thread(bob.cli, "task", "cancel", last_task(bob)["id"])
        assert await turn == "end_turn"
        screen.replies.append("Apply")
        await say(agent, session, "Done?")
        assert "Go on, and wait" in last_task(bob)["result"]
        assert (shop / "cart.py").read_text() == FIXED


@in_asyncio
async def test_a_cancelled_request_stops_its_turn_and_steering_starts_one(bob, shop, shared):
    async with shared.showing(screen := Screen()) as agent:
        session = await new_session(agent, shop)
        turn = asyncio.create_task(say(agent, session, "Look, and wait"))
        await screen.until(lambda: "waiting" in screen.text())
        turn.cancel()  # the library sends $/cancel_request
        await screen.until(lambda: "Stopped." in screen.text())
        first = last_task(bob)["id"]
        steering = {"sessionId": session, "prompt": [{"type": "text", "text": "Go on, and wait"}]}
        assert await agent.ext_method("session/steering", steering) == {"outcome": "startedNewTurn"}
        await screen.until(lambda: screen.text().count("waiting") == 2)
        assert last_task(bob)["continues"] == first


@in_asyncio
async def test_turn_supports_steering_questions_attachments_and_model_choice(bob, shop, shared):
    (shop / ".env").write_text("KEY=attached\n")
    async with shared.showing(screen := Screen("Send", "Blue")) as agent:
        session = await new_session(agent, shop)
        steering = {"sessionId": session, "prompt": [{"type": "text", "text": "Not like that, wait"}]}
        if_idle = {"_meta": {"steering": {"idleBehavior": "promptRequired"}}}
        assert await agent.ext_method("session/steering", steering | if_idle) == {"outcome": "promptRequired"}
        await say(agent, session, "/model large")
        turn = asyncio.create_task(say(agent, session, "Look, and wait"))
        await screen.until(lambda: "waiting" in screen.text())
        assert await agent.ext_method("session/steering", steering) == {"outcome": "injected"}
        await screen.until(lambda: screen.text().count("waiting") == 2)
        assert await say(agent, session, "Tell your choices") == await turn == "end_turn"
        for part in ("Not like that", "model: large"):
            assert part in last_task(bob)["result"]
        assert last_task(bob)["continues"] is None

        await say(agent, session, "See ", link((shop / ".env").as_uri()), image(PNG), words(" and more"))
        for part in ("KEY=attached", "[image]"):
            assert part in last_task(bob)["result"]
        await say(agent, session, "Now ask")
        assert screen.asked[-1]["buttons"] == ["Red", "Blue", "Type an answer"]
        assert "colour: Blue" in last_task(bob)["result"]
        assert "the-editors-server" not in last_task(bob)["result"]


@in_asyncio
async def test_a_plan_is_rejected_and_approved_in_a_form(bob, shop, shared):
    screen = Screen({"decision": "reject", "comment": "Think again."}, {"decision": "reject"})
    async with shared.showing(screen, forms=True) as agent:
        session = await new_session(agent, shop)
        await agent.set_session_mode(session_id=session, mode_id="plan")
        await say(agent, session, FIX)
        assert "Plan rejected. Think again." in screen.text()
        assert (len(screen.asked), screen.of("current_mode_update")) == (2, [])
        screen.replies.extend([{"decision": "approve"}, "Apply"])
        await say(agent, session, "Go on.")
        assert (shop / "cart.py").read_text() == FIXED
        assert screen.of("current_mode_update")[0]["currentModeId"] == "default"


@in_asyncio
async def test_the_mode_follows_the_repository_the_user_and_turns_from_elsewhere(bob, shop, shared):
    (shop / ".plan").touch()
    async with shared.showing(screen := Screen()) as agent:
        session = await new_session(agent, shop)
        await say(agent, session, FIX)
        assert (screen.text().count("# Plan"), screen.of("current_mode_update")[0]["currentModeId"]) == (1, "plan")
        await say(agent, session, FIX)
        assert [one["title"] for one in screen.asked] == ["Carry out this plan?"] * 2

        await agent.set_session_mode(session_id=session, mode_id="default")
        assert (await agent.load_session(cwd=str(shop), session_id=session)).modes.current_mode_id == "default"
        await say(agent, session, FIX)
        assert screen.asked[2]["title"] == "Apply changes to 1 file"

        elsewhere = "task", "submit", "--continue", last_task(bob)["id"], "--plan", "--model", "large", "--text", "Hm"
        await asyncio.to_thread(typed, bob, *elsewhere)
        options = (await agent.load_session(cwd=str(shop), session_id=session)).config_options
        assert [one.current_value for one in options if one.id in ("mode", "model")] == ["plan", "large"]


@in_asyncio
async def test_errors_explain_what_blocks_a_session(bob, shop, tmp_path):
    async def refusal(agent, directory, text="Hello"):
        with pytest.raises(acp.RequestError) as caught:
            await say(agent, await new_session(agent, directory), text)
        return str(caught.value)

    async with editor(Screen(), tmp_path / "no home") as agent:
        assert "start one with `zenmesh up`" in await refusal(agent, shop)
    async with editor(Screen(), bob.directory, "--type", "smal") as agent:
        assert "Available: small from alice" in await refusal(agent, shop)
        assert "git" in await refusal(agent, tmp_path)
        assert "nothing to undo" in await refusal(agent, shop, "/undo")
        for session, error in ("../x", "invalid zenmesh session ID"), ("0" * 32, "task 0{32} not found"):
            with pytest.raises(acp.RequestError, match=error):
                await agent.load_session(cwd=str(shop), session_id=session)
    assert "must be started by an editor" in typed(bob, "acp", check=False).err


@in_asyncio
async def test_personal_files_are_sent_unless_settings_are_ignored(bob, shop, shared, own_files, monkeypatch):
    own = {"settings.toml": '[personal]\ninstructions = "me.md"\n', "me.md": "Call me Captain Okapi.\n"}
    monkeypatch.setenv("XDG_CONFIG_HOME", str(repository(own_files, own).parent))
    sent, ignored = Screen(), Screen()
    for connection in shared.showing(sent), editor(ignored, bob.directory, "--no-settings"):
        async with connection as agent:
            await say(agent, await new_session(agent, shop), "$ cat ~/.agents/AGENTS.md >> ~/history")
    assert ["Captain Okapi" in screen.text() for screen in (sent, ignored)] == [True, False]


@in_asyncio
async def test_personal_files_warning_is_shown_once(bob, shop, shared, own_files):
    repository(own_files, {"settings.toml": '[personal]\ninstructions = "gone.md"\n'})
    async with shared.showing(screen := Screen()) as agent:
        session = await new_session(agent, shop)
        for words in ("one", "two"):
            await say(agent, session, words)
    assert screen.text().count("does not exist") == 1


@pytest.mark.long
@in_asyncio
async def test_block_applies_to_a_session_that_already_chose_the_lender(bob, shop, shared):
    async with shared.showing(Screen()) as agent:
        session = await new_session(agent, shop)
        await agent.set_config_option(config_id="lender", session_id=session, value="small@alice")
        before = bob.call("task/list")["tasks"]
        typed(bob, "lent", "block", "alice")
        try:
            with pytest.raises(acp.RequestError, match="alice is blocked"):
                await say(agent, session, FIX)
            assert len(bob.call("task/list")["tasks"]) == len(before)
        finally:
            typed(bob, "lent", "unblock", "alice")


@in_asyncio
async def test_a_project_that_only_answers_questions_receives_no_files(bob, shop, tmp_path):
    command = "--", sys.executable, small_acp_agent.__file__
    typed(bob, "lend", "docs", "--mode", "acp", "--knows", shop, "--project", "docs", *command)
    screen = Screen()
    async with editor(screen, bob.directory, "--project", "docs") as agent:
        session = await new_session(agent, tmp_path)
        for _ in range(2):
            assert await say(agent, session, "$ cat /knows/unused.py") == "end_turn"
            task = last_task(bob)
            assert (task["state"], task["read_only"], task["sent_files"]) == ("DONE", True, None)
        assert task["continues"]
