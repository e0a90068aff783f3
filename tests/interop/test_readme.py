"""The README works from top to bottom, with one home for each person, even after Bob has tried a first chat.

Claude Code and Codex are real, and their model is scripted. All nodes listen on loopback, without mDNS.
"""

import shlex
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support import npm
from tests.support.agent_scripts import use
from tests.support.coding import KEY, TURN_S, last_task, lend, repository, typed
from tests.support.documents import documents
from tests.support.pairings import code_at
from tests.support.processes import LOOPBACK, Federation, Home, patiently
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.support.terminal import ENTER, Terminal
from zenmesh import NotRunning

pytestmark = pytest.mark.processes

(README,) = (one for one in documents() if one.name == "README.md")
SMALL_AGENT = "--mode", "acp", "--", sys.executable, str(Path(__file__).parents[1] / "support/small_acp_agent.py")


class OwnHome(Home):
    """A home whose node is started by its owner's commands, and not by the test."""

    def wait_until(self, holds, what, timeout_s=TURN_S):
        for _ in patiently(timeout_s):
            with suppress(NotRunning):
                if holds(status := self.status()):
                    return status
        raise AssertionError(f"{self.name} timed out waiting for {what}")


class Readers(ExitStack):
    """Alice and Bob, who type the README's commands. Carol is a teammate who lends an agent."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory, self.shop = directory, repository(directory / "shop", {"page": "id\n"})
        self.model = self.enter_context(ScriptedModel(KEY))
        self.federation = self.enter_context(Federation(directory))
        self.alice, self.bob = map(self.new_home, ("alice", "bob"))

    def new_home(self, name: str) -> Home:
        home = OwnHome(self.directory / name, name)
        home.directory.mkdir(mode=0o700)
        (home.directory / "config.toml").write_text(f'listen = ["{LOOPBACK}"]\nmdns = false\n')
        self.callback(typed, home, "down", check=False)
        return home

    def terminal(self, home: Home, *words: str) -> Terminal:
        return self.enter_context(Terminal(home, self.shop, *words, columns=160, lines=100))

    def try_a_first_chat(self) -> None:
        """Bob starts a node from the chat, and leaves another chat open for the rest of the test."""
        chat = self.terminal(self.bob, "chat")
        for question, answer in ("Start your node", "y"), ("Your swarm's name", "bob"), ("Which agent", "n"):
            chat.shows(question)
            chat.press(answer + ENTER)
        chat.exit_status()
        typed(self.bob, "lend", "small", *SMALL_AGENT)
        self.open_chat = self.terminal(self.bob, "chat", "--type", "small", "Hello.")
        self.open_chat.shows("cat history")
        self.open_chat.is_idle()

    def follow(self, machine: str, words: list[str]) -> None:
        """Type one command, with this run's addresses, codes and paths in place of the printed ones."""
        home = self.alice if machine == "alice" else self.bob
        match words:
            case ["up", "--swarm", "alice"]:
                self.terminal(home, *words).shows("zenmesh up --bootstrap")
            case ["up", *_, "--bootstrap", _]:
                self.joining = self.terminal(home, *words[:-1], self.alice.addresses()[0])
                for question in "Leave the federation", "see the same code?":
                    self.joining.shows(question)
                    self.joining.press("y" + ENTER)
            case ["federation", "admit", *_, "--code", _]:
                typed(home, *words[:-1], code_at(home))
                assert self.joining.exit_status() == 0, self.joining.text
                assert self.bob.status()["federation_id"] == home.status()["federation_id"]
                self.check_open_chat()
            case ["up", "--secret-file", *_]:
                typed(home, "federation", "secret", secret := self.directory / "secret")
                typed(home, *(secret if word == "FILE" else word for word in words))
            case ["lend", *options]:
                options = [word for word in options if word not in ("--install", "--key-file", "~/model.key")]
                if "~/api" in options:
                    options[options.index("~/api")] = repository(self.directory / "api", {"fields": "id\n"})
                lend(home, self.model, *options, path=npm.coding_agents())
                self.bob.wait_offered(options[0])
            case ["chat", "--to", "carol", *_]:
                self.request_a_change(words)
            case ["chat", prompt]:
                self.model.on(prompt, Say("It passes."))
                chat = self.terminal(home, *words)
                chat.shows("❯ 1. coder")  # Bob also has his own agent
                chat.press(ENTER)
                chat.shows("It passes.")
            case ["review", "accept", "ID"]:
                typed(home, *words[:-1], typed(home, "review", "--json").json["reviews"][0]["id"])
                self.asking.shows("alice accepted")
            case _:
                typed(home, *words)

    def check_open_chat(self) -> None:
        """The chat that was open during the switch of federations shows a turn from another client."""
        typed(
            self.bob,
            "task",
            "submit",
            "--continue",
            last_task(self.bob)["id"],
            "--text",
            "Still there?",
        )
        self.open_chat.shows("cat history", 2)
        self.open_chat.is_idle()
        assert "not running" not in self.open_chat.footer

    def request_a_change(self, words: list[str]) -> None:
        carol = self.federation.home("carol").init()
        carol.join(self.alice.invite())
        carol.run().wait_ready(60)
        lend(carol, self.model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        self.bob.wait_until(lambda _: "carol" in str(self.bob.call("agents")["offers"]), "carol's offer")
        request = use("request_change", project="alice/api", request="Add the currency.")
        self.model.on("Add the currency.", Shell("echo currency >> fields"), Say("Added."))
        self.model.on("Show the currency.", request, Say("I have requested it."))
        self.asking = self.terminal(self.bob, *words, "Show the currency.")
        self.asking.shows("❯ 1. No")
        self.asking.enter("y")
        self.alice.wait_until(lambda status: status["reviews"] == 1, "a review", TURN_S)


def test_the_readme_works_in_its_printed_order(tmp_path):
    with Readers(tmp_path) as readers:
        readers.try_a_first_chat()
        for block in README.blocks():
            if block.language == "python":
                (app := tmp_path / "app.py").write_text(block.text)
                assert (
                    subprocess.check_output([sys.executable, app], cwd=tmp_path, timeout=TURN_S) == b"refunded $480\n"
                )
            for command in block.commands():
                program, *words = shlex.split(command.text, comments=True)
                if program == "zenmesh":  # the other commands build and install it
                    readers.follow(command.machine, words)
