"""A hook's answer becomes a vote. Any other behaviour is a harmless failure that leaks nothing."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome, Success, Vote
from mesh.runtime import clock
from mesh.runtime.hook import Hook, HookConfig, HookFailed, consult
from tests.support.outcomes import mentions, raises

SECRET = "token-of-the-operator"


def proposal(number: int = 1, deadline_s: float = 60.0) -> dict[str, Any]:
    return {
        "proposal": f"{number:032x}",
        "action": "set_priority",
        "details": {"target": SECRET},
        "deadline_ms": clock.wall_ms() + int(deadline_s * 1000),
    }


class Node:
    """A fake node that accepts or refuses votes, as the test sets."""

    def __init__(self, *outcomes: Outcome) -> None:
        self.outcomes = list(outcomes)
        self.votes: list[Vote] = []

    async def execute(self, operation: Operation) -> Outcome:
        assert isinstance(operation, Vote)
        self.votes.append(operation)
        await trio.lowlevel.checkpoint()
        return self.outcomes.pop(0) if self.outcomes else Success()


def python(code: str, **settings: Any) -> HookConfig:
    """Return the config of a hook that runs this Python code, with its parsed input in the variable `asked`."""
    program = [sys.executable, "-c", f"import json, os, sys, time\nasked = json.load(sys.stdin)\n{code}", SECRET]
    return HookConfig(program=program, **{"directory": Path("/"), **settings})


def answering(choice: str, **settings: Any) -> HookConfig:
    return python(f"print(json.dumps({{'choice': {choice!r}, 'reason': asked['action']}}))", **settings)


@asynccontextmanager
async def running(config: HookConfig, node: Node) -> AsyncIterator[Hook]:
    hook = Hook(config, node.execute)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hook.run)
        yield hook
        nursery.cancel_scope.cancel()


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.005)


@pytest.mark.matrix
@pytest.mark.parametrize("choice", ["approve", "reject", "abstain"])
async def test_hook_output_is_cast_as_a_vote(choice: str) -> None:
    node = Node()
    async with running(answering(choice), node) as hook:
        hook.ask(proposal(7))
        await until(lambda: hook.stats["votes"])
    assert node.votes == [Vote(proposal=f"{7:032x}", choice=choice, reason="set_priority")]
    assert hook.stats == {"questions": 1, "votes": 1}


async def test_hook_may_leave_the_vote_to_the_operator() -> None:
    node = Node()
    async with running(answering("ask"), node) as hook:
        hook.ask(proposal())
        await until(lambda: hook.stats["left"])
    assert (node.votes, hook.last_failure) == ([], "")


FAILURES = [
    pytest.param("sys.exit(3)", "it exited with status 3", id="exit code"),
    pytest.param("pass", "invalid output", id="silence"),
    pytest.param("print('approve')", "invalid output", id="no JSON"),
    pytest.param("print('{}')", "invalid output", id="no choice"),
    pytest.param("print(json.dumps({'choice': 'maybe'}))", "invalid output", id="no such choice"),
    pytest.param("print(json.dumps({'choice': 'approve', 'reason': 5}))", "invalid output", id="reason"),
    pytest.param(
        "print(json.dumps({'choice': 'approve', 'reason': 'x' * 513}))", "exceeds the limit of 512 bytes", id="long"
    ),
    pytest.param("print('[' * 10000)", "invalid output", id="nested"),
    pytest.param("while True: print('x' * 10000)", "its output exceeds the limit of 16384 bytes", id="endless"),
    pytest.param("os.kill(os.getpid(), 9)", "it exited with status -9", id="killed"),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("code", "why"), FAILURES)
async def test_failure_is_counted_and_reported_without_secrets(
    code: str, why: str, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node()
    with caplog.at_level(logging.DEBUG):
        async with running(python(f"print({SECRET!r}, file=sys.stderr)\n{code}"), node) as hook:
            hook.ask(proposal(9))
            await until(lambda: hook.stats["failures"])
    assert node.votes == []
    assert why in hook.last_failure
    assert mentions(caplog.text, f"proposal {9:032x}", "manual `zenmesh vote`")
    assert SECRET not in caplog.text + hook.last_failure


async def test_missing_program_is_a_failure() -> None:
    with raises(HookFailed, "not be started", "No such file"):
        await consult(HookConfig(program=["/no/such/program"], directory=Path("/")), b"{}")


async def test_hook_need_not_read_its_input() -> None:
    code = "import json; print(json.dumps({'choice': 'approve'}))"
    config = HookConfig(program=[sys.executable, "-c", code], directory=Path("/"))
    assert json.loads(await consult(config, b"x" * 10_000_000)) == {"choice": "approve"}


@pytest.mark.parametrize("parent", ["time.sleep(600)", "sys.exit(0)"], ids=["waits", "ends first"])
async def test_hook_times_out_and_its_children_are_killed(tmp_path: Path, parent: str) -> None:
    child_of = "child = os.fork()\nif child: open('child', 'w').write(str(child))"
    code = f"{child_of}\nif child: {parent}\ntime.sleep(600)"
    with raises(HookFailed, "timed out", "2 s"):
        await consult(python(code, directory=tmp_path, timeout_s=2.0), b"{}")
    child = int((tmp_path / "child").read_text())
    await until(lambda: not alive(child))


def alive(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.mark.long
async def test_running_and_queued_hooks_are_limited(tmp_path: Path) -> None:
    """Each program waits for a file that appears once two run. No third one starts before that."""
    node = Node()
    code = "while not os.path.exists('go'): time.sleep(0.01)\nprint(json.dumps({'choice': 'approve'}))"
    async with running(python(code, at_once=2, waiting=3, directory=tmp_path), node) as hook:
        for number in range(8):
            hook.ask(proposal(number))
        assert hook.stats["failures"] == 5
        assert hook.last_failure == "its queue is full (3 proposals)"
        await until(lambda: hook.stats["questions"] == 2)
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert hook.stats["questions"] == 2
        (tmp_path / "go").touch()
        await until(lambda: hook.stats["votes"] == 3)


async def test_hook_is_killed_once_the_proposal_is_decided_without_it(tmp_path: Path) -> None:
    """Of three hook runs, the running one is ended, a queued one never starts, and the undecided one votes."""
    node = Node()
    code = "open(asked['proposal'], 'w')"
    code += "\nwhile not os.path.exists('go'): time.sleep(0.01)\nprint('{\"choice\": \"reject\"}')"
    async with running(python(code, at_once=1, directory=tmp_path), node) as hook:
        for number in (1, 2, 3):
            hook.ask(proposal(number))
        await until(lambda: (tmp_path / f"{1:032x}").exists())
        for number in (1, 2, 4):  # the hook was never asked about proposal 4
            hook.conclude(f"{number:032x}")
        (tmp_path / "go").touch()
        await until(lambda: hook.stats["votes"])
    assert [vote.proposal for vote in node.votes] == [f"{3:032x}"]
    assert not (tmp_path / f"{2:032x}").exists()
    assert (hook.stats["overtaken"], hook.stats["failures"], hook.last_failure) == (2, 0, "")


async def test_late_vote_is_not_a_failure() -> None:
    """The node reports the decision before it refuses the vote."""

    async def execute(_: Operation) -> Outcome:
        hook.conclude(f"{1:032x}")
        return Failure(kind=FailureKind.USAGE, message="it is APPROVED")

    hook = Hook(answering("approve"), execute)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hook.run)
        hook.ask(proposal(1))
        await until(lambda: hook.stats["overtaken"])
        nursery.cancel_scope.cancel()
    assert (hook.stats["failures"], hook.last_failure) == (0, "")


async def test_vote_that_the_node_cannot_accept_yet_is_retried() -> None:
    alone = Failure(kind=FailureKind.NO_QUORUM, message="1 of 3", retry_after_s=0.01)
    node = Node(alone, alone)
    async with running(answering("approve"), node) as hook:
        hook.ask(proposal())
        await until(lambda: hook.stats["votes"])
    assert len(node.votes) == 3


@pytest.mark.parametrize(
    ("retry_after_s", "deadline_s"), [(None, 60.0), (0.01, -1.0)], ids=["never", "after the deadline"]
)
async def test_vote_that_the_node_refuses_is_a_failure(retry_after_s: float | None, deadline_s: float) -> None:
    node = Node(Failure(kind=FailureKind.REJECTED, message="it voted already", retry_after_s=retry_after_s))
    async with running(answering("approve"), node) as hook:
        hook.ask(proposal(deadline_s=deadline_s))
        await until(lambda: hook.stats["failures"])
    assert mentions(hook.last_failure, "rejected", "it voted already")
