"""`zenmesh chat` in a pseudo-terminal: Bob talks to the small scripted agent, which Alice lends him."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import zenmesh
from tests.support import small_acp_agent
from tests.support.coding import git, last_task, repository, typed
from tests.support.processes import ZENMESH, Federation, Home, patiently
from tests.support.terminal import CTRL_C, CTRL_D, DOWN, ENTER, ESC, UP, Terminal

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

SMALL = ("--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)


@pytest.fixture(scope="module")
def swarms(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Home]]:
    with Federation(tmp_path_factory.mktemp("chat")) as federation:
        alice, bob = federation.form("alice", "bob", agents={"alice": {"type": "count", "command": ["wc"]}})
        typed(alice, "lend", "small", *SMALL)
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 2, "both offers")
        yield [alice, bob]


@pytest.fixture
def bob(swarms: list[Home]) -> Iterator[Home]:
    yield swarms[1]
    for task in swarms[1].call("task/list")["tasks"]:
        if not task["ended_ms"]:
            swarms[1].cli("task", "cancel", task["id"], check=False)


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    return repository(tmp_path / "shop", {"cart.py": "x = 1\n", "src/notes": "zero\n"})


def turn(chat: Terminal, bob: Home, text: str) -> dict:
    """Send a prompt, and return its task once the chat shows that the turn has ended."""
    before = chat.text.count("cat history")
    chat.enter(text)
    chat.shows("cat history", before + 1)
    chat.is_idle()
    return last_task(bob)


def has_chunk(home: Home, part: bytes) -> bool:
    return any(part in file.read_bytes() for file in (home.directory / "chunks").glob("[0-9a-f]*"))


def test_changes_are_read_applied_undone_and_put_on_a_branch(bob: Home, shop: Path) -> None:
    with Terminal(bob, shop / "src", "chat") as chat:
        chat.shows("small at alice")
        assert any(has_chunk(bob, b"x = 1\n") for _ in patiently(60)), "it packs before the first prompt"
        turn(chat, bob, "Two lines:\n$ echo 'y = 2' >> cart.py")
        chat.shows("1 file to apply")
        chat.enter("/diff")
        chat.shows("2 + y = 2")
        (shop / "cart.py").write_text("x = 1\nmine\n")
        chat.enter("/apply")
        chat.shows("--conflicts")
        (shop / "cart.py").write_text("x = 1\n")
        chat.press(UP + ENTER)
        chat.shows("Applied changes to 1 file")
        (shop / "src/notes").write_text("edited between turns\n")
        chat.press("$ ")
        assert any(has_chunk(bob, b"edited between") for _ in patiently(60)), "it packs while the user types"
        turn(chat, bob, "cat src/notes >> cart.py")
        chat.enter("/apply")
        chat.shows("Applied changes to 1 file", 2)
        assert (shop / "cart.py").read_text() == "x = 1\ny = 2\nedited between turns\n"
        chat.enter("/diff")
        chat.shows("no changes to apply")
        git(shop, "switch", "-qc", "other")
        for times in (1, 2):
            chat.enter("/undo")
            chat.enter("/apply")
            chat.shows("you are now on branch other", times)
        chat.enter("/undo")
        chat.enter("/branch fix")
        chat.shows("Branch fix has")
        assert (shop / "cart.py").read_text() == "x = 1\ny = 2\n"
        assert git(shop, "show", "fix:cart.py").endswith("edited between turns\n")
        chat.enter("/help")
        chat.shows("send any other command")
        git(shop, "switch", "-q", "-")
        assert turn(chat, bob, "/review")["result"].endswith("/review")
        chat.press(CTRL_D)
        assert chat.exit_status() == 0
    assert f"--resume {last_task(bob)['conversation'][:8]}" in chat.text


def test_first_chat_offers_to_send_personal_files(
    swarms: list[Home], bob: Home, shop: Path, request: pytest.FixtureRequest
) -> None:
    user = repository(Path(f"{bob.directory}.user"), {".claude/CLAUDE.md": "Call me Captain Okapi."})
    request.addfinalizer(lambda: shutil.rmtree(user))
    with Terminal(bob, shop, "chat") as chat:
        chat.shows("Send them with your tasks?")
        chat.press(f"y{ENTER}")
        chat.shows("small at alice")
        turn(chat, bob, "$ cat ~/.agents/AGENTS.md >> ~/history")
        chat.shows("Captain Okapi")
    with Terminal(bob, shop, "chat", "-c", "--dry-run") as listing:
        listing.shows("22  ~/.claude/CLAUDE.md")
        listing.shows("1 personal file")

    def copies() -> bytes:
        return subprocess.run(["grep", "-rlsD", "skip", "Okapi", swarms[0].directory], capture_output=True).stdout

    assert copies()
    typed(bob, "conversation", "rm", last_task(bob)["id"])
    assert any(not copies() for _ in patiently(60)), copies()


def test_chat_offers_to_start_a_node(tmp_path: Path, shop: Path) -> None:
    with Federation(tmp_path / "homes") as federation:
        home = federation.home("carol")
        repository(Path(f"{home.directory}.user"), {".claude/CLAUDE.md": "Call me Captain Okapi."})
        with Terminal(home, shop, "chat") as chat:
            chat.shows("Start your node in the background?")
            chat.press("n" + ENTER)
            chat.shows("zenmesh up")
            assert chat.exit_status() != 0
        assert "Send them" not in chat.text
        try:
            with Terminal(home, shop, "chat") as chat:
                chat.shows("Start your node in the background?")
                chat.press(ENTER)
                for number, name in enumerate(("not a name!", "carol"), 1):
                    chat.shows("Your swarm's name", number)
                    chat.press(name + ENTER)
                chat.shows("Your node is running in the background")
                chat.shows("Which agent")
                chat.press("n" + ENTER)
                assert chat.exit_status() == 2
            tools = repository(tmp_path / "tools", {"claude-agent-acp": "#!/bin/sh\n"})
            (tools / "claude-agent-acp").chmod(0o755)
            variables = f"PATH={tools}:{os.environ['PATH']}", "ANTHROPIC_BASE_URL=http://127.0.0.1:9"
            with Terminal(home, shop, "chat", within=["env", *variables], columns=1000) as chat:
                for question, answer in (
                    ("Which agent", "claude"),
                    ("Paste your", "sk-ant-oat01"),
                    ("your own use", "y"),
                ):
                    chat.shows(question)
                    chat.press(answer + ENTER)
                chat.shows("use an API key instead. The key was not saved")
            assert not (home.directory / "claude.key").exists()
            assert (home.call("agents")["agents"], home.status()["swarm"]) == ([], "carol")
        finally:
            stopped = [typed(home, "down", "--json").json["stopped"] for _ in range(2)]
        assert stopped == [True, False]


def test_a_conversation_stays_on_its_branch_is_rewound_and_is_committed(bob: Home, shop: Path) -> None:
    git(shop, "switch", "-qc", "fix")
    with Terminal(bob, shop, "chat") as chat:
        chat.shows("on branch fix")
        first = turn(chat, bob, "an apple\n$ echo 'y = 2' >> cart.py; touch extra")["id"]
        git(shop, "switch", "-qc", "twin")
        chat.enter("/status")
        chat.shows("you are on branch twin, but")
        chat.enter("a question")
        chat.shows("❯ 1. Start a new conversation")
        chat.press(ENTER)
        chat.shows("cat history", 2)
        chat.is_idle()
        assert last_task(bob)["continues"] is None
        chat.enter(f"/resume {first[:8]}")
        chat.shows("You are now on branch twin")
    git(shop, "switch", "-q", "fix")
    with Terminal(bob, shop, "chat", "-c") as chat:
        chat.shows(f"conversation {first[:8]}")
        chat.shows("2 files to apply")
        turn(chat, bob, "a pear\n$ touch pear")
        chat.enter("/apply pear")
        chat.shows("Applied changes to 1 file")
        chat.enter("/rewind")
        chat.shows("❯ 1. a pear")
        chat.press(ENTER)
        chat.shows("Rewound 1 turn and restored 1 file")
        chat.shows("\n  Rewound the conversation to the end of task")
        assert chat.text.count("› /rewind") == 1
        answer = turn(chat, bob, "$ test ! -e pear")["result"]
        assert ("an apple" in answer, "a pear" in answer) == (True, False)
        chat.enter("/commit --amend")
        chat.shows("unknown option --amend")
        chat.enter('/commit -m "Add y"')
        chat.shows("Made 1 commit on fix")
        assert git(shop, "status", "--porcelain") == ""
        chat.enter("/rewind 2")
        chat.shows(f"discarded changes, run `zenmesh task diff {first[:8]}`, `zenmesh")
        chat.shows("small, a new conversation")
        assert turn(chat, bob, "a plum")["continues"] is None
    assert git(shop, "show", "--format=%s", "--name-only").split() == ["Add", "y", "cart.py", "extra"]


@pytest.mark.smoke
def test_the_agent_is_steered_interrupted_and_answered(bob: Home, shop: Path) -> None:
    with Terminal(bob, shop, "chat", "first", "stream") as chat:
        chat.shows("half a line")
        first = last_task(bob)["id"]
        chat.enter("rather ask")
        chat.shows("❯ 1. Red")
        chat.press(DOWN + ENTER)
        chat.shows("colour: Blue")
        chat.is_idle()
        assert (last_task(bob)["id"], chat.text.count("› rather ask")) == (first, 1)
        chat.enter("$ touch begun\nwait")
        chat.shows("waiting\n")
        chat.press(ESC)
        chat.shows("Interrupted")
        chat.enter("now ask")
        chat.shows("❯ 1. Red")
        chat.enter("green, please")
        chat.shows("colour: green, please")
        chat.shows("A begun")
        chat.press(f"a draft{CTRL_C}{CTRL_C}")
        chat.wait_until(lambda: b"again to exit" in chat.raw, "the hint")  # the screen has it for two seconds only
        chat.press(CTRL_C * 2)
        assert chat.exit_status() == 0


def test_shell_and_status_commands_do_not_affect_the_running_turn(bob: Home, shop: Path) -> None:
    editor = """EDITOR=sh -c 'trap "" INT; kill -INT 0; echo "!kill -QUIT \\$PPID; exit 3" > $0'"""
    with Terminal(bob, shop / "src", "chat", "then wait", columns=80, within=["env", editor]) as chat:
        chat.shows("waiting\n")
        chat.press("\x07")  # Ctrl-G
        chat.shows("exit 3")
        chat.enter("")
        chat.shows("exit status 3")
        chat.enter("!printf 'in %s, name? ' ${PWD##*/}; read name; echo got $name; exec cat")
        chat.shows("in shop, name?")
        chat.press("Bob\r")
        chat.shows("got Bob")
        chat.press(CTRL_C)
        chat.shows("killed by signal 2")
        chat.enter("/status")
        chat.wait_until(lambda: re.search("last turn +working", chat.text), "the status")
        chat.enter("/cost")
        chat.shows("No token usage recorded")
        chat.enter("/comit all")
        chat.shows("/comit is not a zenmesh command")
        assert (last_task(bob)["state"], last_task(bob)["words"]) == ("RUNNING", [])
        chat.press(ESC)
        chat.shows("Interrupted")
        chat.press(ENTER)
        chat.shows("This agent has no command /comit")


def test_command_output_is_sent_only_after_confirmation(bob: Home, shop: Path) -> None:
    with Terminal(bob, shop, "chat") as chat:
        chat.shows("zenmesh chat")
        chat.enter("!echo unasked-$((6*7))")
        chat.shows("unasked-42")
        chat.enter("!!echo declined-$((6*7))")
        chat.shows("Send this output with your next message?")
        chat.press(ENTER)
        chat.shows("The output will not be sent")
        chat.enter("!echo failed-$((6*7)) token=abcd1234efgh >&2; exit 3")
        chat.shows("!! to run it again")
        chat.enter("!!")
        chat.shows("secrets masked")
        chat.enter("2")
        chat.shows("1 file attached")
        heard = turn(chat, bob, "fix this")["result"]
        assert "failed-42 [masked: a key or password]\n[exit status 3]" in heard
        assert not any(word in heard for word in ("unasked", "declined", "abcd1234"))


def test_plan_is_rejected_then_approved_and_choices_persist(bob: Home, shop: Path) -> None:
    (shop.parent / "my note.txt").write_text("an attached note")
    with Terminal(bob, shop, "chat", "--plan", "--model", "large") as chat:
        chat.shows("plan mode")
        chat.enter("$ touch planned")
        chat.shows("Carry out this plan?")
        chat.enter("make it shorter")
        chat.shows("Rejected: make it shorter")
        chat.wait_until(lambda: "Carry out" in chat.text.partition("Rejected")[2], "the second plan")
        chat.press(ENTER)
        chat.shows("A planned")
        assert "plan mode" not in chat.footer
        chat.enter("/effort high")
        chat.enter(f"/attach '{shop.parent}/my note.txt'")
        chat.shows("1 file attached")
        result = turn(chat, bob, "read this")["result"]
        assert "my note.txt" in result or "an attached note" in result
        assert "model: large, effort: high" in turn(chat, bob, "choices")["result"]
        assert "large high" in chat.footer


def test_plan_mode_is_switched_off_without_an_approval(bob: Home, shop: Path) -> None:
    with Terminal(bob, shop, "chat", "--plan", "$ touch planned") as chat:
        chat.shows("Carry out this plan?")
        chat.enter("no")
        chat.shows("Rejected")
        chat.is_idle()
        assert "plan mode" in chat.footer
        chat.enter("/plan")
        chat.wait_until(lambda: "plan mode" not in chat.footer, "the end of plan mode")
        chat.enter("$ touch direct")
        chat.shows("A direct")


def test_unattended_plan_is_offered_in_the_next_chat(bob: Home, shop: Path) -> None:
    assert "# Plan" in typed(bob, "chat", "--repo", shop, "--plan", "-p", "$ touch later").out
    with Terminal(bob, shop, "chat", "-c", "--repo", ".") as chat:
        chat.shows("Carry out this plan?")
        assert "  ., on branch" not in chat.text, "the heading has the whole path"
        chat.enter("yes")
        chat.shows("› The plan is approved")
        chat.shows("cat history")
        assert "plan mode" not in chat.footer


def test_a_closed_terminal_and_a_restart_of_the_node_lose_nothing(bob: Home, shop: Path) -> None:
    with Terminal(bob, shop, "chat") as chat:
        chat.shows("/help")
        turn(chat, bob, "the first turn")
        chat.enter("then wait")
        chat.shows("waiting")
        chat.hang_up()
        chat.process.wait(60)
    with Terminal(bob, shop, "chat", "-c") as chat:
        chat.shows("esc to interrupt")
        chat.shows("waiting\n")
        assert chat.text.index("› the first turn") < chat.text.index("› then wait")
        bob.kill()
        chat.shows("60 s")
        bob.run()
        chat.enter("$ touch after")
        chat.shows("A after")
        assert chat.text.count("› then wait") == 1
        zenmesh.connect(bob.directory).task(last_task(bob)["id"]).say("from the page")
        chat.shows("› from the page")
        chat.is_idle()
        chat.press(UP * 2)
        chat.shows("› then wait", 2)


def test_narrow_terminal_picks_a_conversation_and_ignores_escape_codes(bob: Home, shop: Path) -> None:
    hostile = "\x1b]8;;http://evil.test\x07\x1b]0;title\x07 [safe](http://evil.test/a)"
    typed(bob, "chat", "--repo", shop, "-p", f"{hostile}\n$ touch 'a\x1b]0;title\x07'")
    with Terminal(bob, shop.parent, "chat", "--resume", columns=30, lines=12) as chat:
        chat.shows("❯ 1. ?]8;;")  # the heading has no room beside a long title
        chat.press(ENTER)
        chat.shows("1 file to")
        chat.resize(70, 20)
        chat.enter("/diff")
        chat.shows("new file")
        chat.enter("/exit")
        assert chat.exit_status() == 0
    assert "safe(http://evil.test/a)" in "".join(chat.text.split())
    assert "1 file have not been applied" in chat.text
    assert b"\x1b]" not in chat.raw
    assert b"\x07" not in chat.raw


def test_repository_options_do_not_carry_over_to_another_repository(bob: Home, shop: Path) -> None:
    other = repository(shop.with_name("other"), {".gitignore": "*.local\n"})
    (other / "notes.local").write_text("private\n")
    typed(bob, "chat", "--repo", other, "-p", "first")
    with Terminal(bob, shop, "chat", "--repo", ".", "--history", "--include", "*.local") as chat:
        chat.shows("small at alice")
        chat.enter(f"/resume {last_task(bob)['id'][:8]}")
        chat.shows("› first")
        chat.is_idle()
        chat.enter("$ (ls; git log --format=%s) > seen")
        chat.shows("1 file to apply")
        chat.enter("/apply")
        chat.shows("Applied changes to 1 file")
    assert (other / "seen").read_text() == "seen\nThe files as they were sent\n"


def test_without_a_terminal_it_prints_the_answer(bob: Home, shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shop.parent)
    assert "git init" in typed(bob, "chat", "-p", "x", check=False).err
    monkeypatch.chdir(shop)
    assert "no conversation found in" in typed(bob, "chat", "-c", "-p", "x", check=False).err
    assert "no prompt given" in typed(bob, "chat", check=False).err
    assert typed(bob, "chat", "-p", "$ touch made", "--apply").out.endswith("$ touch made\n")
    assert (shop / "made").exists()
    environment = {"ZENMESH_HOME": str(bob.directory), "XDG_STATE_HOME": f"{bob.directory}.state", "PATH": "/usr/bin"}
    piped = subprocess.check_output([*ZENMESH, "chat", "-c", "review"], input=b"a patch\n", env=environment)
    assert piped.endswith(b"review\n\na patch\n")


def test_only_changes_are_checked_and_a_passed_check_survives_a_question(bob: Home, shop: Path) -> None:
    (shop / ".zenmesh.toml").write_text('check = "echo SAW-$((6*7)); test ! -e slow || sleep 999; test -e ok"\n')

    def outcome(text: str) -> tuple[str, str]:
        task = turn(chat, bob, text)
        return task["state"], task["check"]["status"]

    with Terminal(bob, shop, "chat") as chat:
        chat.shows("small at alice")
        assert outcome("What is x?") == ("DONE", "not_run")
        chat.enter("/check")
        chat.shows("The turn failed")
        chat.is_idle()
        assert chat.text.count("› /check") == 1
        assert outcome("Mend that.\n$ touch ok") == ("DONE", "passed")
        assert "> SAW-42" in typed(bob, "task", "wait", last_task(bob)["id"]).out
        assert outcome("Why?") == outcome("Sure?") == ("DONE", "passed")
        assert chat.text.count("ok passed") == 1
        chat.enter("/apply")
        chat.shows("Applied changes to 1 file")
        assert "warning" not in chat.text
        (shop / "cart.py").write_text("x = 2\n")
        assert outcome("And now?") == ("DONE", "not_run")

        chat.enter("$ touch slow done")
        chat.shows("Waiting for the check")
        assert any(last_task(bob)["files"] for _ in patiently(60)), "the changes are readable during the check"
        chat.enter("$ rm slow")
        chat.shows("ok passed", 2)
        chat.enter("/check off")
        assert outcome("$ rm ok") == ("DONE", "not_run")
        assert "check off" in chat.footer
        chat.enter("/check on")
        assert outcome("Why is your work red?") == ("DONE", "not_run")
    with Terminal(bob, shop, "chat", "-c") as chat:
        chat.shows("Why is your work red?")
        assert chat.text.count("ok passed") == 2


def test_prompt_and_attachments_survive_a_failed_setup(bob: Home, shop: Path) -> None:
    (shop / ".gitignore").write_text("*.log\n")
    for name in ("open", "private"):
        (shop / f"{name}.log").write_text(f"line of {name}\n")
    with Terminal(bob, shop, "chat", "--setup", "test -e ready") as chat:
        chat.shows("small at alice")
        chat.enter("Explain @open.log and @private.log.")
        for name, answer in ("open", "y"), ("private", "n"):
            chat.shows(f"{name}.log is not sent")
            chat.enter(answer)
        chat.shows("try again")
        (shop / "ready").touch()
        chat.enter("/check")
        chat.shows("This project has no check")
        chat.is_idle()
        turn(chat, bob, "try again")
        heard = typed(bob, "task", "wait", turn(chat, bob, "Thanks.")["id"]).out
    assert [heard.count(text) for text in ("Explain @open.log", "line of open", "line of private")] == [1, 1, 0]


def test_an_open_question_blocks_no_second_chat_and_a_wait_names_it(bob: Home, shop: Path) -> None:
    with zenmesh.connect(bob.directory) as node:
        asking = [node.submit("small", text="ask", repo=shop, attached=True) for _ in range(2)]
        for task in asking:
            assert any(event["kind"] == "question" for event in task.typed_events(attached=True))
        third = node.submit("small", text="Hello", repo=shop)
        remedy = f"zenmesh task answer {asking[0].id[:8]}"
        assert any(remedy in (third.refresh()["reason"] or "") for _ in patiently(60))
        asking[0].answer(text="Red")
        assert "Hello" in third.result()


def test_a_removed_conversation_leaves_no_names_of_files(bob: Home, shop: Path) -> None:
    (shop / "okapi-merger.txt").write_text("plans\n")
    with zenmesh.connect(bob.directory) as node:
        conversation = zenmesh.Conversation(node, type="small", repo=shop)
        for number in range(2):
            (shop / "src/notes").write_text(f"{number}\n")
            conversation.send(f"$ echo {number} >> cart.py").wait()
        assert has_chunk(bob, b"okapi-merger")
        node.remove_conversation(conversation.id)
    assert not has_chunk(bob, b"okapi-merger")


def test_block_applies_to_a_chat_that_specified_the_lender(bob: Home, shop: Path) -> None:
    git(shop, "config", "user.name", "Bob")
    git(shop, "config", "user.email", "bob@example.org")
    with Terminal(bob, shop, "chat", "--to", "alice", columns=200) as chat:
        chat.shows("small at alice")
        first = turn(chat, bob, "$ echo 'y = 2' >> cart.py")
        typed(bob, "lent", "block", "alice")
        try:
            chat.enter("/commit")
            chat.shows("did not provide a draft: alice is blocked")
            assert last_task(bob)["id"] == first["id"]
        finally:
            typed(bob, "lent", "unblock", "alice")


def test_blocked_borrower_is_notified(swarms: list[Home], bob: Home, shop: Path) -> None:
    told = "alice no longer lends small to you"
    with Terminal(bob, shop, "chat") as chat:
        chat.shows("small at alice")
        turn(chat, bob, "Hello")
        typed(swarms[0], "lent", "block", "bob")
        try:
            bob.wait_until(lambda _: not bob.call("agents")["offers"], "the end of the offers")
            assert told in typed(bob, "chat", "-p", "Hello", "--repo", shop, check=False).err
            chat.enter("Still there?")
            chat.shows(told)
        finally:
            typed(swarms[0], "lent", "unblock", "bob")
        chat.shows("cat history", 2)
