"""The gateway in a company's network or cloud: certificates, proxies, the key's header, and betas."""

from __future__ import annotations

import json
import os
import select
import socket
import socketserver
import ssl
import threading
from base64 import b64encode
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from urllib.parse import unquote

import certifi
import h11
import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from lending.gateway import model_server
from lending.gateway.client import client_for, failure_of_transport, proxy_for
from lending.gateway.failures import BAD_CERTIFICATE, NO_PROXY
from lending.gateway.messages import Access
from lending.gateway.model_server import KeyHeader, ModelServer
from lending.gateway.requests import check_request
from tests.support.gateways import gateway
from tests.support.scripted_model import ScriptedModel

KEY = "made-up-key-of-the-lender"
ASK = {"model": "small", "max_tokens": 9, "messages": [{"role": "user", "content": "Hello"}]}


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy") or name.startswith("SSL_CERT_")]:
        monkeypatch.delenv(name)
    client_for.cache_clear()


@pytest.fixture
def pem(tmp_path):
    key, now, day = Ed25519PrivateKey.generate(), datetime.now(UTC), timedelta(days=1)
    name = x509.Name.from_rfc4514_string("CN=localhost")
    unsigned = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    signed = unsigned.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), False).sign(key, None)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (file := tmp_path / "server.pem").write_bytes(signed.public_bytes(Encoding.PEM) + secret)
    return file


@pytest.fixture
def model(pem):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pem)
    with ScriptedModel(KEY, tls) as model:
        model.url = f"https://localhost:{model.port}"
        yield model


def upstream(url="https://model.test", betas=""):
    headers = [("host", "gateway"), ("anthropic-version", "2023-06-01"), ("anthropic-beta", betas)]
    request = h11.Request(method="POST", target="/v1/messages", headers=headers)
    return check_request(request, json.dumps(ASK).encode(), Access(api="anthropic", url=url, key=KEY))


async def outcome(url):
    """Send a request with the gateway's client. Return its status, or the reason why it failed."""
    async with client_for(url) as client:
        try:
            return (await ModelServer(client).send(upstream(url))).status_code
        except httpx.HTTPError as error:
            return failure_of_transport(error, url, KEY).reason


