"""The gateway reaches allowed hosts through the proxy of the lender. Proxy and resolver are mocks."""

from __future__ import annotations

import gzip
import json
import os
import re
import socket
import ssl
import struct
import sys
import threading
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from urllib.parse import quote

import httpx
import pytest
import trio
import trio.testing

from bootstrap.system.agents import _pip_install, _run
from lending.gateway import bridge, lookups
from lending.gateway.authorities import bundle
from lending.gateway.connection import Connection, Refused
from lending.gateway.egress import proxy_to
from lending.gateway.hosts import Proxy
from lending.gateway.mirrors.names import NPM
from lending.gateway.own_settings import own_indexes, values_of, without_login
from lending.gateway.private.certificates import identity_for
from lending.gateway.private.index import send
from lending.gateway.private.tokens import trust_variables
from lending.gateway.reach import Targets, Tried, try_all
from tests.support.gateways import gateway as gateway_of
from tests.support.indexes import Index, basic
from tests.unit.lending.agents.test_gateway_client import serving, socks_proxy
from wire.errors import ZenmeshError

LOGIN = basic("alice", "p#ss")
ADDRESSES = {"public.test": ["11.22.33.44"], "private.test": ["10.1.2.3"], "both.test": ["11.22.33.44", "10.1.2.3"]}
HOSTS = (*ADDRESSES, "unknown.test", "posing.test")
PAGES = {  # the headers and the body of each error
    "/quoted": b"\r\n" + LOGIN.encode(),
    "/mailto": b"\r\n" + quote(LOGIN).encode(),
    "/escaped": b"\r\nalice:p&#35;ss",
    "/page": b"content-type: text/html\r\n\r\n" + LOGIN.encode()[:-3],
    "/packed": b"content-encoding: gzip\r\n\r\n" + gzip.compress(LOGIN.encode()),
    "/missing": b'content-type: application/json\r\n\r\n{"error": "no such package"}',
}


@pytest.fixture(autouse=True)
def shell(monkeypatch, tmp_path):
    async def resolve(host, *_, **__):
        if host[0].isdigit():
            return [(0, 0, 0, "", (host, 0))]
        if host not in ADDRESSES:
            raise socket.gaierror
        return [(0, 0, 0, "", (address, 0)) for address in ADDRESSES[host]]

    monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


class Asked(list):
    """The first line of each request that the proxy has read, also inside of its tunnels."""

    def __init__(self):
        super().__init__()
        self.misleads = False  # it resolves each name to a server of the company, which has another certificate
        self.login = LOGIN
        self.refuses = 0  # the status with which it answers each request but CONNECT, as Squid does


@pytest.fixture
def asked(monkeypatch, tmp_path):
    """Name a proxy that inspects TLS, and whose pages quote the request to it, as Squid's do."""
    identity, lines = identity_for(frozenset({"unknown.test", "public.test"})), Asked()

    def answer(stream, login=b""):
        head = b"".join(takewhile(bytes.strip, stream))
        lines.append(line := head.decode().partition(" HTTP/")[0])
        if lines.login.encode() not in login + head:
            return b"HTTP/1.1 407 No\r\n\r\n" + head
        if lines.refuses and not line.startswith("CONNECT"):
            stream.read(int((re.findall(rb"(?i)content-length: (\d+)", head) or [0])[0]))
            return b"HTTP/1.1 %d No\r\nX-Squid-Error: ERR_ACCESS_DENIED 0\r\n\r\n" % lines.refuses
        if "/failing" in line:
            stream.read(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
            return b"HTTP/1.1 503 No\r\n\r\n" + login
        for path, page in PAGES.items():
            if path in line:
                return b"HTTP/1.1 403 No\r\n" + page
        if "/socket" in line and b"upgrade" in head:
            return b"HTTP/1.1 101 Switching Protocols\r\n\r\n"
        return b"HTTP/1.1 200 OK\r\n\r\n" + stream.read(4 * line.startswith("POST"))

    class Handler(StreamRequestHandler):
        def handle(self):
            is_tunnel = self.rfile.peek(1).startswith(b"C")  # `lines` also has those of other connections
            self.wfile.write(first := answer(self.rfile))
            if b" 200 " in first and is_tunnel:
                server = identity_for(frozenset({"wiki.test"})) if lines.misleads else identity
                with suppress(OSError), server.context.wrap_socket(self.connection, server_side=True) as secure:
                    with secure.makefile("rb") as inner:
                        if inner.peek(1):
                            secure.sendall(answer(inner, LOGIN.encode()))

    (tmp_path / "company.pem").write_bytes(identity.authority + identity_for(frozenset({"wiki.test"})).authority)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "company.pem"))
    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("all_proxy", f"http://alice:p%23ss@127.0.0.1:{server.server_address[1]}")
        yield lines
        server.shutdown()


