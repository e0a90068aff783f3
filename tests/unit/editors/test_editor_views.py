"""Events, questions and options are converted for the editor, and its prompts for the agent."""

from __future__ import annotations

import asyncio
import base64
import json
from types import SimpleNamespace
from unittest.mock import Mock

import acp
import pytest

from frontends.coding.acp import prompts, questions, session
from frontends.coding.acp.commands import command_of
from frontends.coding.acp.editor import Editor
from frontends.coding.acp.events import TurnView
from frontends.coding.acp.options import Options
from frontends.coding.acp.paths import local_path
from frontends.coding.acp.turns import Turns
from lending.protocol.common import task_events as kinds
from tests.support.coding import repository
from tests.support.editors import Screen, active, embedded, image, link, plain, words
from tests.support.outcomes import mentions, raises
from zenmesh import UsageError
from zenmesh.coding.conversation.offers import Offer

HOSTILE = "\x1b[2J<img src=x> ![a](//example.org/a.png)"
DATABASE = kinds.Field(name="db", text="Which database?", options=(kinds.Option(label="A"), kinds.Option(label="B")))
QUESTION = kinds.Question(id="q", text="Which database?", fields=(DATABASE,))
REQUEST = kinds.Question(id="allow-1", text=f"May the agent request this?\n> # Add *it*\n> {HOSTILE}")
PLAN = kinds.Plan(id="p", text="1. Mend it")


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def row(event):
    kind, text = event if isinstance(event, tuple) else kinds.encode(event)
    return {
        "seq": 1,
        "kind": kind,
        "text": text,
        **({} if isinstance(event, tuple) else {"text": "", **json.loads(text)}),
    }


def with_editor(screen, work, forms=False):
    async def run():
        result = await work(editor := Editor(screen, "session", has_forms=forms))
        await editor.flush()
        return result

    return asyncio.run(run())


def shown(directory, *events):
    async def show(editor):
        view = TurnView(editor, directory)
        for event in events:
            view.take(row(event))

    with_editor(screen := Screen(), show)
    return screen


def test_calls_have_local_paths_diffs_and_the_reason_of_a_failure(tmp_path):
    edit, test = shown(
        tmp_path,
        kinds.ToolStart(call="1", text="Edit cart.py", action="edit", path="cart.py"),
        kinds.Diff(call="1", path="cart.py", text=" def total():\n-    max\n+    sum\n@@\n+new"),
        kinds.ToolEnd(call="1", text="Edit cart.py"),
        kinds.ToolStart(call="1", text="pytest", action="execute", command="pytest"),
        kinds.ToolOutput(call="1", output="..", lines=1),
        kinds.ToolEnd(call="1", text="pytest", failed=True, exit_status=1, output="1 failed", lines=15),
    ).calls()
    path = str(tmp_path / "cart.py")
    assert (edit["kind"], edit["status"], edit["locations"]) == ("edit", "completed", [{"path": path}])
    assert edit["content"] == [
        {"type": "diff", "path": path, "oldText": "def total():\n    max\n", "newText": "def total():\n    sum\n"},
        {"type": "diff", "path": path, "newText": "new\n"},
    ]
    assert (test["title"], test["kind"], test["status"]) == ("pytest", "execute", "failed")
    assert test["content"][0]["content"]["text"] == "```\n… 14 earlier lines\n1 failed\nexit status 1\n```\n"


def test_waits_and_to_do_lists_are_shown(tmp_path):
    screen = shown(
        tmp_path,
        kinds.Wait(what="setup", text="npm ci"),
        ("stdout", "added 3 packages"),
        kinds.Wait(what="setup", text="npm ci", over=True),
        kinds.Wait(what="model"),
        kinds.Todos(items=(kinds.Todo(text="Mend it", status="in_progress"),)),
        kinds.Cost(input_tokens=1, output_tokens=1, usd=0.5),
        kinds.Wait(what="check", text="make"),
        kinds.Restart(),
        ("of a later version", "skipped"),
    )
    setup, check = screen.calls()
    assert (setup["title"], setup["status"], check["status"]) == ("Setup: npm ci", "completed", "failed")
    assert "added 3 packages" in setup["content"][0]["content"]["text"]
    assert screen.of("plan")[0]["entries"] == [{"content": "Mend it", "priority": "medium", "status": "in_progress"}]
    assert screen.of("usage_update") == []  # it needs the size of the model's context, which is not known


@pytest.mark.parametrize(("status", "last"), [("passed", "completed"), ("failed", "failed")])
def test_a_check_that_failed_is_marked_so(tmp_path, status, last):
    async def show(editor):
        view = TurnView(editor, tmp_path)
        for over in (False, True) * 2:
            view.take(row(kinds.Wait(what="check", text="make", over=over)))
        view.end({"result": None, "check": {"status": status}})

    with_editor(screen := Screen(), show)
    assert [call["status"] for call in screen.calls()] == ["failed", last]


