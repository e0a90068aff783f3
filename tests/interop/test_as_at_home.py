"""A local agent and `zenmesh chat` get the same inputs. The scripted model must receive the same from both.

All that the user types or has in files stands in «these marks», so that it can be told from a program's own words.
The remaining differences are listed in docs/coding/reference/conversations-and-chat.md.
"""

from __future__ import annotations

import base64
import json
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.interop.test_handover_and_export import CODEX_CONFIG
from tests.support import npm
from tests.support.coding import KEY, TURN_S, git, lend, repository
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell
from tests.support.terminal import ENTER, Terminal

pytestmark = pytest.mark.processes

PIXEL = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
SHOP = {
    ".gitignore": "*.log\nCLAUDE.local.md\n",
    ".zenmesh.toml": 'check = "grep sum src/cart.py"\n',  # it is red at first
    ".claude/commands/fix.md": "«Fix issue $ARGUMENTS today»\n",
    ".claude/skills/tides/SKILL.md": "---\nname: tides\ndescription: «Reads tides»\n---\n«Look at the moon»\n",
    "CLAUDE.md": "«Use tabs»\n",
    "AGENTS.md": "«Use tabs»\n",
    "CLAUDE.local.md": "«My port is 81»\n",
    "README.md": "«A shop»\n",
    "src/CLAUDE.md": "«Prices are cents»\n",
    "src/AGENTS.md": "«Prices are cents»\n",
    "src/cart.py": "«max»\n",
    "src/tax.py": "«19 per cent»\n",
    "src/to do.txt": "«Buy milk»\n",
    "src/debug.log": "«It broke»\n",
    "src/test.sh": "echo $((6 * 7)) pass\n",
}
OWN = {
    ".claude/CLAUDE.md": "«Call me Captain»\n",
    ".claude/commands/tests.md": "---\ndescription: t\nallowed-tools: Bash(sh:*)\n---\n«Now !`sh test.sh` here»\n",
    ".claude/skills/move/SKILL.md": "---\ndescription: m\narguments:\n  - what\n  - to\n---\n«Move $what to $to»\n",
}
SETTINGS = '[personal]\ninstructions="~/.claude/CLAUDE.md"\ncommands="~/.claude/commands"\nskills="~/.claude/skills"'


class Input(NamedTuple):
    """An input that the user types, and the text that the model must receive. `before` runs in the user's shell."""

    typed: str
    brings: str
    step: Shell | Call | None = None
    before: str = ""
    asked: str = ""  # the chat asks this first, and the user confirms
    drops: bool = False  # the user drags a screenshot into the terminal
    restarts: bool = False  # the local agent must be restarted for this input


WHERE = Shell('echo "«$(git branch --show-current) in $(git rev-parse --show-prefix)»"')
FIX = Shell("sed -i s/max/sum/ cart.py; cat cart.py")
INPUTS = [
    Input("/fix 12", "Fix issue 12 today", asked="CLAUDE.local.md"),
    Input("«What does this project do?»", "What does this project do?"),
    Input('«Où est le 合計? "a" $HOME `b` <i>»', 'Où est le 合計? "a" $HOME `b` <i>'),
    Input("«Traceback:\n  one\n\n  two\n  three\nKeyError»", "Traceback:\n  one\n\n  two\n  three\nKeyError"),
    Input("/api/health «answers 500»", "answers 500"),
    Input("Explain @cart.py please", "max"),
    Input("Compare @../README.md with it", "A shop"),
    Input('Read @"to do.txt" please', "Buy milk"),
    Input("See @debug.log please", "It broke", asked="debug.log"),
    Input(" and @tax.py disagree", "19 per cent", drops=True),
    Input("Where are we?", "fix/login in src/", WHERE),
    Input("/tests ", "Now 42 pass here"),
    Input("/move cart shop", "Move cart to shop"),
    Input("When is high water?", "Look at the moon", Call("Skill", {"skill": "tides"})),
    Input("What is in my new file?", "new", Shell("cat new.txt"), before="echo «new» > new.txt"),
    Input("/fix 13 and 14", "Fix issue 13 and 14 today", before="git add . && git commit -qm Add"),
    Input("And where now?", "fix/logout in src/", WHERE, before="git branch -m fix/logout"),
    Input("Mend the total.", "sum", FIX),
    Input("Run the tests.", "42 pass", Shell('echo "«$(sh test.sh)»"')),
    Input("Which style?", "Use spaces", before="echo '«Use spaces»' > ../CLAUDE.md", restarts=True),
]
OF_CODEX = [INPUTS[1]._replace(asked="CLAUDE.local.md"), INPUTS[3], INPUTS[10], INPUTS[17]]


