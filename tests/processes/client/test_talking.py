"""Users steer a running agent from the command line, Python, MCP and a remote grant, on real nodes."""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest
import trio

import zenmesh
from bootstrap.home.home import Home as HomeOnDisk
from frontends.coding.chat.history import PromptHistory
from frontends.mcp.tools import Tools
from frontends.web.app import App
from frontends.web.readers import Peeking
from frontends.web.scopes import SCOPES, Scope
from tests.support import small_acp_agent
from tests.support.commands import Machine
from tests.support.processes import ZENMESH, Federation, Home, all_vote
from zenmesh.common.manifest import Entry
from zenmesh.files import entries_of

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


@pytest.fixture(scope="module")
def swarms(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Home, Home]]:
    with Federation(tmp_path_factory.mktemp("talk")) as federation:
        alpha, beta = (
            federation.home(name).init().configure(voting={"default": "approve"}) for name in ("alpha", "beta")
        )
        command = [sys.executable, small_acp_agent.__file__]
        beta.lend(type="coder", command=command, mode="acp", lend_to=["alpha"], closed=True, efforts=["low", "high"])
        alpha.create_federation()
        alpha.run().wait_ready(60)
        beta.join(alpha.invite())
        beta.run().wait_ready(60)
        alpha.wait_until(lambda status: all_vote(status) and alpha.call("agents")["offers"], "beta's offer", 60)
        yield alpha, beta


@pytest.fixture
def alpha(swarms: tuple[Home, Home]) -> Home:
    return swarms[0]


@pytest.fixture
def cli(alpha: Home) -> Machine:
    return Machine(HomeOnDisk(alpha.directory))


def until(task: zenmesh.Task, text: str) -> None:
    next(event for event in task.typed_events(60) if event["text"] == text)


class Terminal:
    """A command on a pseudo-terminal."""

    def __init__(self, keyboard: int) -> None:
        self.keyboard, self.screen = keyboard, ""

    def sees(self, text: str) -> None:
        """Read until `text` appears on the screen, and discard the output up to its end."""
        while text not in self.screen:
            assert select.select([self.keyboard], [], [], 60)[0], self.screen
            try:
                self.screen += os.read(self.keyboard, 4096).decode(errors="replace")
            except OSError:
                pytest.fail(f"it ended without {text!r}: {self.screen}")
        self.screen = self.screen.partition(text)[2]

    def type(self, line: str) -> None:
        os.write(self.keyboard, f"{line}\n".encode())


@contextmanager
def in_terminal(alpha: Home, *arguments: str) -> Iterator[Terminal]:
    keyboard, line = pty.openpty()
    command = ["setsid", "--ctty", *ZENMESH, "task", *arguments, "--home", str(alpha.directory)]
    with subprocess.Popen(command, stdin=line, stdout=line, stderr=line) as process:
        os.close(line)
        try:
            yield Terminal(keyboard)
            with suppress(OSError):
                while os.read(keyboard, 4096):
                    pass
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(keyboard)


def test_message_steers_a_running_turn_or_starts_the_next(cli: Machine, node: zenmesh.Client, repo: Path) -> None:
    task = node.submit("coder", text="$ echo 'x = 2' > app.py\nwait", repo=repo)
    until(task, "waiting")
    assert "message to coder-1 on beta" in cli("task", "say", task.id[:8], "use tabs").out
    assert task.result(60).count("use tabs") == 1
    assert "[said] use tabs" in cli("task", "logs", task.id).out
    task.apply()
    turn = cli.json("task", "say", task.id[:8], "$ sed -i s/2/3/ app.py", "--wait")
    assert (turn["continues"], turn["state"]) == (task.id, "DONE")
    node.task(turn["id"]).apply()
    assert (repo / "app.py").read_text() == "x = 3\n"
    assert f"task {turn['id'][:8]} also includes the agent's later changes" in cli("task", "apply", task.id).err
    assert (repo / "app.py").read_text() == "x = 2\n"
    node.submit(text="$ echo 'y = 1' >> app.py", continues=task.id).wait(60)
    node.task(node.conversation(task.id)["last_turn"]["id"]).apply()
    assert (repo / "app.py").read_text() == "x = 3\ny = 1\n"


