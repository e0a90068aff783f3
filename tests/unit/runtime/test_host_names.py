"""Host names are resolved in the background. An answer that is too late for one dial serves the next."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator

import pytest
import trio

from mesh.runtime import names
from mesh.runtime.names import Hosts

NAME, FOUND = "node.example.org", "192.0.2.1"


class SlowServer:
    """A name server that answers when the test allows it."""

    def __init__(self) -> None:
        self.asked = 0
        self.answers = threading.Event()

    def getaddrinfo(self, host: str, *_: object) -> list[tuple[int, int, int, str, tuple[str, int]]]:
        self.asked += 1
        self.answers.wait()
        if host != NAME:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (FOUND, 0))]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowServer]:
    slow = SlowServer()
    monkeypatch.setattr(names.socket, "getaddrinfo", slow.getaddrinfo)
    yield slow
    slow.answers.set()


async def test_late_dns_answer_is_used_for_the_next_dial(server: SlowServer, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = Hosts()
    with monkeypatch.context() as patch, pytest.raises(socket.gaierror, match="lookup timed out"):
        patch.setattr(names, "SEARCH_S", 0.0)
        await hosts.addresses(NAME, socket.AF_INET)
    server.answers.set()
    assert await hosts.addresses(NAME, socket.AF_INET) == [FOUND]
    assert server.asked == 1
    assert await hosts.addresses(NAME, socket.AF_INET) == [FOUND]
    assert server.asked == 2


async def test_dead_name_servers_block_no_other_thread(server: SlowServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "SEARCH_S", 0.0)
    hosts = Hosts()
    for number in range(2 * names.MAX_SEARCHES):
        with pytest.raises(socket.gaierror):
            await hosts.addresses(f"{number}.example.org", socket.AF_INET)
    with trio.fail_after(20):
        assert await trio.to_thread.run_sync(lambda: "written") == "written"
    assert server.asked <= names.MAX_SEARCHES


async def test_hanging_lookup_is_restarted(server: SlowServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """A hanging lookup is restarted, because after a change of network the old name servers never answer."""
    monkeypatch.setattr(names, "REPLACE_AFTER_S", 0.0)
    hosts = Hosts()
    with monkeypatch.context() as patch, pytest.raises(socket.gaierror):
        patch.setattr(names, "SEARCH_S", 0.0)
        await hosts.addresses(NAME, socket.AF_INET)
    monkeypatch.setattr(names.socket, "getaddrinfo", lambda *_: [(2, 1, 0, "", ("192.0.2.2", 0))])
    assert await hosts.addresses(NAME, socket.AF_INET) == ["192.0.2.2"]


async def test_resolution_failure_reports_its_cause(server: SlowServer) -> None:
    server.answers.set()
    with pytest.raises(socket.gaierror, match="not known"):
        await Hosts().addresses("nobody.example.org", socket.AF_INET)
