"""`zenmesh demo` runs with and without a sandbox, in an awkward environment, and cleans up."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.swarm import Swarm
from frontends.demo.story import run_demo
from tests.support.cases import in_soak
from tests.support.commands import conforms
from tests.support.processes import ZENMESH, zenmesh
from wire.errors import Unavailable

pytestmark = pytest.mark.processes

PATIENCE_S = 600
FEDERATION = ("carol$ zenmesh peers", "alice", '{"bob": "fix the cart"}', "APPROVED")
MOVE = (
    "FAIL: total([3, 4], 0) is 4, not 7",
    "I follow a script",
    "from alice to carol",
    "DONE",
    "from my checkpoint",
)
RED = "FAIL: total([200], 10) is 200, not 180"
BRANCH = ("(HEAD -> main) Add the cart", "3 tests pass")


@pytest.fixture
def surroundings(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Yield the variables of an awkward user. Afterwards, check that the demo has left no file."""
    temporary = tmp_path / ("a long name " * 10).strip()
    temporary.mkdir()
    (tmp_path / "link").symlink_to(temporary)
    (tmp_path / "git").mkdir()
    (tmp_path / "git/ignore").write_text("*.py\n")
    (tmp_path / "git/config").write_text("[commit]\ngpgsign = true\n[core]\nautocrlf = true\n")
    yield {
        "TMPDIR": str(tmp_path / "link"),
        "XDG_CONFIG_HOME": str(tmp_path),
        "XDG_STATE_HOME": str(temporary / "state"),
        "GIT_CONFIG_GLOBAL": str(tmp_path / "git/config"),
        "GIT_DIR": str(temporary / "the user's repository"),
        "ZENMESH_HOME": str(temporary / "the user's home"),
        "COLUMNS": "30",
        "LC_ALL": "C",
    }
    assert list(temporary.iterdir()) == []


def assert_in_order(told: str, *parts: str) -> None:
    rest = told
    for part in parts:
        _, found, rest = rest.partition(part)
        assert found, f"{part!r} does not follow:\n{told}"


@pytest.mark.parametrize("count", [2, *in_soak(3, 4)])
def test_demo_refunds_once_without_any_other_program(
    surroundings: dict[str, str], tmp_path: Path, count: int
) -> None:
    surroundings["PATH"] = str(tmp_path / "no programs")
    told = zenmesh("demo", "--swarms", str(count), env=surroundings, patience_s=PATIENCE_S).out
    assert_in_order(
        told,
        '{"shop": "refund within a day"}',
        "APPROVED",
        "Order 7 is an espresso machine",
        "moved",
        "lost",
        "shop$ zenmesh task questions\nno questions are open",
        "Refund $480 to ada, for shop?",
        "Your refund is on its way (receipt R-7).",
        "billing$ cat payments.txt\npaid $480 for order 7\n\n",
    )
    assert not re.search(r"[0-9a-f]{32}/[0-9a-f]", told), "a subtask's generated key tells the reader nothing"


@pytest.mark.sandbox
def test_demo_shows_a_move_a_question_a_lender_crash_and_a_branch(surroundings: dict[str, str]) -> None:
    told = zenmesh("demo", "--coding", env=surroundings, patience_s=PATIENCE_S).out
    assert_in_order(
        told,
        *FEDERATION,
        "in a closed sandbox",
        *MOVE,
        f"the check failed, so the agent is asked to fix it (round 1 of 2): {RED}",
        "Question to alice/pricing",
        "How is a discount applied to a total?",
        "Answer from alice/pricing (commit ",
        "rounds down to whole cents",
        "its check passed",
        "carol$ kill -9",
        'It starts with "make the failing test pass"',
        "its check passed",
        "(fix) Test the empty list",
        "Keep the discount",
        "Add the prices",
        *BRANCH,
    )
    assert "warning" not in told
    assert told.count("I added the test.") == 1, "the answer was already shown as live output"


def test_script_replaces_the_agent_without_a_sandbox(surroundings: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "bwrap").write_text("#!/bin/sh\necho 'No permissions to create new namespace' >&2\nexit 1\n")
    (tmp_path / "bwrap").chmod(0o755)
    surroundings["PATH"] = os.pathsep.join([str(tmp_path), *os.get_exec_path()])
    assert_in_order(
        zenmesh("demo", "--coding", env=surroundings, patience_s=PATIENCE_S).out,
        *FEDERATION,
        "bubblewrap failed to run: No permissions",
        "A script stands in for the agent",
        "skips the agent's question",
        *MOVE,
        RED,
        "2 tests pass",
        "carol$ kill -9",
        "I added the test.",
        "(fix) now add a test",
        "(draft) make the failing test pass",
        *BRANCH,
    )


@pytest.mark.parametrize("count", [2, *in_soak(4)])
def test_demo_reports_missing_git_and_bubblewrap_and_runs_the_rest(
    surroundings: dict[str, str], tmp_path: Path, count: int
) -> None:
    surroundings["PATH"] = str(tmp_path / "no programs")
    ended = zenmesh(
        "demo", "--coding", "--swarms", str(count), "--json", env=surroundings, patience_s=PATIENCE_S
    ).json
    conforms(ended, "demo")
    steps = "\n".join(row["step"] for row in ended["steps"])
    assert_in_order(steps, "install bubblewrap", "install git", "migrates to", "killed (kill -9)", "passed the check")
    assert [row["lifecycle"] for row in ended["swarms"]] == ["OPERATIONAL"] * count
    assert len({(row["state_root"], row["height"]) for row in ended["swarms"]}) == 1
    assert ended["directory"] is None


def test_a_terminated_demo_cleans_up(surroundings: dict[str, str]) -> None:
    """Nothing is forked here: the signal comes while a command starts, and a late fork would outlive the demo."""
    command = [*ZENMESH, "demo", "--swarms", "2"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | surroundings) as demo:
        assert any(b"zenmesh peers" in line for line in demo.stdout)
        demo.terminate()
        demo.communicate()
    assert demo.returncode == 128 + signal.SIGTERM


def test_demo_reports_why_a_node_failed_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    start = Swarm.start

    def start_with_a_typo(swarm: Swarm) -> None:
        (swarm.path / "config.toml").write_text("[")
        start(swarm)

    monkeypatch.setattr(Swarm, "start", start_with_a_typo)
    with pytest.raises(Unavailable, match=r"the node of shop failed to start: .*config\.toml"):
        run_demo(2, False, aloud=False)