def test_new_turn_never_sends_a_newly_excluded_file(alpha: Home, repo: Path) -> None:
    node = zenmesh.Client(alpha.directory, on_warning=(warnings := list[str]()).append)
    task = node.submit("coder", text="wait", repo=repo)
    until(task, "waiting")
    (repo / ".zenmeshignore").write_text("app.py\n")
    assert "do not read it" in task.say("do not read it").result(60)
    assert f"task {task.id[:8]} contains app.py, which your ignore rules now exclude" in warnings[-1]
    for begin in (lambda: task.say("go on"), lambda: task.answer(approve=True)):
        with pytest.raises(zenmesh.Rejected, match=r"would resend app\.py"):
            begin()

    async def say_on_the_page() -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(App(node, Mock(), ["page"]))) as page:
            return await page.post("http://page/v1/task/say", json={"task": task.id, "text": "go on"})

    assert "would resend app.py" in trio.run(say_on_the_page).json()["error"]["message"]
    assert node.conversation(task.id)["last_turn"]["id"] == task.id
    assert node.submit(text="go on", continues=task.id).wait(60)["state"] == "DONE"
    assert "app.py" not in [os.fsdecode(one.path) for one in sent_to(node, task.say("go on"))]


def test_retry_at_another_lender_warns_about_a_newly_excluded_file(alpha: Home, repo: Path) -> None:
    node = zenmesh.Client(alpha.directory, on_warning=(warnings := list[str]()).append)
    row = (task := node.submit("coder", text="hello", repo=repo)).wait(60)
    (repo / ".zenmeshignore").write_text("app.py\n")
    for swarm in ("beta", "gamma"):
        assert not warnings
        task._update({**row, "attempts": [*row["attempts"], {"swarm": swarm}]})
    assert "forwarded to gamma with app.py, which your ignore rules now exclude" in warnings[0]


def test_removed_conversation_is_deleted_from_the_prompt_history(node: zenmesh.Client, repo: Path) -> None:
    for text in ("wait\n", "another conversation", "use the decoy"):
        PromptHistory(repo).store_string(text)
    task = node.submit("coder", text="wait", repo=repo)
    until(task, "waiting")
    task.say("use the decoy").wait(60)
    assert node.remove_conversation(task.id)["warnings"] == []
    assert list(PromptHistory(repo).load_history_strings()) == ["another conversation"]


def sent_to(node: zenmesh.Client, turn: zenmesh.Task) -> Iterator[Entry]:
    return entries_of(bytes.fromhex(turn.wait(60)["sent_files"]), node._session.chunks())


def test_undo_reverts_a_turn_that_only_committed(cli: Machine, node: zenmesh.Client, repo: Path) -> None:
    task = node.submit("coder", text="$ echo 'x = 2' > app.py", repo=repo)
    task.wait(60)
    task.apply()
    turn = task.say("$ git commit -qam two")
    turn.wait(60)
    turn.apply()
    turn.undo()
    assert node.conversation(task.id)["applied"] is False


def test_an_answer_in_the_plan_mode_of_a_repository_has_no_changes(node: zenmesh.Client, repo: Path) -> None:
    (repo / ".plan").touch()
    task = node.submit("coder", text="/review", repo=repo)
    task.wait(60)
    assert (task.info["plan"], task.info["files"], task.changes()) == (False, None, [])


def test_questions_and_plans_prompt_in_the_terminal(alpha: Home, repo: Path) -> None:
    with in_terminal(alpha, "submit", "--type", "coder", "--text", "ask", "--wait") as terminal:
        for text in ("Which colour?", "2. Blue", "Your answer (a number or text): "):
            terminal.sees(text)
        terminal.type("2")
        terminal.sees("colour: Blue")
    prompt = "$ touch new.py"
    with in_terminal(
        alpha, "submit", "--type", "coder", "--text", prompt, "--plan", "--repo", str(repo), "--apply"
    ) as terminal:
        for typed in ("add a test", "y"):
            terminal.sees("Approve this plan?")
            assert not (repo / "new.py").exists()
            terminal.type(typed)
    assert (repo / "new.py").exists()


