"""The version checks between a client and its node. `tests/interop/test_client_versions.py` uses real releases."""

import httpx
import pytest
import trio

import zenmesh
from mesh.api import server
from mesh.protocol.commands import GetStatus, MemoryPut
from tests.support.fakecontrol import FakeControl, serving, serving_in_thread
from tests.support.outcomes import raises
from zenmesh.client.session import session_of
from zenmesh.client.transport import SocketTransport
from zenmesh.common.version import VERSION


@pytest.fixture
def control(tmp_path):
    with serving_in_thread(control := FakeControl(), tmp_path / "control.sock"):
        yield control


def pretend_release(monkeypatch, version):
    """Make the server report this version, and only in `status`."""
    monkeypatch.setattr(server, "VERSION", version)
    monkeypatch.setattr(server, "VERSION_PATH", "/absent")


def test_a_current_node_is_checked_once_without_an_operation(control, tmp_path, monkeypatch):
    request, targets = SocketTransport.request, []
    monkeypatch.setattr(SocketTransport, "request", lambda *given: targets.append(given[2]) or request(*given))
    with zenmesh.connect(tmp_path) as node:
        node.memory.put("a", 1, shared=False)
        node.memory.put("b", 2, shared=False)
    assert targets == ["/version", "/v1/memory/put", "/v1/memory/put"]
    assert [type(one) for one in control.asked] == [MemoryPut, MemoryPut]


def test_the_previous_release_is_accepted(control, tmp_path, monkeypatch):
    pretend_release(monkeypatch, "0.11.0")
    with zenmesh.connect(tmp_path) as node:
        node.memory.put("a", 1, shared=False)
    assert type(control.asked[-1]) is MemoryPut


@pytest.mark.parametrize(
    "use",
    [
        lambda node: node.submit("echo"),
        lambda node: node.call("status"),
        lambda node: node.request("POST", "/v1/leases", b"{}"),
        lambda node: session_of(node).call_waiting("task/show", {"task": "ab"}),
    ],
)
def test_an_older_node_is_refused_before_it_receives_an_operation(control, tmp_path, monkeypatch, use):
    pretend_release(monkeypatch, "0.9.2")
    with zenmesh.connect(tmp_path) as node:
        with raises(zenmesh.UsageError, error_code="node_too_old"):
            use(node)
        with pytest.raises(zenmesh.UsageError, match=rf"0\.9\.2, but this client is {VERSION}.*`zenmesh down`"):
            use(node)
        assert session_of(node).unchecked_status()["version"] == "0.9.2"
    assert {type(one) for one in control.asked} == {GetStatus}


async def test_concurrent_first_calls_share_one_check(tmp_path, monkeypatch):
    pretend_release(monkeypatch, "0.11.0")
    monkeypatch.setattr("zenmesh.client.session._CHECK_QUEUE_S", 60)
    control, node = FakeControl(), zenmesh.AsyncClient(tmp_path)
    async with serving(control, tmp_path / "control.sock"), trio.open_nursery() as nursery:
        for number in range(20):
            nursery.start_soon(node.memory.put, "key", number)
    assert [isinstance(one, GetStatus) for one in control.asked] == [True] + [False] * 20


async def test_a_multiplexed_submission_is_checked_too(tmp_path, monkeypatch):
    pretend_release(monkeypatch, "0.10.0")
    async with serving(control := FakeControl(), tmp_path / "control.sock"):
        with raises(zenmesh.UsageError, error_code="node_too_old"):
            await zenmesh.AsyncClient(tmp_path).submit("echo")
    assert {type(one) for one in control.asked} == {GetStatus}


def test_a_node_is_checked_again_after_an_outage(tmp_path, monkeypatch):
    with zenmesh.connect(tmp_path, reconnect_s=0) as node:
        with serving_in_thread(FakeControl(), tmp_path / "control.sock"):
            node.call("leases")
        with pytest.raises(zenmesh.NotRunning):
            node.status()
        pretend_release(monkeypatch, "0.10.0")
        with (
            serving_in_thread(FakeControl(), tmp_path / "control.sock"),
            raises(zenmesh.UsageError, error_code="node_too_old"),
        ):
            node.call("leases")


def test_the_node_refuses_only_a_client_that_declares_an_older_version(control, tmp_path):
    with httpx.Client(transport=httpx.HTTPTransport(uds=str(tmp_path / "control.sock"))) as http:

        def ask(user_agent):
            return http.get("http://zenmesh/v1/leases", headers={"User-Agent": user_agent}).json()

        for accepted in ("", "curl/8.5.0", "zenmesh/0.11.0", "zenmesh/1.0.0", "zenmesh-exporter/0.1"):
            assert ask(accepted)["ok"], accepted
        control.asked.clear()
        message = ask("zenmesh/0.10.0")["error"]["message"]
    assert all(part in message for part in ("0.10.0", VERSION, "upgrade zenmesh"))
    assert not control.asked
