"""A closed agent reaches an allowed HOST:PORT without a proxy. test_support_example.py does so with Postgres."""

from __future__ import annotations

import socket
import socketserver
import sys
import threading

import pytest

from lending.protocol.effects.agent_io import Mode, Pool, RunUsage
from tests.support.agents import bubblewrap, shell, working

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

CONNECTS_AT_IMPORT = """
import socket, sys
from zenmesh.agent import agent
database = socket.create_connection(("localhost", int(sys.argv[1]))).makefile("rw", 1)
def query(task):
    print(task.input, file=database, flush=True)
    return database.readline()
agent()(query).run()
"""

# It connects to none of the allowed addresses, because the gateway would then send traffic there.
LOOKS_AROUND = """
import errno, socket
def attempt(action, host, port):
    with socket.socket() as one:
        try: getattr(one, action)((host, port))
        except socket.gaierror: return "unknown"
        except OSError as error: return errno.errorcode[error.errno]
print(attempt("bind", "192.0.2.7", 5432), attempt("bind", "db.test", 6379), attempt("bind", "192.0.2.8", 5432))
print(attempt("connect", "192.0.2.7", 5433), attempt("connect", "192.0.2.8", 5432), attempt("connect", "a.test", 80))
print(open("/proc/net/tcp").read().count(":027C 00000000:0000 0A"))  # listeners on port 636
"""


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for number, line in enumerate(self.rfile):
            self.wfile.write(b"%d %s" % (number, line))


@pytest.fixture
def port():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_address[1]
        server.shutdown()


async def test_connection_opened_at_import_serves_and_is_recorded_for_each_task(tmp_path, port, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:9")
    command, host = (sys.executable, "-c", CONNECTS_AT_IMPORT, str(port)), f"localhost:{port}"
    pool = Pool(type="test", command=command, mode=Mode.LINES, closed=True, allow_hosts=(host,))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        assert [await driver.result("test-1", text) for text in "ab"] == ["0 a\n", "1 b\n"]
    reached = {one.run: one.hosts for one in driver.history if isinstance(one, RunUsage)}
    assert reached == {
        "r1": (host,),
        "r2": (host,),
    }


async def test_only_the_allowed_names_addresses_and_ports_exist(tmp_path):
    pool = shell(closed=True, allow_hosts=("192.0.2.7:5432", "192.0.2.7:636", "db.test:6379", "a.test"))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        printed = await driver.printed(f"/usr/bin/python3 - <<'END'{LOOKS_AROUND}END")
    listening, others, low_ports = map(str.split, printed.splitlines())
    assert listening == ["EADDRINUSE", "EADDRINUSE", "EADDRNOTAVAIL"]
    assert others == ["ECONNREFUSED", "ENETUNREACH", "unknown"]
    assert low_ports == ["1"]


async def test_task_says_why_its_connection_was_closed(tmp_path, port):
    with socket.socket() as stopped:
        stopped.bind(("127.0.0.1", 0))
        ports = port, stopped.getsockname()[1]
        pool = shell(closed=True, allow_hosts=tuple(f"127.0.0.1:{one}" for one in ports))
        ask = "bash -c 'exec 3<>/dev/tcp/127.0.0.1/{}; echo a >&3; head -1 <&3; true' 2>/dev/null;"
        async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
            ended = await driver.script("".join(map(ask.format, ports)))
    assert ended.value == b'"0 a"'
    assert f"failed to connect to 127.0.0.1:{ports[1]}" in ended.warning