@pytest.fixture
def no_password(asked, monkeypatch):
    asked.login = ""
    monkeypatch.setenv("all_proxy", os.environ["all_proxy"].replace("alice:p%23ss@", ""))  # noqa: SIM112


async def ask(line, body="", header="host: x", proxy=None, through=""):
    """Return the gateway's answer to an agent's request, which may go `through` a tunnel. Raises Refused."""
    proxy = proxy or Proxy(HOSTS, lambda host: None)
    agent, gateway = map(trio.SocketStream, trio.socket.socketpair())
    request, answer = f"{line} HTTP/1.1\r\n{header}\r\ncontent-length: {len(body)}\r\n\r\n{body}", bytearray()

    async def as_agent():
        async with agent:
            stream = agent
            if through:
                await agent.send_all(f"CONNECT {through} HTTP/1.1\r\nhost: x\r\n\r\n".encode())
                if not await agent.receive_some():
                    return
            if through.endswith(":443"):
                tls = ssl.create_default_context(cadata=proxy.identity.authority.decode())
                stream = trio.SSLStream(agent, tls, server_hostname=through.partition(":")[0])
            await stream.send_all(request.encode())
            async for part in stream:
                answer.extend(part)

    with collapsed():
        async with trio.open_nursery() as nursery, gateway:
            nursery.start_soon(as_agent)
            connection = Connection(gateway)
            await proxy.serve(await connection.request(), connection)
    return answer.decode()


@contextmanager
def collapsed():
    try:
        yield
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


async def test_the_proxy_gets_an_allowed_name_and_the_body_of_a_post(asked):
    assert (await ask("POST /a.git?b", "want", through="public.test:443")).endswith("\r\n\r\nwant")
    assert (await ask("POST http://me@public.test/a.git?b", "want")).endswith("\r\n\r\nwant")
    assert (await ask("POST /a.git?b", "want", through="public.test:80")).endswith("\r\n\r\nwant")
    assert asked == ["CONNECT public.test:443", "POST /a.git?b"] * 3


@pytest.mark.long
@pytest.mark.usefixtures("no_password")
async def test_without_a_password_a_tunnel_carries_any_protocol(asked):
    answer = await ask("GET /socket", header="host: x\r\nupgrade: websocket", through="unknown.test:443")
    assert answer.startswith("HTTP/1.1 101 ")


@pytest.mark.matrix
@pytest.mark.parametrize("host", ["public.test", "unknown.test"])
async def test_name_resolved_by_the_proxy_is_verified_on_each_connection(asked, host):
    proxy = Proxy(HOSTS, pytest.fail)
    assert (await ask("GET /first", proxy=proxy, through=f"{host}:443")).startswith("HTTP/1.1 200 ")
    asked.misleads = True
    with pytest.raises(Refused, match="certificate is not trusted"):
        await ask("GET /second", proxy=proxy, through=f"{host}:443")
    assert "GET /second" not in asked


@pytest.mark.long
@pytest.mark.usefixtures("no_password")
async def test_unverifiable_connection_uses_the_checked_address(asked):
    asked.misleads = True
    await ask("GET http://public.test/a")
    await (await Proxy(HOSTS, pytest.fail).open("public.test", 443)).stream.aclose()
    by_address = ["GET http://11.22.33.44/a", "CONNECT 11.22.33.44:443"]
    assert [line for line in asked if line != "CONNECT public.test:443"] == by_address
    with pytest.raises(Refused, match="only with HTTPS"):
        await ask("GET http://unknown.test:81/", proxy=Proxy(["unknown.test:81"], pytest.fail))