def test_task_answer_prompts_if_no_answer_is_given(alpha: Home, node: zenmesh.Client) -> None:
    task = node.submit("coder", text="ask", attached=True)
    until(task, "Which colour?")
    with in_terminal(alpha, "answer", task.id, "--wait") as terminal:
        terminal.sees("2. Blue")
        terminal.sees("Your answer")
        terminal.type("2")
        terminal.sees("colour: Blue")


def test_a_question_is_answered_from_another_terminal(cli: Machine, node: zenmesh.Client) -> None:
    task = node.submit("coder", text="ask", attached=True)
    until(task, "Which colour?")
    assert "1. Red" in cli("task", "show", task.id).out
    assert "ANSWER` to answer" in cli("task", "answer", task.id).err
    assert "available fields: colour" in cli("task", "answer", task.id, "--field", "size=1").err
    assert "colour: Red" in cli.json("task", "answer", task.id, "1", "--wait")["result"]
    assert "no open question or plan" in cli("task", "answer", task.id, "2").err


def test_unattended_plan_can_be_approved_later(cli: Machine, node: zenmesh.Client, repo: Path) -> None:
    ran = cli(
        "task", "submit", "--type", "coder", "--repo", str(repo), "--text", "$ touch new.py", "--plan", "--wait"
    )
    assert ran.out.startswith("# Plan")
    (id_,) = set(re.findall(r"task answer (\w+) --approve", ran.err))
    assert node.task(id_).changes() == []
    turn = cli.json("task", "answer", id_, "--approve", "$ touch new.py", "--wait")  # the turn is not in plan mode
    assert [change.path for change in node.task(turn["id"]).changes()] == ["new.py"]


def test_choices_persist_and_attachments_are_not_part_of_the_changes(
    cli: Machine, node: zenmesh.Client, repo: Path, tmp_path: Path
) -> None:
    assert re.search(r"coder \(acp\) +beta +any +low high", cli("agents").out)
    assert "effort 'max' (available: low, high)" in cli("task", "submit", "--type", "coder", "--effort", "max").err
    (notes := tmp_path / "notes.md").write_text("the blue door")
    options = ("--repo", str(repo), "--model", "large", "--effort", "high", "--attach", str(notes), "--wait")
    first = cli.json("task", "submit", "--type", "coder", "--text", "read", *options)
    assert "the blue door" in first["result"]
    second = node.submit(text="choices", continues=first["id"])
    assert "model: large, effort: high" in second.result(60)
    assert second.changes() == []
    os.truncate(notes, 21 << 20)
    for path, why in ((notes, "limit of 20 MiB"), (tmp_path, "not a regular file"), (repo / "none", "No such file")):
        assert why in cli("task", "say", first["id"], "look", "--attach", str(path)).err


def test_a_model_answers_and_steers_through_mcp(node: zenmesh.Client, repo: Path) -> None:
    tools = Tools(node, repo)
    id_ = node.submit("coder", text="wait").id
    until(node.task(id_), "waiting")
    tools.wait_task(id_, 0, attached=True)
    tools.say_to_task(id_, "ask")
    assert "Which colour?" in tools.wait_task(id_, attached=True)
    tools.answer_task(id_, answers={"colour": "Red"})
    assert "colour: Red" in tools.wait_task(id_, attached=True)


def test_read_scope_can_neither_steer_nor_keep_an_agent_waiting(node: zenmesh.Client) -> None:
    assert SCOPES["task/say"] is SCOPES["task/answer"] is Scope.TASKS
    task = node.submit("coder", text="wait")
    until(task, "waiting")
    events = zenmesh.Client(Peeking(node)).task(task.id).typed_events(60, attached=True)
    next(events)
    task.say("ask")
    assert [event["text"] for event in events if event["kind"] == "answered"] == ["nobody is attached"]


def test_steering_messages_survive_killing_both_nodes(
    swarms: tuple[Home, Home], node: zenmesh.Client, repo: Path
) -> None:
    alpha, beta = swarms
    task = node.submit("coder", text="wait", repo=repo)
    until(task, "waiting")
    task.say("first, wait")
    until(task, "first, wait")
    address = alpha.addresses()[0].partition("/p2p/")[0]
    beta.kill()
    task.say("second")
    alpha.kill()
    alpha.run(listen=[address])
    beta.run()
    result = task.result(120)
    assert (result.count("first, wait"), result.count("second"), task.info["next_turn"]) == (1, 1, None)