@contextmanager
def serving(handle):
    """Yield the port of a server on loopback that calls `handle` for each connection."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handle) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def socks_proxy(greeting=b"\5\0"):
    """Yield the address of a SOCKS 5 proxy to loopback, and the ports that it has connected to."""
    ports = []

    def serve(near, *_):
        near.recv(16)
        near.sendall(greeting)
        if request := near.recv(512):
            ports.append(int.from_bytes(request[-2:]))
            with socket.create_connection(("127.0.0.1", ports[-1])) as far, suppress(ConnectionError):
                near.sendall(b"\5\0\0\1" + bytes(6))
                while data := (source := select.select([near, far], [], [])[0][0]).recv(65536):
                    (far if source is near else near).sendall(data)

    with serving(serve) as port:
        yield f"socks5://127.0.0.1:{port}", ports


@pytest.mark.long
def test_the_key_goes_only_to_a_server_with_a_valid_certificate(model, monkeypatch):
    monkeypatch.setenv("MODEL_KEY", KEY)
    with gateway(model_api="anthropic", model_url=model.url, key_env="MODEL_KEY") as open_run:
        run = open_run()
        assert run.http.post("/v1/messages", json=ASK).status_code == 502
        failure = run.close()
    assert (failure.reason, model.requests) == (BAD_CERTIFICATE.reason, [])
    assert "signed certificate" in failure.words


@pytest.mark.matrix
@pytest.mark.parametrize("named", ["", "SSL_CERT_FILE", "SSL_CERT_DIR"])
async def test_system_certificates_are_trusted_unless_the_lender_configures_others(model, pem, monkeypatch, named):
    monkeypatch.setattr(ssl.SSLContext, "set_default_verify_paths", lambda self: self.load_verify_locations(pem))
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: ssl.DefaultVerifyPaths(str(pem), *[""] * 5))
    if named:
        monkeypatch.setenv(named, certifi.where() if named == "SSL_CERT_FILE" else os.path.dirname(certifi.where()))
    assert await outcome(model.url) == (BAD_CERTIFICATE.reason if named else 200)


@pytest.mark.long
async def test_failed_handshake_reports_the_tls_error():
    def answer(near, *_):
        near.recv(4096)
        near.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        near.recv(4096)

    with serving(answer) as port, pytest.raises(httpx.ConnectError) as raised:
        await client_for(url := f"https://127.0.0.1:{port}").get(url)
    assert "SSL" in failure_of_transport(raised.value, url, KEY).words


async def test_a_socks_proxy_carries_the_request(model, pem, monkeypatch):
    with socks_proxy() as (address, ports):
        monkeypatch.setenv("SSL_CERT_FILE", str(pem))
        monkeypatch.setenv("all_proxy", address)
        assert (await outcome(model.url), ports) == (200, [model.port])


@pytest.mark.long
@pytest.mark.parametrize("password", ["12#34", "a/b?c", "p@ss:", "p%40ss"])
async def test_the_password_of_a_proxy_may_have_any_character(monkeypatch, password):
    requests = []

    def refuse(near, *_):
        requests.append(near.recv(4096))
        near.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")

    with serving(refuse) as port:
        monkeypatch.setenv("HTTPS_PROXY", f" http://CORP\\alice:{password}@127.0.0.1:{port} ")
        assert await outcome("https://localhost:1") == NO_PROXY.reason
    assert b64encode(f"CORP\\alice:{unquote(password)}".encode()) in requests[0]


@pytest.mark.long
@pytest.mark.parametrize("greeting", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b""], ids=["garbled", "silent"])
async def test_a_broken_proxy_is_named(monkeypatch, greeting):
    monkeypatch.setattr(model_server, "CONNECT_S", 0.05)
    with socks_proxy(greeting) as (address, _):
        monkeypatch.setenv("all_proxy", address)
        assert await outcome("https://localhost:1") == NO_PROXY.reason


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "no_proxy", "proxied"),
    [
        ("https://llm.corp.test", "", True),
        ("http://llm.corp.test", "", False),
        ("https://llm.corp.test", "fc00::/7, .corp.test", False),
        ("https://llm.corp.test", "rp.test,corp.test:8443,", True),
        ("https://llm.corp.test", "corp.test:443", False),
        ("https://llm.corp.test", "localhost,*", False),
        ("https://10.1.2.3:4000", "10.0.0.0/8", False),
        ("https://10.1.2.3:4000", "10.*", False),
        ("https://10.corp.test", "10.*", True),
        ("https://llm.corp.test", "localhost *.corp.test", False),
        ("https://llm.corp.test.", "", True),
        ("https://llm.corp.test.", "corp.test", False),
        ("https://[::1]:4000", "::1", False),
    ],
)
def test_only_a_proxy_that_the_server_needs_has_to_be_usable(monkeypatch, url, no_proxy, proxied):
    monkeypatch.setenv("all_proxy", "socks4://name:SECRET@127.0.0.1:1")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert bool(proxy_for(url)) == proxied
    if proxied:
        with pytest.raises(ValueError, match=r"^HTTPS_PROXY or ALL_PROXY must [^@]*$"):
            client_for(url)


def client_of(answer):
    """Return a client whose server answers with `answer(headers)`, and the headers that it has received."""
    seen = []

    def serve(request):
        seen.append(request.headers)
        status, message = answer(request.headers)
        return httpx.Response(status, json={"error": {"message": message}})

    return httpx.AsyncClient(transport=httpx.MockTransport(serve)), seen


async def test_bearer_only_server_refuses_only_one_request_per_pool():
    client, seen = client_of(lambda headers: (200 if "authorization" in headers else 401, ""))
    key_header = KeyHeader()
    for _ in range(2):
        assert (await ModelServer(client, key_header).send(upstream())).status_code == 200
    assert [(one.get("x-api-key"), one.get("authorization")) for one in seen] == [
        (KEY, None),
        *[(None, f"Bearer {KEY}")] * 2,
    ]


async def test_refusal_of_the_correct_header_is_returned():
    client, _ = client_of(lambda headers: (403, "not this model") if "x-api-key" in headers else (401, "no key"))
    assert "not this model" in (await ModelServer(client).send(upstream())).text


@pytest.mark.parametrize(("status", "requests"), [(400, 3), (401, 2), (307, 1), (429, 1), (500, 1)])
async def test_a_server_that_refuses_everything_gets_few_requests(status, requests):
    def refuse(headers):
        first = headers.get("anthropic-beta", "").partition(",")[0]
        return status, f"Unexpected value(s) `{first}` for the `anthropic-beta` header"

    client, seen = client_of(refuse)
    assert ((await ModelServer(client).send(upstream(betas="a,b"))).status_code, len(seen)) == (status, requests)


@pytest.mark.parametrize(
    ("refusal", "left"),
    [("Unexpected value(s) `new-2` for the `anthropic-beta` header.", "old-1"), ("invalid beta flag", None)],
)
async def test_betas_that_a_server_refuses_are_omitted(refusal, left):
    client, seen = client_of(lambda headers: (400 if "new-2" in headers.get("anthropic-beta", "") else 200, refusal))
    server = ModelServer(client)
    for _ in range(2):
        assert (await server.send(upstream(betas="old-1,new-2"))).status_code == 200
    assert [one.get("anthropic-beta") for one in seen] == ["old-1,new-2", left, left]