@pytest.mark.parametrize("host", ["other.test", "private.test", "both.test", "public.test:8443"])
@pytest.mark.parametrize("line", ["CONNECT {}", "GET http://{}/"])
async def test_proxy_is_not_contacted_for_hosts_that_the_lender_has_not_allowed(asked, line, host):
    with pytest.raises(Refused) as refused:
        await ask(line.format(host))
    assert (refused.value.status, asked) == (403, [])


@pytest.mark.long
async def test_silent_dns_does_not_hold_up_a_connection_and_a_late_answer_is_checked(asked, monkeypatch):
    answers, resolve = trio.Event(), trio.socket.getaddrinfo

    async def slow(host, *_, **__):
        if host.endswith(".test"):
            await answers.wait()
            await trio.sleep(2 * lookups.PATIENCE_S)
            host = "private.test"
        return await resolve(host)

    monkeypatch.setattr(trio.socket, "getaddrinfo", slow)
    monkeypatch.setattr(lookups, "PATIENCE_S", 0.01)
    assert (await ask("GET /", through="unknown.test:443")).startswith("HTTP/1.1 200 ")
    with pytest.raises(Refused, match="certificate is not trusted"):
        await ask("GET /", through="posing.test:443")
    answers.set()
    await lookups._latest.get()["unknown.test"].done.wait()
    with pytest.raises(Refused, match="private address"):
        await ask("GET /", through="unknown.test:443")


@pytest.mark.long
async def test_a_name_that_only_the_proxy_knows_needs_its_certificate(asked):
    assert (await ask("GET http://unknown.test/")).startswith("HTTP/1.1 200 ")
    with pytest.raises(Refused, match="certificate is not trusted"):
        await ask("GET http://posing.test/")
    assert asked[2:] == ["CONNECT posing.test:443"]


@pytest.mark.matrix
@pytest.mark.parametrize("path", PAGES)
async def test_error_is_forwarded_unless_it_may_contain_the_proxy_password(asked, path):
    plain = await ask(f"GET http://public.test:81{path}", proxy=Proxy(["public.test:81"], pytest.fail))
    for answer in (plain, await ask(f"GET {path}", through="public.test:443")):
        assert answer.startswith("HTTP/1.1 403")
        assert answer.partition("\r\n\r\n")[2] == ('{"error": "no such package"}' if path == "/missing" else "")


@pytest.mark.long
async def test_no_request_can_ask_for_the_proxys_password(asked, monkeypatch):
    with pytest.raises(Refused, match="standard methods"):
        await ask("TRACE http://public.test/")
    assert "standard methods" in await ask("TRACE /", through="public.test:443")
    monkeypatch.setenv("all_proxy", f"http://alice:old@127.0.0.1:{proxy_to('http', 'public.test', 80).url.port}")
    for line in ("CONNECT public.test:443", "GET http://public.test/"):
        with pytest.raises(Refused, match="rejected the configured one"):
            await ask(line)


@pytest.mark.long
def test_proxy_error_page_is_not_returned_as_the_models_answer(asked, tmp_path):
    (key := tmp_path / "key").write_text("made-up-key")
    pool = {"model_api": "anthropic", "model_url": "https://public.test/failing", "key_file": str(key)}
    with gateway_of(**pool) as open_run:
        answer = open_run().http.post("/v1/messages", json={"model": "m", "max_tokens": 1, "messages": []})
    assert (answer.status_code, answer.text) == (503, "")


async def test_a_plain_request_cannot_switch_to_another_protocol(asked):
    answer = await ask("GET http://public.test/socket", header="host: x\r\nupgrade: websocket")
    assert answer.startswith("HTTP/1.1 200 ")


