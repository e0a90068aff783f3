"""A client keeps one connection for its next request, and never uses one that may be gone."""

from __future__ import annotations

import os
import socketserver
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler
from itertools import count
from unittest.mock import Mock

import pytest

from zenmesh.client import transport
from zenmesh.client.transport import SocketTransport
from zenmesh.common import sockets


class Numbered(BaseHTTPRequestHandler):
    """Answers with the number of the connection and the path."""

    protocol_version = "HTTP/1.1"

    def setup(self):
        super().setup()
        self.number = next(self.server.numbers)

    def do_POST(self):
        body = f"{self.number} {self.path}".encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        self.close_connection = self.path == "/last"


class Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

    def close_request(self, request):
        super().close_request(request)
        self.closed.set()


@pytest.fixture
def server(tmp_path):
    with sockets.address_of(tmp_path / "s") as address, Server(address, Numbered) as server:
        server.numbers, server.closed = count(), threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def ask(server, tmp_path, monkeypatch):
    monkeypatch.setattr("zenmesh.client.transport._REUSE_S", 60)
    transport = SocketTransport(lambda: tmp_path / "s", keep_alive=True)
    yield lambda path: transport.request("POST", path)[1].decode()
    transport.close()


def test_requests_share_a_connection_until_the_node_closes_it(ask, server):
    assert [ask("/a"), ask("/last")] == ["0 /a", "0 /last"]
    assert server.closed.wait(30)
    assert ask("/b") == "1 /b"


@pytest.mark.parametrize("change", [(os, "getpid", lambda: 1), (transport, "_REUSE_S", 0)], ids=["fork", "old"])
def test_a_connection_of_the_parent_or_an_old_one_is_not_used(ask, change):
    ask("/a")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(*change)
        assert ask("/b") == "1 /b"


def test_each_thread_gets_its_own_answer(ask):
    paths = [f"/{number}" for number in range(200)]
    with ThreadPoolExecutor(4) as threads:
        assert [answer.split()[1] for answer in threads.map(ask, paths)] == paths


def test_a_suspended_client_does_not_blame_the_node(ask, monkeypatch):
    woken, answer, hours = threading.Event(), Numbered.do_POST, count(step=3600)
    monkeypatch.setattr(Numbered, "do_POST", lambda handler: woken.wait(30) and answer(handler))
    monkeypatch.setattr(transport, "_LOOK_S", 0.01)
    monkeypatch.setattr(transport, "pause", woken.set)
    monkeypatch.setattr(transport, "time", Mock(wraps=time, monotonic=lambda: next(hours)))
    assert ask("/a") == "0 /a"