def test_text_is_streamed_early_and_once(tmp_path):
    line = "Look at `cart.py` and [this](//example.org) now."
    screen = shown(
        tmp_path, ("thought", "Hm."), *(kinds.Partial(text=line[:end]) for end in (9, 20, 44)), ("text", line)
    )
    chunks = [one["content"]["text"] for one in screen.of("agent_message_chunk")]
    assert chunks == ["Look at ", "`cart.py` ", "and ", "this (//example.org) now.\n"]
    assert screen.text("agent_thought_chunk") == "Hm.\n\n"


def test_a_block_of_code_does_not_reach_past_a_tool_call(tmp_path):
    screen = shown(tmp_path, ("text", "```"), ("tool", "ls"), ("text", "<b>"))
    assert screen.text() == "```\n```\n\n&lt;b>\n"


def test_every_event_is_harmless(tmp_path):
    option = kinds.Option(label=HOSTILE, description=HOSTILE)
    screen = shown(
        tmp_path,
        *((kind, f"[zenmesh] {HOSTILE}") for kind in (*kinds.LINES, "notice")),
        kinds.Partial(text=f"{HOSTILE} "),
        kinds.ToolStart(call="1", text=HOSTILE, command=f"```\n{HOSTILE}", path="/etc/passwd"),
        kinds.Diff(call="1", path=f"../{HOSTILE}", text=f"+```\n+{HOSTILE}"),
        kinds.ToolEnd(call="1", text=HOSTILE, output=f"```\n{HOSTILE}"),
        kinds.Todos(items=(kinds.Todo(text=HOSTILE, status="pending"),)),
        kinds.Wait(what="check", text=HOSTILE),
        kinds.Said(id="s", text=HOSTILE),
        kinds.Question(id="q", text=HOSTILE, fields=(kinds.Field(name="a", text=HOSTILE, options=(option,)),)),
        kinds.Plan(id="p", text=HOSTILE),
        kinds.Answered(id="p", text=HOSTILE),
    )
    texts = list(strings(screen.updates))
    assert sum("img" in text for text in texts) > 15
    assert [text for text in texts if active(text) or text.startswith("/")] == []


def strings(value):
    if isinstance(value, str):
        yield value
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from strings(inner)


@pytest.mark.parametrize("named", ["/etc/passwd", "../x", "a/../../x", "out/x", "out", ".git/config", "a\0", "", "."])
def test_lender_path_cannot_escape_the_project(tmp_path, named):
    (tmp_path / "out").symlink_to(tmp_path.parent)
    assert local_path(tmp_path, named) is None
    assert local_path(tmp_path, "src/new file.py") == str(tmp_path / "src/new file.py")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("event", "forms", "replies", "answer"),
    [
        (QUESTION, False, ["B"], {"answers": {"db": "B"}}),
        (QUESTION, False, ["Type an answer"], {"answers": {}, "text": questions.LATER}),
        (QUESTION, True, [{"choice0": "1"}], {"answers": {"db": "B"}}),
        (QUESTION, True, [{"choice0": "1", "text0": "C"}], {"answers": {"db": "C"}}),
        (QUESTION, True, [], {"text": questions.LATER}),
        (kinds.Question(id="q", text="Why?"), True, [{"text": "Speed."}], {"text": "Speed."}),
        (REQUEST, False, ["Yes"], {"approve": True}),
        (REQUEST, False, [], {"approve": False}),
        (REQUEST, True, [{"allow": "yes"}], {"approve": True}),
        (REQUEST, True, [], {"approve": False}),
        (PLAN, False, ["Approve"], {"approve": True}),
        (PLAN, False, ["Keep planning"], {"approve": False}),
        (PLAN, True, [{"decision": "approve"}], {"approve": True, "text": None}),
        (PLAN, True, [{"comment": "Add a test."}], {"approve": False, "text": "Add a test."}),
        (PLAN, True, [], {"approve": False, "text": None}),
    ],
)
def test_user_can_answer_a_question(event, forms, replies, answer):
    assert with_editor(Screen(*replies), lambda editor: questions.ask(editor, row(event)), forms) == answer


def test_request_is_shown_verbatim(tmp_path):
    text = shown(tmp_path, REQUEST).text()
    assert text.startswith("May the agent request this?\n\n```\n> # Add *it*\n")
    assert active(text) == []


def test_a_decision_reaches_an_editor_that_is_idle(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "LOOK_S", 0)
    request = {"id": "r", "requested_from": "alice/api", "summary": "Add tax", "reason": None, "ended_ms": None}
    ended = request | {"ended_ms": 1, "state": "CANCELLED", "error": None}
    node, screen = Mock(), Screen()
    node.call.side_effect = [{"requested": [request]}, {"requested": [ended]}]

    async def watch():
        editor = Editor(screen, "session", has_forms=False)
        idle = session.Session("session", tmp_path, Mock(chosen={}), editor, lambda **_: node)
        await idle._show_requests("turn")
        await idle._watching

    asyncio.run(watch())
    assert " to alice/api was cancelled" in screen.text()


def test_a_form_takes_several_choices():
    field = kinds.Field(name="db", text="Which?", options=DATABASE.options, multiple=True)
    event = row(kinds.Question(id="q", text="Which?", fields=(field,)))
    screen = Screen({"choice0": ["0", "1"], "text0": "C"})
    assert with_editor(screen, lambda editor: questions.ask(editor, event), True) == {"answers": {"db": list("ABC")}}


