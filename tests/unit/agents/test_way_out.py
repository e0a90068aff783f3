"""The gateway reaches allowed hosts through the proxy of the lender. Proxy and resolver are mocks."""

from __future__ import annotations

import os
import socket
import ssl
import sys
import threading
from contextlib import suppress
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

import httpx
import pytest
import trio

from bootstrap.system.agents import _pip_install, _run
from mesh.agents.gateway.authorities import bundle
from mesh.agents.gateway.connection import Connection, Refused
from mesh.agents.gateway.hosts import Proxy
from mesh.agents.gateway.mirrors.names import NPM
from mesh.agents.gateway.own_settings import own_indexes, values_of, without_login
from mesh.agents.gateway.private.certificates import identity_for
from mesh.agents.gateway.private.index import send
from mesh.agents.gateway.private.tokens import trust_variables
from mesh.agents.gateway.reach import Targets, Tried, try_all
from mesh.agents.gateway.way_out import proxy_to
from tests.support.indexes import Index, basic
from tests.unit.agents.test_gateway_client import serving, socks_proxy
from wire.errors import ZenmeshError

LOGIN = basic("alice", "p#ss")
ADDRESSES = {"public.test": ["11.22.33.44"], "private.test": ["10.1.2.3"], "both.test": ["11.22.33.44", "10.1.2.3"]}
HOSTS = (*ADDRESSES, "unknown.test", "posing.test")


@pytest.fixture(autouse=True)
def shell(monkeypatch, tmp_path):
    async def resolve(host, *_, **__):
        if host not in ADDRESSES:
            raise socket.gaierror
        return [(0, 0, 0, "", (address, 0)) for address in ADDRESSES[host]]

    monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@pytest.fixture
def asked(monkeypatch, tmp_path):
    """Name a proxy whose pages quote the request, as Squid's do. Yield the first line of each request to it."""
    identity, lines = identity_for(frozenset({"unknown.test", "public.test"})), []

    class Handler(StreamRequestHandler):
        def handle(self):
            head = b"".join(iter(self.rfile.readline, b"\r\n"))
            lines.append(line := head.decode().partition(" HTTP/")[0])
            if LOGIN.encode() not in head or "/denied" in line:
                self.wfile.write(b"HTTP/1.1 %d No\r\n\r\n%s" % (403 if "/denied" in line else 407, head))
                return
            if "/socket" in line and b"upgrade" in head:
                self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")
                return
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n" + self.rfile.read(4 * line.startswith("POST")))
            if line.startswith("CONNECT"):
                with suppress(OSError):
                    identity.context.wrap_socket(self.connection, server_side=True).close()

    (tmp_path / "company.pem").write_bytes(identity.authority)
    monkeypatch.setenv("NODE_EXTRA_CA_CERTS", str(tmp_path / "company.pem"))
    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("all_proxy", f"http://alice:p%23ss@127.0.0.1:{server.server_address[1]}")
        yield lines
        server.shutdown()