class Side:
    """One copy of the user's files, and what the model received from them for each input."""

    def __init__(self, model, top):
        self.model, self.got, self._known = model, [], set()
        self.here = repository(top / "shop", SHOP) / "src"
        for command in ("switch -qc fix/login", "config user.name Test", "config user.email test@example.org"):
            git(self.here, *command.split())
        self.screenshot = top / "screen shot.png"
        self.screenshot.write_bytes(base64.b64decode(PIXEL))

    def play(self, inputs, give):
        for number, one in enumerate(inputs):
            subprocess.run(["sh", "-c", one.before], cwd=self.here, check=True)
            self.model.requests.clear()
            self.model.on("", *filter(None, [one.step]), Say(answer := f"Answer-{number}."))
            give(one, answer)
            bodies = [json.dumps(sent.body, ensure_ascii=False) for sent in self.model.requests if sent.is_work]
            texts = {json.loads(f'"{text}"') for text in re.findall("«(.*?)»", bodies[-1])}
            assert one.brings in texts, one
            images = bodies[-1].count('"media_type": "image/')
            self.got.append((one.typed, sorted(texts - self._known), images, len(bodies)))
            self._known |= texts
        assert not self.model.refused


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with ScriptedModel(KEY) as model, Federation(tmp_path_factory.mktemp("at-home")) as federation:
        yield model, *federation.form("alice", "bob")


def borrowed(swarms, top, preset, inputs, *options):
    model, alice, bob = swarms
    lend(alice, model, preset, "--preset", preset, "--to", "bob", "--count", "2", path=npm.coding_agents())
    bob.wait_until(lambda _: preset in (offer["type"] for offer in bob.call("agents")["offers"]), "the offer")
    side = Side(model, top)

    def give(one, answer):
        if one.drops:
            chat.press(f"\x1b[200~'{side.screenshot}'\x1b[201~")
        chat.enter(one.typed)
        if one.asked:
            chat.shows("2. Yes")
            chat.enter("y")
        chat.shows(answer)
        chat.is_idle()

    with Terminal(bob, side.here, "chat", "--type", preset, *options) as chat:
        chat.shows(f"{preset} at alice")
        side.play(inputs, give)
        chat.enter("/apply")
        chat.shows("Applied changes to 1 file")
        assert chat.text.count("cart.py passed") == 1
    assert (side.here / "cart.py").read_text() == "«sum»\n"
    return side.got


def test_lent_claude_code_gets_the_same_context_as_a_local_one(swarms, tmp_path):
    user = repository(tmp_path / "user", OWN)
    with ScriptedModel(KEY) as model, ExitStack() as stack:
        side = Side(model, tmp_path / "home")
        known = {"hasCompletedOnboarding": True, "customApiKeyResponses": {"approved": [KEY[-20:]]}}
        known["projects"] = {str(side.here.parent): {"hasTrustDialogAccepted": True}}
        (user / ".claude.json").write_text(json.dumps(known))
        variables = {"ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": KEY, "TERM": "xterm-256color"}
        variables["CLAUDE_CODE_ENABLE_PROMPT_SUGGESTION"] = "false"

        def start(*more):
            command = [npm.claude_code(), *more, "--permission-mode", "acceptEdits", "--allowedTools", "Bash,Skill"]
            program = loopback_only(command, home=user, environment=variables, model=model)
            terminal = stack.enter_context(Terminal(None, side.here, program=program))
            terminal.shows("accept edits")
            return terminal

        def paste(text, shown):
            claude.press(f"\x1b[200~{text}\x1b[201~")
            claude.wait_until(lambda: shown in claude.text.rpartition("❯")[2], f"{shown} in its input")

        def give(one, answer):
            nonlocal claude
            if one.restarts:
                stack.close()
                claude = start("--continue")
            if one.drops:
                paste(f"'{side.screenshot}'", "[Image")
            paste(one.typed, "[Pasted" if "\n" in one.typed else one.typed.split()[-1])
            claude.press(ENTER)
            claude.wait_until(lambda: answer in claude.text and "esc to" not in claude.text, answer)

        claude = start()
        side.play(INPUTS, give)
    assert {"Use tabs", "Prices are cents", "My port is 81", "Call me Captain", "Reads tides"} <= {*side.got[0][1]}
    assert side.got[-1][2] == 1, "the screenshot"
    repository(Path(f"{swarms[2].directory}.user"), OWN | {".config/zenmesh/settings.toml": SETTINGS})
    assert borrowed(swarms, tmp_path / "chat", "claude", INPUTS) == side.got


@pytest.mark.soak
def test_lent_codex_gets_the_same_context_as_a_local_one(swarms, tmp_path):
    with ScriptedModel() as model:
        side = Side(model, tmp_path / "home")
        config = CODEX_CONFIG.format(url=model.url).replace("read-only", "danger-full-access")
        user = repository(tmp_path / "user", {".codex/config.toml": config})

        def give(one, _):
            command = ["codex", "exec", *(["resume", "--last"] if side.got else []), one.typed]
            command = loopback_only(command, home=user, path=npm.coding_agents(), model=model)
            subprocess.run(command, cwd=side.here, input=b"", check=True, timeout=TURN_S)

        side.play(OF_CODEX, give)
    assert {"Use tabs", "Prices are cents"} <= {*side.got[0][1]}
    assert borrowed(swarms, tmp_path / "chat", "codex", OF_CODEX, "--no-settings") == side.got