@pytest.fixture
def shop(tmp_path):
    files = {
        "my cart.py": "x\n",
        ".gitignore": ".env\n",
        ".env": "KEY\n",
        ".zenmeshignore": "*.csv\n",
        "a.csv": "1\n",
    }
    (tmp_path / "diary").write_text("mine\n")
    (repository(tmp_path / "shop", files) / "link").symlink_to(tmp_path / "diary")
    return tmp_path / "shop"


def read(screen, directory, *blocks):
    return with_editor(screen, lambda editor: prompts.read(editor, blocks, directory, None))


def test_mentions_selections_and_images_reach_the_agent(shop, tmp_path):
    uri = (shop / "my cart.py").as_uri()
    prompt = read(
        screen := Screen(),
        shop,
        words("Compare "),
        link(uri),
        words(" with "),
        embedded(f"{uri}#L2:3", "unsaved\n"),
        image(base64.b64encode(b"PNG").decode()),
    )
    selection = "`my cart.py#L2:3`"
    assert prompt.text == f"Compare `my cart.py` with {selection}\n\n{selection} in the editor:\n```\nunsaved\n```"
    assert [(one.name, one.read_bytes()) for one in prompt.attachments(tmp_path)] == [("image-1.png", b"PNG")]
    assert screen.asked == []


@pytest.mark.matrix
@pytest.mark.parametrize("name", [".env", "a.csv", "../diary", "link", ".git/config"])
def test_excluded_file_is_sent_only_with_permission(shop, name):
    uri = f"file://{shop}/{name}"
    named, text = link(uri), embedded(uri, "secret")
    kept = read(screen := Screen("Don't send"), shop, words("Look."), named, text)
    assert (kept.text, kept.files, len(screen.asked)) == ("Look.", [], 1)
    sent = read(Screen("Send"), shop, words("Look."), named)
    assert sent.files == [shop / name]
    assert str(shop.parent) not in sent.text


def test_directory_text_is_sent_only_with_permission(shop):
    screen, uri = Screen(), shop.as_uri()
    assert (read(screen, shop, link(uri)).text, screen.asked) == ("`.`", [])
    assert read(screen, shop, words("Look."), embedded(uri, ".env: KEY")).text == "Look."


@pytest.mark.parametrize(
    "block", [words(" "), acp.schema.AudioContentBlock(data="", mime_type="audio/wav"), image("a"), link("file://[")]
)
def test_a_bad_prompt_is_refused(shop, block):
    with pytest.raises(UsageError):
        read(Screen(), shop, block)


def test_only_known_commands_are_treated_as_commands():
    assert command_of([words("/branch fix\n")]) == ("branch", "fix")
    assert command_of([words("/review this")]) is None
    for wrong in ("/branch", "/model a b", "/follow now"):
        with pytest.raises(UsageError, match="usage: `/"):
            command_of([words(wrong)])


def test_models_and_efforts_follow_the_lender():
    options = Options({})
    assert "no swarm is offering" in options.problem()
    options.offers = [
        Offer("claude", "alice", "claude", (), models=("opus",), efforts=("low",)),
        Offer("codex", "carol", "codex", (), models=(), efforts=("low",)),
    ]
    assert "choose a lender" in options.problem()
    for name, value in ("lender", "claude@alice"), ("model", "opus"), ("effort", "low"):
        options.choose(name, value)
    assert (options.problem(), options.for_turn()) == (None, {"to": "alice", "model": "opus", "effort": "low"})
    options.choose("lender", "codex")
    assert (options.type, options.for_turn()) == ("codex", {"effort": "low"})
    now = {one["id"]: one["currentValue"] for one in map(plain, options.listed())}
    defaults = dict.fromkeys(("mode", "max_usd", "conversation_usd"), "default")
    assert now == {"lender": "codex", "effort": "low", **defaults}
    options.fixed_type = "codex"
    with raises(UsageError, "one of: codex, codex@carol"):
        options.choose("lender", "claude")


def test_an_editor_names_the_policy_that_forbids_all_coding_agents(monkeypatch):
    monkeypatch.setattr("frontends.coding.acp.options.coding_offers", lambda *_, **__: [])
    options = Options({})
    options.look(SimpleNamespace(agents=lambda: {"allowed_types": ["indexer"]}))
    assert mentions(options.problem(), "policy", "only indexer")


def test_total_includes_the_cost_that_a_draft_added_to_an_earlier_turn(tmp_path):
    info = {"id": "2", "state": "DONE", "type": "coder", "swarm": "alice", "result": "", "cost": {"usd": 2}}
    turn = Mock(id="2", info=info, typed_events=lambda **_: iter(()))
    turn._session.retry.return_value = {"turns": [{"id": "1", "cost": {"usd": 1.25}}, info]}

    async def follow(editor):
        turns = Turns(editor, tmp_path, print)
        turns.give_up({"id": "1", "cost": {"usd": 1}})
        await turns.follow(turn)

    with_editor(screen := Screen(), follow)
    assert "$3.25 total" in screen.text()