async def test_wrong_proxy_password_is_not_reported_as_an_index_refusal(asked, monkeypatch):
    monkeypatch.setenv("all_proxy", f"http://alice:old@127.0.0.1:{proxy_to('http', 'public.test', 80).url.port}")
    with pytest.raises(Refused, match="proxy requires a password"):
        await send("GET", httpx.URL("http://public.test/simple/greet/"), [])


async def test_a_socks_proxy_carries_a_tunnel(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server, socks_proxy() as (address, ports):
        monkeypatch.setenv("all_proxy", address)
        port = server.getsockname()[1]
        await (await Proxy([f"11.22.33.44:{port}"], pytest.fail).open("11.22.33.44", port)).stream.aclose()
    assert ports == [port]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("scheme", "host", "names"), [("socks5", "both.test", []), ("socks5h", "public.test", [b"\x0bpublic.test"])]
)
async def test_a_socks_proxy_gets_the_checked_address_for_a_server_without_tls(monkeypatch, scheme, host, names):
    targets = []

    def serve(near, *_):
        near.recv(16)
        near.sendall(b"\5\0")
        targets.append(near.recv(512)[4:-2])
        near.sendall(b"\5\0\0\1" + bytes(6))

    with serving(serve) as port:
        monkeypatch.setenv("all_proxy", f"{scheme}://127.0.0.1:{port}")
        await (await Proxy(HOSTS, pytest.fail).open(host, 443)).stream.aclose()
        with pytest.raises(Refused, match="private address"):
            await Proxy(HOSTS, pytest.fail).open("private.test", 443)
    assert targets == [*names, socket.inet_aton("11.22.33.44")]


@pytest.mark.long
async def test_doctor_tries_each_host_through_the_proxy(asked):
    ((private, public),) = await try_all([Targets(("public.test", "private.test"), ())])
    assert public == Tried("public.test", "")
    assert "private address" in private.problem


@pytest.fixture
async def database(monkeypatch):
    """Return a listener on loopback, and the entries that allow it."""
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(socket.create_server(("127.0.0.1", 0))))
    monkeypatch.setitem(ADDRESSES, "db.test", ["127.0.0.1"])
    port = listener.socket.getsockname()[1]
    async with listener:
        yield listener, (f"db.test:{port}", f"127.0.0.1:{port}")


@pytest.mark.long
async def test_doctor_reaches_a_database_without_the_proxy(asked, database):
    asked.login, (_, allowed) = "another", database
    ((tried,),) = await try_all([Targets(allowed, ())])
    assert (tried.name, tried.problem, "not through your proxy" in tried.note) == (allowed[0], "", True)


@pytest.mark.long
async def test_doctor_says_that_a_driver_cannot_reach_what_only_the_proxy_can(asked):
    ((tried,),) = await try_all([Targets(("unknown.test:5432",), ())])
    assert (tried.problem, "database drivers do not" in tried.note) == ("", True)


async def test_doctor_tries_an_address_that_belongs_to_no_allowed_name(database):
    _, (_, address) = database
    (found,) = await try_all([Targets(("private.test", address), ())])
    assert [(one.name, bool(one.problem)) for one in found] == [(address, False), ("private.test", True)]


async def test_a_host_that_has_stopped_sending_still_receives(database):
    listener, allowed = database
    agent, gateway = map(trio.SocketStream, trio.socket.socketpair())
    await agent.send_all(f"CONNECT {allowed[0]} HTTP/1.1\r\nhost: x\r\nzenmesh-direct: 1\r\n\r\n".encode())
    connection = Connection(gateway)
    async with agent, gateway, trio.open_nursery() as nursery:
        nursery.start_soon(Proxy(allowed, lambda host: None).serve, await connection.request(), connection)
        async with await listener.accept() as host:
            await host.send_eof()
            assert b"".join([part async for part in agent]).startswith(b"HTTP/1.1 200")
            await trio.testing.wait_all_tasks_blocked()
            await agent.send_all(b"late")
            await agent.send_eof()
            assert b"".join([part async for part in host]) == b"late"


