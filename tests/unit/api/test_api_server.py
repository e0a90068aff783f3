"""The server keeps its limits and its socket, whatever clients do."""
# ruff: noqa: ASYNC240 - files in a temporary directory, looked at between two awaits

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tracemalloc
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

import lending.protocol.application  # noqa: F401  registers the operations of lending
from lending.protocol.commands.task_commands import TaskShow
from mesh.api import sockets
from mesh.api.server import Limits, serve
from mesh.protocol.commands import Failure, FailureKind, GetPeers, GetStatus, Invite, MemoryPut, Success
from mesh.protocol.parsing import Shared
from tests.support.api_client import CallFailed, Client
from tests.support.fakecontrol import FakeControl, serving
from tests.support.outcomes import raises
from wire.errors import Busy, ConfigError, NotRunning, ZenmeshError
from zenmesh.codes import Code, Coded
from zenmesh.common.frames import UPGRADED, take_frames


@pytest.fixture
def control() -> FakeControl:
    return FakeControl({GetPeers: Success(result={"peers": []})})


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


async def call(path: Path, operation: str, fields: dict[str, object] | None = None) -> dict[str, object]:
    return await trio.to_thread.run_sync(Client(path).call, operation, fields)


async def request(path: Path, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
    return await trio.to_thread.run_sync(Client(path).request, method, target, body)


async def raw(path: Path, data: bytes) -> bytes:
    """Send `data`, and return all that the server sends until it closes."""
    stream = await trio.open_unix_socket(str(path))
    async with stream:
        await stream.send_all(data)
        said = bytearray()
        while part := await stream.receive_some(65536):
            said += part
        return bytes(said)


async def test_operation_returns_its_result(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        assert await call(path, "peers") == {"peers": []}
        assert await call(path, "memory/put", {"key": "k", "value": [1]}) == {}
    assert control.asked == [GetPeers(), MemoryPut(key="k", value=b"[1]")]


async def test_status_includes_the_process_memory_usage(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        status = await call(path, "status")
    assert isinstance(status["rss_bytes"], int)
    assert status["rss_bytes"] > 1_000_000


async def test_a_failure_keeps_its_kind_and_advice(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        with pytest.raises(CallFailed, match="too few") as caught:
            await call(path, "memory/put", {"key": "nothing", "value": 1})
    assert caught.value.kind is FailureKind.NO_QUORUM
    assert caught.value.retry_after_s == 2.5


async def test_a_bad_request_is_a_usage_failure(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        with pytest.raises(CallFailed, match="no field 'bogus'") as caught:
            await call(path, "invite", {"bogus": 1})
    assert (caught.value.kind, caught.value.error_code) == (FailureKind.USAGE, "unknown_field")
    assert control.asked == []


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/v1/status", 200),
        ("GET", "/v1/peers", 200),
        ("GET", "/metrics", 200),
        ("GET", "/healthz", 200),
        ("GET", "/healthz?x=1", 200),
        ("GET", "/v1/nothing", 404),
        ("GET", "/", 404),
    ],
)
async def test_route_statuses(control: FakeControl, path: Path, method: str, target: str, status: int) -> None:
    async with serving(control, path):
        assert (await request(path, method, target))[0] == status


@pytest.mark.parametrize(
    ("head", "allowed"),
    [
        (b"POST /metrics", b"GET, HEAD"),
        (b"DELETE /healthz", b"GET, HEAD"),
        (b"GET /v1/invite", b"POST"),
        (b"HEAD /v1/peers", b"GET, POST"),
        (b"DELETE /v1/status", b"GET, POST"),
    ],
)
async def test_unsupported_method_lists_the_allowed_methods(
    control: FakeControl, path: Path, head: bytes, allowed: bytes
) -> None:
    async with serving(control, path):
        answer = await raw(path, head + b" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert b" 405 " in answer.partition(b"\r\n")[0]
    assert b"\r\nAllow: " + allowed + b"\r\n" in answer


@pytest.mark.parametrize("target", [b"/metrics", b"/healthz"])
async def test_head_is_get_without_the_body(control: FakeControl, path: Path, target: bytes) -> None:
    async with serving(control, path):
        answers = [
            await raw(path, method + b" " + target + b" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            for method in (b"GET", b"HEAD")
        ]
    (got, body), (head, nothing) = (answer.split(b"\r\n\r\n", 1) for answer in answers)
    assert b" 200 " in head
    assert (len(body) > 0, nothing) == (True, b"")
    assert head.splitlines()[0] == got.splitlines()[0]
    assert b"Content-Length: " in head


STORED = {
    "half an emoji": "\ud800",
    "a number of a hundred digits": 10**99,
    "both, deep down": {"a": [["\udfff", -(10**99)]]},
}


@pytest.mark.parametrize("value", STORED.values(), ids=STORED)
async def test_any_value_stored_by_a_swarm_can_be_read(control: FakeControl, path: Path, value: object) -> None:
    control.outcomes[GetPeers] = Success(result={"value": value})
    async with serving(control, path):
        assert await call(path, "peers") == {"value": value}


async def test_failed_operation_does_not_stop_the_server(control: FakeControl, path: Path) -> None:
    control.outcomes[GetPeers] = Success(result={"value": object()})  # a value that cannot be encoded
    async with serving(control, path):
        with pytest.raises(CallFailed, match="unexpected error") as caught:
            await call(path, "peers")
        assert caught.value.kind is FailureKind.FAILED
        assert await call(path, "status")


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"role": "queen", "read_only": None}, (200, None)),
        ({"role": "observer", "read_only": "why"}, (503, "why")),
        ({"role": "backup", "read_only": "why"}, (200, None)),
        ({"role": "queen", "read_only": None, "needs_recovery": "why"}, (503, "why")),
        (
            {"role": "queen", "read_only": None, "superseded_by": "second"},
            (503, "this node has not moved to the recovered federation: see `zenmesh status`"),
        ),
    ],
)
async def test_read_only_node_is_unhealthy(control: FakeControl, path: Path, status: dict, expected: tuple) -> None:
    control.outcomes[GetStatus] = Success(result={"lifecycle": "OPERATIONAL", **status})
    async with serving(control, path):
        code, body = await request(path, "GET", "/healthz")
        assert (code, json.loads(body).get("reason")) == expected


async def test_health_follows_the_lifecycle(control: FakeControl, path: Path) -> None:
    control.outcomes[GetStatus] = Success(result={"lifecycle": "CONNECTING", "waiting_for": ["alice"]})
    async with serving(control, path):
        code, body = await request(path, "GET", "/healthz")
        assert (code, json.loads(body)["waiting_for"]) == (503, ["alice"])
        control.outcomes[GetStatus] = Success(result={"lifecycle": "OPERATIONAL"})
        assert (await request(path, "GET", "/healthz"))[0] == 200


@pytest.mark.parametrize(
    ("lifecycle", "readiness", "expected"),
    [
        ("CONNECTING", None, (503, 503)),
        ("OPERATIONAL", {"ready": True, "reason": None, "awaits_vote": False}, (200, 200)),
        ("OPERATIONAL", {"ready": False, "reason": "why", "awaits_vote": False}, (200, 503)),
        ("OPERATIONAL", {"ready": False, "reason": "why", "awaits_vote": True}, (503, 503)),
    ],
)
async def test_readiness_is_stricter_than_health(
    control: FakeControl, path: Path, lifecycle: str, readiness: object, expected: tuple[int, int]
) -> None:
    control.outcomes[GetStatus] = Success(result={"lifecycle": lifecycle, "readiness": readiness})
    async with serving(control, path):
        assert ((await request(path, "GET", "/healthz"))[0], (await request(path, "GET", "/readyz"))[0]) == expected


GARBAGE = [
    (b"\x00\xff\x16\x03\x01 hello\r\n\r\n", b" 400 "),
    (b"GET / HTTP/1.1\r\nHost: x\r\n" + b"X-Long: " + b"x" * 40_000 + b"\r\n\r\n", b" 431 "),
    (b"POST /v1/peers HTTP/1.1\r\nHost: x\r\nContent-Length: 5000000\r\n\r\n" + b"x" * 1_100_000, b" 413 "),
    (b"POST /v1/peers HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", b" 400 "),
    (b"POST /v1/peers HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", b" 400 "),
]


@pytest.mark.parametrize(("data", "expected"), GARBAGE, ids=["binary", "header", "body", "length", "chunk"])
async def test_malformed_request_gets_a_response_and_affects_no_other_client(
    control: FakeControl, path: Path, data: bytes, expected: bytes
) -> None:
    async with serving(control, path):
        assert expected in (await raw(path, data)).split(b"\r\n")[0]
        assert await call(path, "peers") == {"peers": []}


async def test_client_disconnect_affects_no_other_client(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        for data in (b"", b"POST /v1/sta", b"POST /v1/peers HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{"):
            stream = await trio.open_unix_socket(str(path))
            await stream.send_all(data)
            await stream.aclose()
        assert await call(path, "peers") == {"peers": []}


async def test_one_connection_serves_many_requests(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        stream = await trio.open_unix_socket(str(path))
        async with stream:
            for _ in range(3):
                await stream.send_all(b"GET /v1/peers HTTP/1.1\r\nHost: x\r\n\r\n")
                assert b'{"peers":[]}' in await stream.receive_some(65536)
    assert control.asked == [GetPeers()] * 3


async def test_expect_header_gets_100_continue(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        stream = await trio.open_unix_socket(str(path))
        async with stream:
            await stream.send_all(
                b"POST /v1/invite HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
            )
            assert b" 100 " in await stream.receive_some(65536)
            await stream.send_all(b"{}")
            assert b" 200 " in await stream.receive_some(65536)
    assert control.asked == [Invite()]


async def test_idle_and_slow_clients_time_out(
    control: FakeControl, path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    limits = Limits(idle_s=5.0)
    async with serving(control, path, limits=limits):
        assert await raw(path, b"") == b""
        assert b" 408 " in await raw(path, b"POST /v1/peers HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{")
        assert trio.current_time() >= 10


async def test_a_node_that_never_answers_is_reported(
    control: FakeControl, path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    control.hang = True
    async with serving(control, path, limits=Limits(answer_s=3.0)):
        answer = await raw(path, b"GET /v1/peers HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert b"did not respond within 3 s" in answer


async def test_connections_over_the_limit_are_told_to_retry(control: FakeControl, path: Path) -> None:
    async with serving(control, path, limits=Limits(connections=2)):
        inside = [await trio.open_unix_socket(str(path)) for _ in range(2)]
        for stream in inside:
            await stream.send_all(b"GET /v1/peers HTTP/1.1\r\nHost: x\r\n\r\n")
            assert b" 200 " in await stream.receive_some(65536)
        assert b"too many connections" in await raw(path, b"")
        for stream in inside:
            await stream.aclose()
        while b"too many" in (answer := await raw(path, b"GET /v1/peers HTTP/1.0\r\n\r\n")):
            await trio.lowlevel.checkpoint()
        assert b" 200 " in answer


async def test_tcp_port_serves_only_metrics_and_health(control: FakeControl, path: Path) -> None:
    async with serving(control, path, "127.0.0.1:0") as addresses:
        host, port = addresses[0].split(":")

        async def get(target: str) -> bytes:
            stream = await trio.open_tcp_stream(host, int(port))
            async with stream:
                await stream.send_all(f"GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
                said = b""
                while part := await stream.receive_some(65536):
                    said += part
                return said

        assert b"zenmesh_node_batches_applied_total 3" in await get("/metrics")
        assert b" 200 " in await get("/healthz")
        elsewhere = await get("/v1/status")
        assert b" 404 " in elsewhere
        assert b"/v1/status not found: try /metrics, /healthz" in elsewhere, "operations are for the socket"


async def test_idle_metrics_clients_are_evicted_for_new_ones(control: FakeControl, path: Path) -> None:
    async with serving(control, path, "127.0.0.1:0", Limits(connections=4)) as addresses:
        host, port = addresses[0].split(":")
        idle = [await trio.open_tcp_stream(host, int(port)) for _ in range(10)]
        for _ in range(3):
            scraper = await trio.open_tcp_stream(host, int(port))
            await scraper.send_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
            assert b" 200 " in await scraper.receive_some(65536)
            idle.append(scraper)
        with trio.fail_after(60):
            assert await idle[0].receive_some(1) == b""  # the longest idle connection was closed
        for stream in idle:
            await stream.aclose()


@pytest.mark.parametrize(
    ("address", "kind"),
    [
        ("9464", ConfigError),
        ("localhost:http", ConfigError),
        ("localhost:99999", ConfigError),
        ("192.0.2.1:9464", Busy),
    ],
)
async def test_invalid_metrics_address_is_named_in_the_error(
    control: FakeControl, path: Path, address: str, kind: type[ZenmeshError]
) -> None:
    with pytest.raises(ExceptionGroup) as caught:
        async with serving(control, path, address):
            pass
    assert caught.group_contains(kind, match=address)


async def test_socket_is_private_and_removed_on_shutdown(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        mode = path.stat().st_mode
        assert stat.S_ISSOCK(mode)
        assert stat.S_IMODE(mode) == 0o600
    assert not path.exists()


def test_peer_credentials_come_from_the_kernel(path: Path) -> None:
    with sockets.listen(path) as listener, sockets.connect(path, 1.0), listener.accept()[0] as accepted:
        assert sockets.peer_uid(accepted) == os.geteuid()


async def test_other_users_are_rejected(control: FakeControl, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "peer_uid", lambda _sock: 12345)
    async with serving(control, path):
        assert await raw(path, b"") == b""
    assert control.asked == []


async def test_the_socket_of_a_dead_process_is_replaced(control: FakeControl, path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    async with serving(control, path):
        assert await call(path, "peers") == {"peers": []}


async def test_live_socket_and_unrelated_files_are_not_replaced(control: FakeControl, path: Path) -> None:
    async with serving(control, path):
        with pytest.raises(Busy, match="another process"):
            sockets.listen(path)
    path.write_text("precious")
    with pytest.raises(ConfigError, match="not a socket"):
        sockets.listen(path)
    assert path.read_text() == "precious"


async def test_long_home_path_is_supported(control: FakeControl, tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 120) / ("e" * 120)
    deep.mkdir(parents=True)
    path = deep / "control.sock"
    async with serving(control, path):
        assert await call(path, "peers") == {"peers": []}
    assert not path.exists()


def test_missing_node_is_reported(path: Path) -> None:
    with pytest.raises(NotRunning, match="zenmesh up"):
        Client(path).call("status")


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        pytest.param(b"", "it has stopped; see its log", id="nothing"),
        pytest.param(b"HTTP/1.1 200 OK\r\n", "not an HTTP response", id="half a head"),
        pytest.param(b"nonsense\r\n\r\n", "not an HTTP response", id="not http"),
        pytest.param(
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n{", "the response was truncated", id="half a body"
        ),
    ],
)
async def test_a_server_that_dies_midway_is_reported(path: Path, answer: bytes, why: str) -> None:
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(sockets.listen(path)))

    async def die() -> None:
        stream = await listener.accept()
        await stream.receive_some(65536)
        await stream.send_all(answer)
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(die)
        with pytest.raises(NotRunning, match=f"without responding .{why}"):
            await call(path, "status")


async def test_removed_socket_is_recreated(control: FakeControl, tmp_path: Path) -> None:
    """The server recreates its socket file if a temp-file cleaner removes it. Open connections keep working."""
    path = tmp_path / "place" / "control.sock"
    asked = [trio.Event(), trio.Event()]

    def place() -> Path:
        path.parent.mkdir()
        next(event for event in asked if not event.is_set()).set()
        return path

    async with trio.open_nursery() as nursery:
        await nursery.start(serve, control, place, None, Limits(look_s=0.01))
        with await trio.to_thread.run_sync(sockets.connect, path, 5.0) as early:
            shutil.rmtree(path.parent)
            with trio.fail_after(60):
                await asked[1].wait()
            assert await call(path, "peers") == {"peers": []}
            early.sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            assert b" 200 " in await trio.to_thread.run_sync(early.recv, 4096)
        nursery.cancel_scope.cancel()
    assert not path.exists()


def test_suspended_node_is_reported(path: Path) -> None:
    """After Ctrl-Z, the node still listens but does not answer."""
    program = "import pathlib, signal, sys; from mesh.api.sockets import listen; "
    program += "kept = listen(pathlib.Path(sys.argv[1])); print(flush=True); signal.pause()"
    with subprocess.Popen([sys.executable, "-c", program, path], stdout=subprocess.PIPE) as node:
        assert node.stdout is not None
        node.stdout.readline()
        node.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(CallFailed, match=f"`kill -CONT {node.pid}`") as raised:
                Client(path).call("status")
        finally:
            node.kill()
    assert raised.value.kind is FailureKind.BUSY


def test_busy_node_is_not_reported_as_stopped(path: Path) -> None:
    with (
        contextlib.closing(sockets.listen(path)),
        raises(CallFailed, "is running, but", error_code="busy") as raised,
    ):
        Client(path, timeout_s=0.01).call("status")
    assert raised.value.kind is FailureKind.BUSY


UPGRADE = b"GET /v1/multiplex HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: zenmesh-multiplex\r\n\r\n"


@pytest.mark.parametrize(
    "frames",
    [b"1 /v1/status\n", b"1 /v1/status -1\n", b"1 /v1/status 9999999\n", b"x" * 300, b"1 /v1/status 0\n" * 2],
)
async def test_a_malformed_frame_closes_only_its_connection(control: FakeControl, path: Path, frames: bytes) -> None:
    async with serving(control, path):
        control.hang = True
        assert (await raw(path, UPGRADE + frames)).endswith(b"Upgrade: zenmesh-multiplex\r\n\r\n")
        control.hang = False
        assert await call(path, "status")


async def test_multiplexed_requests_beyond_the_limit_are_refused(control: FakeControl, path: Path) -> None:
    control.hang = True
    async with serving(control, path, limits=Limits(multiplexed=1)), await trio.open_unix_socket(path) as stream:
        await stream.send_all(UPGRADE + b"1 /v1/status 0\n2 /v1/status 0\n")
        received = b""
        while b"limit of 1 waiting requests" not in received:
            received += await stream.receive_some()
        assert b"\r\n\r\n2 503 " in received


def frame(number: int, target: str, **fields: object) -> bytes:
    body = json.dumps(fields).encode()
    return b"%d %s %d\n%s" % (number, target.encode(), len(body), body)


async def receive_responses(stream: trio.SocketStream, count: int) -> dict[int, tuple[int, dict]]:
    received, responses = bytearray(), {}
    while len(responses) < count:
        received += await stream.receive_some()
        responses |= {number: (int(word), json.loads(body)) for number, word, body in take_frames(received, 1 << 20)}
    return responses


@contextlib.asynccontextmanager
async def multiplexing(path: Path, start_operation, **limits):
    async with trio.open_nursery() as nursery:
        await nursery.start(
            partial(serve, start_operation=start_operation), FakeControl(), path, None, Limits(**limits)
        )
        async with await trio.open_unix_socket(path) as stream:
            await stream.send_all(UPGRADE)
            assert await stream.receive_some() == UPGRADED
            yield stream
        nursery.cancel_scope.cancel()


async def test_unsent_responses_share_a_large_result(path: Path) -> None:
    replies, value = [], "x" * 200_000

    def start(operation, reply):
        replies.append(reply)
        return lambda: None

    async with multiplexing(path, start) as stream:
        await stream.send_all(b"".join(frame(number, "/v1/task/wait", task="aa") for number in range(50)))
        while len(replies) < 50:
            await trio.lowlevel.checkpoint()
        tracemalloc.start()
        for reply in replies:
            reply(Success(result={"result": value}))
        await trio.testing.wait_all_tasks_blocked()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        responses = await receive_responses(stream, 50)
    assert peak < 10 * len(value)
    assert [body["result"] for _, body in responses.values()] == [{"result": value}] * 50


async def test_each_multiplexed_request_has_its_own_outcome(path: Path) -> None:
    def start(operation, reply):
        match operation:
            case TaskShow(task="aa"):
                reply(Success(result={"id": "aa"}))
            case TaskShow(task="bb"):
                reply(Failure(kind=FailureKind.USAGE, message=Coded(Code.UNKNOWN_TASK, "no such task")))
            case Shared(operation=TaskShow(task="bb")):
                reply(Success(result={"id": "bb"}))
            case TaskShow(task="cc"):
                reply(Success(result={"id": object()}))
        return lambda: None

    async with multiplexing(path, start) as stream:
        requests = [
            frame(number, "/v1/task/show", task=task) for number, task in enumerate(["dd", "cc", 1, "bb", "aa"])
        ]
        await stream.send_all(b"".join(requests) + frame(5, "/v1/task/nothing") + frame(6, "/v1/status"))
        responses = await receive_responses(stream, 6)
    statuses = {number: status for number, (status, _) in responses.items()}
    assert statuses == {1: 500, 2: 400, 3: 200, 4: 200, 5: 404, 6: 200}
    assert [responses[number][1]["result"] for number in (3, 4)] == [{"id": "bb"}, {"id": "aa"}]


@pytest.mark.parametrize("ending", ["cancel", "close", "timeout"])
async def test_an_unanswered_request_is_withdrawn_and_frees_its_place(path: Path, ending: str) -> None:
    withdrawn, limits = trio.Event(), {"answer_s": 0, "look_s": 0.01} if ending == "timeout" else {}
    async with multiplexing(path, lambda operation, reply: withdrawn.set, multiplexed=1, **limits) as stream:
        await stream.send_all(frame(1, "/v1/task/show", task="aa") + b"1 cancel 0\n" * (ending == "cancel"))
        if ending == "close":
            await stream.aclose()
        elif ending == "timeout":
            assert "did not respond" in (await receive_responses(stream, 1))[1][1]["error"]["message"]
        await withdrawn.wait()
        async with await trio.open_unix_socket(path) as other:
            await other.send_all(UPGRADE)
            await other.receive_some()
            await other.send_all(frame(1, "/v1/status"))
            assert (await receive_responses(other, 1))[1][0] == 200


async def test_responses_that_are_ready_together_share_one_write(path: Path, monkeypatch) -> None:
    writes, send_all = [], trio.SocketStream.send_all
    async with multiplexing(path, lambda operation, reply: reply(Success()) or (lambda: None)) as stream:
        monkeypatch.setattr(trio.SocketStream, "send_all", lambda *both: writes.append(both[0]) or send_all(*both))
        await stream.send_all(b"".join(frame(number, "/v1/task/show", task="aa") for number in range(50)))
        await receive_responses(stream, 50)
    assert len(writes) == 1 + 1  # the requests, and the responses


async def test_watches_leave_connections_for_other_requests(control: FakeControl, path: Path) -> None:
    async with serving(control, path, limits=Limits(watching_connections=0)):
        await call(path, "memory/watch", {"wait_s": 60})
    assert [watch.wait_s for watch in control.asked] == [0]
