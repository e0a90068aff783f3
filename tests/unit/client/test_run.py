"""`Client.run` against a simulated node: how many requests it makes, and what becomes of its task."""

import json

import pytest
import trio
from pydantic import BaseModel

import zenmesh
from chaos.simulator.customers import row_in
from mesh.api import routes
from mesh.protocol.commands import Success
from tests.support.borrower import pool, sim_of
from wire.time import SECOND
from zenmesh.common.version import VERSION


class Node:
    """A transport to a simulated node, whose agents take `seconds`. It records the operations that it receives."""

    _version_paths = ("/version",)

    def __init__(self, seconds):
        self.sim, self.agents = sim_of({"beta": (pool(),)})
        self.agents.takes = int(seconds * SECOND)
        self.operations = []

    def request(self, method, target, body=b""):
        result = {"version": VERSION}
        if method == "POST":
            self.operations.append(name := target.removeprefix(routes.PREFIX))
            result = row_in(self.sim.world.ask(self.sim["alpha"], routes.parse(name, body)))
        status, answer = routes.answer(Success(result=result))
        return status, json.dumps(answer).encode()


@pytest.mark.parametrize(("seconds", "operations"), [(0.1, ["task/submit"]), (5, ["task/submit", "task/wait"])])
def test_only_a_long_task_needs_a_second_request(seconds, operations):
    node = Node(seconds)
    result = zenmesh.connect(node).run("indexer", 7)
    assert (result, node.operations) == ({"by": "beta"}, operations)


def test_after_a_timeout_the_same_key_waits_for_the_same_task():
    client = zenmesh.connect(node := Node(5))
    with pytest.raises(zenmesh.WaitTimeout) as raised:
        client.run("indexer", 7, key="k", timeout=0)
    assert str(raised.value) == f"task {client.task(key='k').id[:8]} did not finish within 0 s"
    assert (client.run("indexer", 7, key="k"), len(node.agents.runs)) == ({"by": "beta"}, 1)


def test_a_timeout_says_why_the_task_is_queued():
    client = zenmesh.connect(node := Node(50))
    running = client.submit("indexer", 1)
    node.sim.world.run(SECOND)
    with pytest.raises(zenmesh.WaitTimeout, match="within 0 s: no agent of type indexer is free"):
        client.run("indexer", 2, timeout=0)
    with pytest.raises(zenmesh.WaitTimeout, match=r"within 0 s$"):
        running.wait(timeout=0)


async def test_the_async_client_converts_the_result_of_a_turn():
    class Reply(BaseModel):
        by: str

    client = zenmesh.AsyncClient(node := Node(0.1))
    assert await client.run("indexer", 7, session="chat", result_type=Reply) == Reply(by="beta")
    assert node.operations == ["task/submit"]


@pytest.mark.parametrize("restrictions", [None, "default"])  # with restrictions, `run` takes the path for files
async def test_cancelling_the_call_does_not_cancel_the_task(restrictions):
    class CancellingNode(Node):
        def request(self, method, target, body=b""):
            if target.endswith("task/wait"):
                trio.from_thread.run_sync(scope.cancel, trio_token=token)
                raise zenmesh.NotRunning("the caller has left")
            return super().request(method, target, body)

    token = trio.lowlevel.current_trio_token()
    with trio.CancelScope() as scope:
        await zenmesh.AsyncClient(node := CancellingNode(60), restrictions=restrictions).run("indexer", 7)
    assert (scope.cancelled_caught, node.operations) == (True, ["task/submit"])


@pytest.mark.parametrize("sends_files", [False, True])
def test_the_timeout_also_covers_the_submission(sends_files, tmp_path):
    def request(method, target, body=b""):
        raise zenmesh.NotRunning("it is restarting")

    (tmp_path / "claim.txt").write_text("7")
    client = zenmesh.connect(node := Node(0.1))
    client.run("indexer", 7)
    node.request = request
    with pytest.raises(zenmesh.WaitTimeout, match="the node did not confirm the submission within 0 s"):
        client.run("indexer", 7, timeout=0, dir=tmp_path if sends_files else None)


@pytest.mark.parametrize("differs", ["a different type or input", "different files, paths or modification times"])
def test_a_node_of_0_11_cannot_answer_other_input_with_the_keys_result(differs):
    why = f"task 0123abcd, which has the same key but {differs}. Use a different --key to submit a new task"

    class OldNode(Node):
        def request(self, method, target, body=b""):
            answer = json.loads(super().request(method, target, body)[1])
            answer["result"] |= {"warnings": [f"returning the existing {why}"], "warning_codes": ["key_reused"]}
            return 200, json.dumps(answer).encode()

    client = zenmesh.connect(OldNode(0.1))
    if "files" in differs:  # they may be the same
        assert client.run("indexer", 7, key="k") == {"by": "beta"}
    else:
        with pytest.raises(zenmesh.Rejected, match="task 0123abcd has the same key but a different type or input"):
            client.run("indexer", 7, key="k")