async def ask(line, body="", header="host: x"):
    """Return the gateway's answer to an agent's request. Raises Refused."""
    agent, gateway = map(trio.SocketStream, trio.socket.socketpair())
    async with agent, gateway:
        await agent.send_all(f"{line} HTTP/1.1\r\n{header}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        await agent.send_eof()
        connection = Connection(gateway)
        await Proxy(HOSTS, lambda host: None).serve(await connection.request(), connection)
        return b"".join([part async for part in agent]).decode()


async def test_the_proxy_gets_an_allowed_name_and_the_body_of_a_post(asked):
    assert (await ask("CONNECT public.test:443")).startswith("HTTP/1.1 200 ")
    assert (await ask("POST http://me@public.test/a.git?b", "want")).endswith("\r\n\r\nwant")
    assert asked == ["CONNECT public.test:443", "POST http://public.test/a.git?b"]


@pytest.mark.parametrize("host", ["other.test", "private.test", "both.test", "public.test:8443"])
@pytest.mark.parametrize("line", ["CONNECT {}", "GET http://{}/"])
async def test_the_proxy_is_not_asked_for_what_the_lender_has_not_allowed(asked, line, host):
    with pytest.raises(Refused) as refused:
        await ask(line.format(host))
    assert (refused.value.status, asked) == (403, [])


@pytest.mark.long
async def test_a_name_that_only_the_proxy_knows_needs_its_certificate(asked):
    assert (await ask("CONNECT unknown.test:443")).startswith("HTTP/1.1 200 ")
    with pytest.raises(Refused, match="certificate is not trusted"):
        await ask("GET http://posing.test/")
    assert asked[2:] == ["CONNECT posing.test:443"]


async def test_no_page_of_the_proxy_shows_its_password(asked, monkeypatch):
    answer = await ask("GET http://public.test/denied")
    assert answer.startswith("HTTP/1.1 403")
    assert LOGIN not in answer
    with pytest.raises(Refused, match="usual methods"):
        await ask("TRACE http://public.test/")
    monkeypatch.setenv("all_proxy", f"http://alice:old@127.0.0.1:{proxy_to('http', 'public.test', 80).url.port}")
    for line in ("CONNECT public.test:443", "GET http://public.test/"):
        with pytest.raises(Refused, match="refuses hers"):
            await ask(line)


async def test_a_plain_request_cannot_switch_to_another_protocol(asked):
    answer = await ask("GET http://public.test/socket", header="host: x\r\nupgrade: websocket")
    assert answer.startswith("HTTP/1.1 200 ")


async def test_a_wrong_password_of_the_proxy_is_no_refusal_of_the_index(asked, monkeypatch):
    monkeypatch.setenv("all_proxy", f"http://alice:old@127.0.0.1:{proxy_to('http', 'public.test', 80).url.port}")
    with pytest.raises(Refused, match="proxy demands a password"):
        await send("GET", httpx.URL("http://public.test/simple/greet/"), [])


async def test_a_socks_proxy_carries_a_tunnel(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server, socks_proxy() as (address, ports):
        monkeypatch.setenv("all_proxy", address)
        port = server.getsockname()[1]
        await (await Proxy([f"public.test:{port}"], pytest.fail).open("public.test", port)).aclose()
    assert ports == [port]


@pytest.mark.parametrize(
    ("scheme", "host", "target"),
    [("socks5", "both.test", socket.inet_aton("11.22.33.44")), ("socks5h", "public.test", b"\x0bpublic.test")],
)
async def test_a_socks_proxy_gets_the_checked_address_unless_it_is_to_resolve_names(
    monkeypatch, scheme, host, target
):
    targets = []

    def serve(near, *_):
        near.recv(16)
        near.sendall(b"\5\0")
        targets.append(near.recv(512)[4:-2])
        near.sendall(b"\5\0\0\1" + bytes(6))

    with serving(serve) as port:
        monkeypatch.setenv("all_proxy", f"{scheme}://127.0.0.1:{port}")
        await (await Proxy(HOSTS, pytest.fail).open(host, 443)).aclose()
        with pytest.raises(Refused, match="private address"):
            await Proxy(HOSTS, pytest.fail).open("private.test", 443)
    assert targets == [target]


@pytest.mark.long
async def test_doctor_tries_each_host_through_the_proxy(asked):
    ((private, public),) = await try_all([Targets(("public.test", "private.test"), ())])
    assert public == Tried("public.test", "")
    assert "private address" in private.problem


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


@pytest.mark.parametrize("password", ["se/cret", "se#cret", "se@cret", "se'cret", "se#c/ret"])
def test_no_part_of_a_password_stays_in_an_address_or_in_the_error_of_an_installer(tmp_path, password):
    url = f"https://me:{password}@own.test:81/a"
    assert without_login(url) in ("", "https://own.test:81/a")
    with pytest.raises(ZenmeshError) as raised:
        _run(["sh", "-c", 'echo "Failed to parse: $0"; false', url], tmp_path, "failed")
    assert str(raised.value) == "failed: Failed to parse: https://***@own.test:81/a"


def test_a_sandbox_gets_the_certificates_that_npm_has_but_no_key(tmp_path):
    authority = identity_for(frozenset({"own.test"})).authority
    (tmp_path / "own.pem").write_bytes(b"-----BEGIN PRIVATE KEY-----\nAA\n-----END PRIVATE KEY-----\n" + authority)
    (tmp_path / ".npmrc").write_text("cafile=${HOME}/own.pem\n")
    assert ssl.PEM_cert_to_DER_cert(authority.decode()) in ssl.create_default_context(
        cadata=bundle().decode()
    ).get_ca_certs(binary_form=True)
    assert b"KEY-----" not in bundle()
    assert "NODE_EXTRA_CA_CERTS" in trust_variables((), "/run", hosts=["own.test"])


@pytest.mark.long
def test_uv_fetches_for_zenmesh_from_the_index_that_only_pip_has(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable))
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    with Index() as index:
        index.add_wheel("greet")
        (tmp_path / "pip").mkdir()
        (tmp_path / "pip/pip.conf").write_text(f"[global]\nindex-url = {index.pypi}\n")
        assert (_pip_install(tmp_path, "failed", "greet") / "greet.py").exists()