@pytest.fixture
async def bridged(database, nursery, tmp_path, monkeypatch):
    """Return the agent's and the host's ends of a plain TCP connection through the bridge and the gateway."""
    listener, allowed = database
    monkeypatch.chdir(tmp_path)  # socket paths are limited to 107 bytes

    async def serve(stream):
        async with stream:
            connection = Connection(stream)
            await Proxy(allowed, lambda host: None).serve(await connection.request(), connection)

    with socket.create_server(("127.0.0.1", 0)) as port, socket.create_server("s", family=socket.AF_UNIX) as gateway:
        agent, loop = await trio.open_tcp_stream(*port.getsockname()), bridge._Loop()
        loop.advance(bridge._connect(loop, port.accept()[0], "s", allowed[0]))
        nursery.start_soon(serve, trio.SocketStream(trio.socket.from_stdlib_socket(gateway.accept()[0])))
    threading.Thread(target=loop.run, daemon=True).start()
    async with agent, await listener.accept() as host:
        yield agent, host


@pytest.mark.parametrize("agent_is", ["idle", "done", "sending"])
async def test_a_hosts_reset_reaches_the_agent_as_an_error(bridged, agent_is):
    agent, host = bridged
    await host.send_all(b"x")
    assert await agent.receive_some() == b"x"
    if agent_is == "done":
        await agent.send_eof()
        assert await host.receive_some() == b""
    if agent_is == "sending":
        await agent.socket.send(bytes(1 << 22))
    host.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await host.aclose()
    with pytest.raises(trio.BrokenResourceError):
        await agent.receive_some()


async def test_a_complete_stream_reaches_the_agent_unchanged(bridged, nursery):
    agent, host = bridged
    data = bytes(range(251)) * 20_000

    async def send():
        await host.send_all(data)
        await host.send_eof()

    nursery.start_soon(send)
    assert b"".join([part async for part in agent]) == data
    await agent.send_all(b"x")
    assert await host.receive_some() == b"x"


@pytest.mark.long
@pytest.mark.parametrize("status", [403, 503])
async def test_doctor_sees_a_refusal_inside_of_the_tunnel(asked, status):
    asked.refuses = status
    (found,) = await try_all([Targets(("unknown.test",), (f"https://public.test:{status}/simple/",))])
    assert [f"proxy returned HTTP {status}" in one.problem for one in found] == [True, True]


@pytest.mark.long
async def test_proxy_refusal_is_reported_as_such(asked):
    asked.refuses = 403
    assert "proxy returned HTTP 403" in await ask("GET /", through="public.test:443")
    with pytest.raises(Refused, match="proxy returned HTTP 403"):
        await send("GET", httpx.URL("http://public.test/simple/greet/"), [])
    asked.refuses = 503
    with pytest.raises(Refused, match="only with HTTPS"):
        await ask("GET http://unknown.test/")


@pytest.mark.long
def test_proxy_that_blocks_the_model_server_is_not_reported_as_a_bad_key(asked, tmp_path):
    asked.refuses = 403
    (key := tmp_path / "key").write_text("made-up-key")
    with gateway_of(model_api="anthropic", model_url="https://public.test", key_file=str(key)) as open_run:
        run = open_run()
        run.http.post("/v1/messages", json={"model": "m", "max_tokens": 1, "messages": []})
        assert "through the lender's proxy" in run.close().reason


def test_the_proxy_of_a_package_manager_serves_only_its_hosts(monkeypatch):
    Path("~/.npmrc").expanduser().write_text("registry=https://npm.test/\r\nhttps-proxy = http://proxy.test:81\r\n")
    assert proxy_to("https", "npm.test", 443).url.port == 81
    assert proxy_to("https", "git.test", 443) is None
    monkeypatch.setenv("https_proxy", "proxy.test:82")
    monkeypatch.setenv("no_proxy", "npm.test")
    assert proxy_to("https", "git.test", 443).url.port == 82
    assert proxy_to("https", "npm.test", 443) is proxy_to("https", "127.0.0.1", 443) is None


@pytest.mark.parametrize(
    ("file", "text", "kind"),
    [
        ("pip/pip.conf", "\ufeff[global]\r\nindex_url = https://me:secret@own.test/a\r\n", "pypi"),
        (
            "uv/uv.toml",
            '[[index]]\nurl = "https://b.test"\n[[index]]\nurl = "https://own.test/a"\ndefault = true',
            "pypi",
        ),
        ("uv/uv.toml", 'pip.index-url = "https://own.test/a"', "pypi"),
        (".yarnrc.yml", 'npmRegistryServer: "https://own.test/a"', "npm"),
        ("go/env", "GOPROXY=https://own.test/a,direct", "go"),
    ],
)
def test_an_index_is_found_in_the_settings_of_any_package_manager(tmp_path, file, text, kind):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text(text)
    (tmp_path / ".npmrc").write_bytes(b"\xff")
    assert own_indexes()[kind] == "https://own.test/a"


def test_a_setting_of_npm_may_have_spaces_and_quotes(tmp_path, monkeypatch):
    lines = (
        'cafile = "/My Files/own.pem" ; of the company',
        "registry=https://me:it's@own.test/a",
        "proxy=",
        "https-proxy=http://proxy.test:81",
        "noproxy[]=a.test, own.test",
    )
    (tmp_path / ".npmrc").write_text("\r\n".join(lines))
    assert "/My Files/own.pem" in values_of("certificates", "npm")
    assert own_indexes()["npm"] == "https://own.test/a"
    assert proxy_to("https", "own.test", 443) is None
    assert proxy_to("https", NPM, 443).url.port == 81
    monkeypatch.setenv("npm_config_noproxy", NPM)
    assert proxy_to("https", NPM, 443) is None


@pytest.mark.matrix
@pytest.mark.parametrize("password", ["se/cret", "se#cret", "se@cret", "se'cret", "se#c/ret"])
def test_passwords_are_fully_redacted_from_urls_and_installer_errors(tmp_path, password):
    url = f"https://me:{password}@own.test:81/a"
    assert without_login(url) in ("", "https://own.test:81/a")
    with pytest.raises(ZenmeshError) as raised:
        _run(["sh", "-c", 'echo "Failed to parse: $0"; false', url], tmp_path, "failed")
    assert str(raised.value) == "failed: Failed to parse: https://***@own.test:81/a"


@pytest.mark.long
def test_a_sandbox_gets_the_certificates_that_npm_has_but_no_key(tmp_path):
    authority = identity_for(frozenset({"own.test"})).authority
    (tmp_path / "own.pem").write_bytes(b"-----BEGIN PRIVATE KEY-----\nAA\n-----END PRIVATE KEY-----\n" + authority)
    (tmp_path / ".npmrc").write_text("cafile=${HOME}/own.pem\n")
    assert ssl.PEM_cert_to_DER_cert(authority.decode()) in ssl.create_default_context(
        cadata=bundle().decode()
    ).get_ca_certs(binary_form=True)
    assert b"KEY-----" not in bundle()
    assert "NODE_EXTRA_CA_CERTS" in trust_variables((), "/run", hosts=["own.test"])


def test_certificate_may_be_inline_in_the_npm_settings(tmp_path):
    authority = identity_for(frozenset({"own.test"})).authority.strip()
    (tmp_path / ".npmrc").write_text(f"ca[]={json.dumps(authority.decode())}\n")
    assert authority in bundle()


def test_a_sandbox_trusts_the_gateway_if_there_may_be_a_proxy(monkeypatch):
    assert "SSL_CERT_FILE" in trust_variables((), "/run", hosts=["own.test"], is_remote=True)
    monkeypatch.setenv("https_proxy", "proxy.test:81")
    assert {"SSL_CERT_FILE", "_JAVA_OPTIONS"} <= trust_variables((), "/run", hosts=["own.test"]).keys()
    assert not trust_variables((), "/run")


@pytest.mark.long
def test_uv_uses_the_index_configured_only_for_pip(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable))
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    with Index() as index:
        index.add_wheel("greet")
        (tmp_path / "pip").mkdir()
        (tmp_path / "pip/pip.conf").write_text(f"[global]\nindex-url = {index.pypi}\n")
        assert (_pip_install(tmp_path, "failed", "greet") / "greet.py").exists()
