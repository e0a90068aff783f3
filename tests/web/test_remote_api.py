"""The remote API on a real node and server refuses unauthorized clients, and serves the others."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import Mock

import anyio
import httpx
import jsonschema
import jwt
import psutil
import pytest

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from bootstrap.home.home import Home as HomeFiles
from chaos.live.netns import Lan
from chaos.live.swarm import Swarm
from frontends.web import diffs
from frontends.web.app import LOGIN, MAX_BODY, TOKEN, App
from frontends.web.connections import MAX_CONNECTIONS, MAX_HANDSHAKES
from frontends.web.grants import Grants
from frontends.web.logins import ALGORITHM, TOKEN_KEY
from frontends.web.own_operations import OWN_OPERATIONS
from frontends.web.scopes import SCOPES, Scope
from lending.storage import file_routes as files
from mesh.api import routes
from tests.support import processes
from tests.support.commands import Machine, command, machine
from tests.support.needs import SOAK
from tests.support.processes import Federation, Home, patiently
from tests.support.web import Site, site
from zenmesh.common.version import VERSION
from zenmesh.errors import Rejected, UsageError

pytestmark = pytest.mark.processes

METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
OPERATIONS = {*routes.OPERATIONS, *files.OPERATIONS, *OWN_OPERATIONS}
ROUTES = {route.path for route in App(Mock(), Mock(), ()).routes}
NOT_SERVED = {*(f"/v1/{name}" for name in OPERATIONS - set(SCOPES)), "/metrics", "/healthz", "/page/..%2Fapp.py"}
PATHS = sorted(ROUTES | NOT_SERVED)
UPPER = "import pathlib; file = pathlib.Path('a.txt'); file.write_text(file.read_text().upper()); print(1)"


@dataclass(frozen=True)
class Server:
    node: Home
    site: Site

    @property
    def cli(self) -> Machine:
        return Machine(HomeFiles.open(self.node.directory))

    def grant(self, name: str, scope: str = "admin") -> Path:
        file = self.node.directory.with_name(f"key of {name}.pem")
        self.cli.json("access", "grant", name, "--scope", scope, "--out", str(file))
        return file


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Federation(tmp_path_factory.mktemp("api")) as federation:
        node = federation.home("alpha").init()
        node.lend(type="upper", command=[sys.executable, "-c", UPPER]).lend(type="sleeper", command=["sleep", "600"])
        node.create_federation()
        node.run().wait_ready()
        with site(node.directory) as running:
            yield Server(node, running)


@cache
def tls(trusted: Path, own: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=trusted)
    if own:
        context.load_cert_chain(own)
    return context


def client(url: str, file: Path | None = None) -> httpx.Client:
    return httpx.Client(base_url=url, verify=tls(file, file) if file else True, trust_env=False, timeout=60)


def token_of(url: str, file: Path) -> str:
    with client(url, file) as caller:
        return caller.post(TOKEN).json()["access_token"]


def bearer(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def statuses(
    server: Server, file: Path | None, token: str | None, paths: list[str], methods: tuple[str, ...] = METHODS
) -> dict[int, list[str]]:
    """Request each path with each method. Return the requests, grouped by response status."""
    address, found = ("127.0.0.1", server.site.port), {}
    line = (
        http.client.HTTPSConnection(*address, context=tls(file, file))
        if file
        else http.client.HTTPConnection(*address)
    )
    for path in paths:
        for method in methods:
            line.request(method, path, headers=bearer(token))
            answer = line.getresponse()
            answer.read()
            found.setdefault(answer.status, []).append(f"{method} {path}")
    line.close()
    return found


def test_every_route_and_method_refuses_every_bad_login(server: Server, tmp_path: Path) -> None:
    url, good, revoked = server.site.api, server.grant("good"), server.grant("revoked")
    token, revoked_token = token_of(url, good), token_of(url, revoked)
    server.cli.json("access", "revoke", "revoked")
    claims = jwt.decode(token, options={"verify_signature": False})
    assert claims["exp"] - claims["iat"] == 3600
    key = Grants(server.cli.home).authority().derive(TOKEN_KEY)
    foreign_key = Grants(machine(tmp_path, "alpha").home).authority().derive(TOKEN_KEY)
    assert 200 in statuses(server, good, jwt.encode(claims, key, ALGORITHM), ["/v1/status"]), "the control passes"

    cases = {
        "no token": (good, None),
        "expired": (good, jwt.encode({**claims, "exp": int(time.time()) - 1}, key, ALGORITHM)),
        "foreign": (good, jwt.encode(claims, foreign_key, ALGORITHM)),
        "unsigned": (good, jwt.encode(claims, None, "none")),
        "revoked": (revoked, revoked_token),
        "no certificate": (None, token),
        "nothing, on loopback": (None, None),
    }
    guarded = [path for path in PATHS if path not in (LOGIN, TOKEN)]
    for case, (file, bad) in cases.items():
        methods = METHODS if SOAK or bad is None else ("GET", "POST")  # CI tries the others only without a token
        assert set(statuses(server, file, bad, guarded, methods)) == {401}, case
        if file != good:  # these two paths accept a good certificate as the login
            assert set(statuses(server, file, bad, [LOGIN, TOKEN])) == {401, 405}, case
    for scope, wider in (("read", ("tasks", "admin")), ("tasks", ("admin",))):
        narrow = server.grant(scope, scope)
        paths = [f"/v1/{name}" for name, needed in SCOPES.items() if needed in wider]
        assert set(statuses(server, narrow, token_of(url, narrow), paths)) == {403}, scope
        assert set(statuses(server, narrow, token, ["/v1/status"])) == {401}, "another certificate's token"
    assert set(statuses(server, good, token, sorted(NOT_SERVED))) == {404}


def test_the_table_names_real_operations_and_keeps_the_local_ones_out() -> None:
    assert set(SCOPES) <= OPERATIONS
    local = {"agents/reload", "invite", "join", "leave", "renew", "takeover/request", "takeover/submit"}
    assert local <= OPERATIONS - set(SCOPES)
    assert {SCOPES[name] for name in ("vote", "propose", "admit", "migrate", "drain")} == {Scope.ADMIN}
    assert {SCOPES[name] for name in ("task/submit", "task/cancel", "task/rm", "shared/put")} == {Scope.TASKS}


@pytest.mark.smoke
def test_tls_accepts_only_this_swarms_certificates(server: Server, tmp_path: Path) -> None:
    ours, foreign = server.grant("handshake"), tmp_path / "foreign.pem"
    Grants(machine(tmp_path, "alpha").home).add("handshake", Scope.ADMIN, timedelta(days=1), foreign)
    for own in (None, foreign):
        with pytest.raises(httpx.TransportError):
            httpx.post(server.site.api + TOKEN, verify=tls(ours, own), trust_env=False)
    with (
        pytest.raises(Rejected, match="is for another node"),
        zenmesh.connect(server.site.api, credentials=foreign) as node,
    ):
        node.call("status")


def test_regranting_a_name_does_not_revalidate_its_old_credential_file(server: Server) -> None:
    old = server.grant("again")
    old = old.rename(old.with_suffix(".old"))
    assert old.stat().st_mode & 0o777 == 0o600
    assert "already has access" in server.cli("access", "grant", "again", "--scope", "read", "--out", f"{old}2").err
    with zenmesh.connect(server.site.api, credentials=old) as node:
        assert node.call("status")["swarm"] == "alpha"
        server.cli.json("access", "revoke", "again")
        assert "again" not in [row["name"] for row in server.cli.json("access", "list")["grants"]]
        server.grant("again")
        with pytest.raises(Rejected, match="revoked"):
            node.call("status")


@pytest.mark.parametrize("is_async", [False, True])
def test_a_timeout_applies_while_the_server_is_silent(server: Server, monkeypatch, is_async: bool) -> None:
    file = server.grant(f"silent-{int(is_async)}")
    listeners = (one for one in psutil.net_connections("tcp4") if one.status == psutil.CONN_LISTEN)
    (process,) = (psutil.Process(one.pid) for one in listeners if one.laddr == ("127.0.0.1", server.site.port))

    def stop_responding() -> None:
        monkeypatch.setattr("zenmesh.client.remote._LATE_S", 0.1)
        process.suspend()

    def wait() -> None:
        with zenmesh.connect(server.site.api, credentials=file) as node:
            node.status()
            stop_responding()
            node.decision("0a", timeout=0)

    async def wait_async() -> None:
        async with zenmesh.AsyncClient(server.site.api, credentials=file) as node:
            await node.status()
            stop_responding()
            await node.decision("0a", timeout=0)

    with ThreadPoolExecutor() as pool:
        try:
            waiting = pool.submit(anyio.run, wait_async) if is_async else pool.submit(wait)
            assert isinstance(waiting.exception(60), zenmesh.WaitTimeout)
        finally:
            process.resume()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_child_does_not_use_its_parents_connection(server: Server) -> None:
    def list_ports() -> set[int]:
        return {one.laddr.port for one in psutil.Process().net_connections("tcp4") if server.site.port in one.raddr}

    with zenmesh.connect(server.site.api, credentials=server.grant("forking")) as node:
        swarm, ports = node.status()["swarm"], list_ports()
        child = get_context("fork").Process(target=lambda: sys.exit(not (node.status() and list_ports() - ports)))
        child.start()
        child.join(60)
        assert (child.exitcode, node.status()["swarm"]) == (0, swarm)


def test_restoring_an_archive_does_not_restore_grants(tmp_path: Path) -> None:
    cli = machine(tmp_path, "alpha")
    cli.json("access", "grant", "ci", "--scope", "read", "--out", str(tmp_path / "ci.pem"))
    cli.json("home", "export", str(tmp_path / "alpha.tar"))
    restored = Machine(HomeFiles(tmp_path / "restored"))
    restored.json("home", "restore", str(tmp_path / "alpha.tar"))
    assert restored.json("access", "list") == {"grants": []}


def test_invalid_credentials_are_explained(server: Server, tmp_path: Path) -> None:
    Grants(server.cli.home).add("expired", Scope.READ, timedelta(seconds=-5), tmp_path / "expired")
    (tmp_path / "text").write_text("hello")
    for name, message in (("expired", "expired on"), ("text", "not a credentials file"), ("gone", "cannot read")):
        with (
            pytest.raises(UsageError, match=message),
            zenmesh.connect(server.site.api, credentials=tmp_path / name) as node,
        ):
            node.call("status")


@pytest.mark.parametrize(
    "line",
    [
        "access revoke ../format",
        "access revoke nobody",
        "web --listen 7433",
        "web --name a:1",
        "web --token-lifetime 2h",
    ],
)
def test_invalid_arguments_are_rejected(server: Server, line: str) -> None:
    assert server.cli(*line.split()).code == 2


def test_login_link_works_once_and_its_cookie_opens_only_the_web_ui(server: Server) -> None:
    with client(server.site.page) as owner, client(server.site.page) as other:
        key = owner.get(server.site.link).headers["location"].removeprefix("/#key=")
        assert other.get(server.site.link).status_code == 401
        assert owner.get(server.site.link).headers["location"] == "/"
        assert "default-src 'none'" in owner.get("/").headers["content-security-policy"]
        assert owner.get("/v1/status").status_code == owner.post(TOKEN).status_code == 401
        assert other.post(TOKEN, headers=bearer(key)).status_code == 401
        headers = bearer(owner.post(TOKEN, headers=bearer(key)).json()["access_token"])
        assert owner.post(TOKEN, headers=headers).status_code == 401

        for more, status in (
            ({"Origin": server.site.page}, 200),
            ({"Host": "localhost:9", "Origin": "http://localhost:9"}, 200),  # through a tunnel
            ({"Host": f"localhost.example:{server.site.port}"}, 421),
            ({"Origin": "http://127.0.0.1:9"}, 403),
            ({"Origin": "null"}, 403),
        ):
            assert owner.post("/v1/status", headers=headers | more).status_code == status, more


def test_a_large_body_is_refused_before_it_is_sent(server: Server) -> None:
    file = server.grant("large")
    headers = bearer(token_of(server.site.api, file))
    for framing, sent in (
        ({"Content-Length": str(MAX_BODY + 1)}, b""),
        ({"Transfer-Encoding": "chunked"}, b"%x\r\n" % (8 * MAX_BODY) + bytes(MAX_BODY + 1)),
    ):
        line = http.client.HTTPSConnection("127.0.0.1", server.site.port, context=tls(file, file), timeout=30)
        line.request("POST", "/v1/files/put", headers=headers | framing)
        line.send(sent)
        assert line.getresponse().status == 413
        line.close()
    with (
        zenmesh.connect(server.site.api, credentials=file) as node,
        pytest.raises(UsageError, match="exceeds the limit"),
    ):
        node.call("memory/put", {"key": "large", "value": "x" * 20 * MAX_BODY})


def test_idle_and_broken_connections_do_not_block_other_clients(server: Server) -> None:
    crowd = [socket.create_connection(("127.0.0.1", server.site.port)) for _ in range(MAX_HANDSHAKES + 10)]
    try:
        for line, garbage in zip(
            crowd[-3:], (b"\x16nonsense", b"\xff\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nx"), strict=True
        ):
            line.sendall(garbage)
        assert token_of(server.site.api, server.grant("patient"))
    finally:
        for line in crowd:
            line.close()


def test_disconnected_client_frees_its_connection(server: Server) -> None:
    for _ in range(MAX_CONNECTIONS + 10):
        line = http.client.HTTPConnection("127.0.0.1", server.site.port)
        line.request("GET", "/")
        assert b"not logged in" in line.getresponse().read()
        line.close()


def test_responses_match_the_openapi_document(server: Server) -> None:
    file = server.grant("reader", "read")
    with client(server.site.api, file) as caller:
        caller.headers.update(bearer(token_of(server.site.api, file)))
        paths = caller.get("/openapi.json").json()["paths"]
        assert set(paths) == {path for path in ROUTES if path.startswith("/v1/")}
        for path in (TOKEN, "/v1/status", "/v1/federation/status", "/v1/agents", "/v1/task/list", "/v1/usage"):
            schema = paths[path]["post"]["responses"]["200"]["content"]["application/json"]["schema"]
            jsonschema.validate(caller.post(path).json(), schema)


@pytest.mark.smoke
def test_commands_reach_the_node_of_the_url_unless_they_need_a_home(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = machine(tmp_path, "here")
    monkeypatch.setenv("ZENMESH_CREDENTIALS", str(server.grant("operator", "admin")))
    monkeypatch.setenv("ZENMESH_URL", server.site.api)
    monkeypatch.setenv("ZENMESH_HOME", str(here.home.path))
    assert "yours: upper" in command("status").out
    reading = (
        "status --all,peers,agents,leases,members,usage,proposals,decisions,lent list,migration list,backup list"
    )
    for line in (*reading.split(","), "drain --wait", "drain --undo"):
        ran = command(*line.split())
        assert (ran.code, ran.err) == (0, ""), line
    assert "nobody" in command("federation", "admit", "nobody").err
    (lease,) = command("request", "upper", "--json").json["leases"]
    assert command("release", lease["lease"]).code == 0
    note = "zenmesh: this command acts on the local home and ignores $ZENMESH_URL\n"
    ran = command("access", "list", "--json")
    assert (ran.code, ran.err, "operator" in ran.out) == (0, note, False)
    monkeypatch.setenv("ZENMESH_HOME", str(server.node.directory))
    for line in ("invite", "reload"):
        ran = command(line, "--json")
        assert (ran.code, ran.err) == (0, note), line
    assert "run it on the node's host" in command("invite", "--home", server.site.api).err
    assert here("access", "list").err == ""


def test_commands_work_without_a_home_and_carry_files(server: Server, tmp_path: Path) -> None:
    file = server.grant("laptop", "tasks")
    file.write_bytes(b"\xef\xbb\xbf" + file.read_bytes().replace(b"\n", b"\r\n"))  # as an editor saves it
    env = {"ZENMESH_URL": server.site.api, "ZENMESH_CREDENTIALS": str(file), "HOME": str(tmp_path)}
    repo, text = tmp_path / "my repo", "".join(f"line {number}\n" for number in range(200_000))
    subprocess.run(["git", "init", "-q", repo], check=True)
    (repo / "a.txt").write_text(text)
    for line in (
        ("task", "submit", "--type", "upper", "--repo", str(repo), "--wait", "--apply"),
        ("memory", "put", "k", "7"),
    ):
        processes.zenmesh(*line, env=env, launch=subprocess.Popen)
    assert (repo / "a.txt").read_text() == text.upper()
    assert server.node.get("k") == {"alpha": 7}
    with zenmesh.connect(server.site.api, credentials=file) as node:
        (task,) = node.call("task/list", {"type": "upper", "limit": 1})["tasks"]
        shown = node.call(diffs.OPERATION, {"task": task["id"]})
    assert shown["truncated"]
    assert "the diff is truncated. It omits all or part of a.txt" in shown["warnings"]
    assert shown["diff"].endswith("\n")


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_async_client_waits_for_a_remote_node_without_threads(server: Server, tmp_path: Path, backend: str) -> None:
    async def main() -> None:
        async with zenmesh.AsyncClient(server.site.api, credentials=file) as node:
            task, threads = await node.submit("sleeper", data=bytes(2 * MAX_BODY)), threading.active_count()
            async with anyio.create_task_group() as group:
                for _ in range(30):
                    group.start_soon(task.wait)
                await node.status()
                assert threading.active_count() < threads + 10
                assert await task.cancel()
        async with zenmesh.AsyncClient(server.site.api, credentials=foreign) as node:
            with pytest.raises(Rejected, match="is for another node"):
                await node.status()

    file, foreign = server.grant(backend), tmp_path / "foreign.pem"
    Grants(machine(tmp_path, "alpha").home).add(backend, Scope.ADMIN, timedelta(days=1), foreign)
    anyio.run(main, backend=backend)


def test_a_client_releases_most_connections_after_a_burst(server: Server) -> None:
    def list_ports() -> set[int]:
        return {one.laddr.port for one in psutil.Process().net_connections("tcp4") if server.site.port in one.raddr}

    file, others = server.grant("bursting"), list_ports()
    with zenmesh.connect(server.site.api, credentials=file) as node, ThreadPoolExecutor(40) as pool:
        task = node.submit("sleeper")
        try:
            waits = [pool.submit(task.wait, timeout=120) for _ in range(40)]
            assert any(len(list_ports() - others) >= 40 for _ in patiently(60))
        finally:
            task.cancel()
        assert [one.result()["state"] for one in waits] == ["CANCELLED"] * 40
        assert any(len(list_ports() - others) <= 32 for _ in patiently(20))


def test_a_wait_outlives_its_token_and_the_server(server: Server) -> None:
    file, short = server.grant("waiter"), ("--token-lifetime", "2s")
    with ThreadPoolExecutor() as pool:
        with site(server.node.directory, *short) as first, client(first.api, file) as caller:
            node = zenmesh.connect(first.api, credentials=file)
            task = node.submit("sleeper")
            waiting = pool.submit(task.wait, timeout=120)
            younger = bearer(token_of(first.api, file))
            assert any("expired" in caller.get("/v1/peers", headers=younger).text for _ in patiently(30))
        with site(server.node.directory, *short, "--listen", f"127.0.0.1:{first.port}"), node:
            assert not waiting.done()
            server.node.call("task/cancel", {"task": task.id})
            waiting.result()
            assert task.info["state"] == "CANCELLED"


@pytest.mark.netns
def test_remote_access_requires_tls_and_a_certificate(server: Server) -> None:
    file = str(server.grant("neighbour", "read"))
    with Lan(2) as lan:
        swarm = Swarm(
            "alpha", server.node.directory, launch=lambda line, **how: subprocess.Popen(lan.argv(0, line), **how)
        )

        def curl(host: int, *words: str) -> bytes:
            return subprocess.run(
                lan.argv(host, ["curl", "-s", "--noproxy", "*", *words]), capture_output=True
            ).stdout

        there = f"{lan.ipv4(0)}:7433"
        with swarm.web("--listen", there) as link:
            assert curl(1, "-i", link.replace("127.0.0.1:7433", there)) == b""
            assert curl(1, "-i", "--cacert", file, "-XPOST", f"https://{there}{TOKEN}") == b""
            assert (
                json.loads(curl(1, "--cacert", file, "--cert", file, "-XPOST", f"https://{there}{TOKEN}"))["scope"]
                == "read"
            )
            assert curl(0, "-i", link).startswith(b"HTTP/1.1 303")


def test_a_reader_leaves_results_unfetched(server: Server, tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_text("a")
    url = server.site.api
    with zenmesh.Client(url, credentials=server.grant("peeker", "read")) as reader:
        submitted = zenmesh.Client(server.node.directory).submit("upper", dir=tmp_path, want_files=True).id
        task = reader.task(submitted)
        assert (task.result(), task.output()) == (1, b"1\n")
        assert reader.call("task/wait-many", {"tasks": [submitted]})["tasks"]
        assert "+A" in reader.call("task/diff", {"task": submitted})["diff"]
    assert server.node.call("task/rm", {"tasks": [submitted], "fetched": True})["removed"] == 0
    server.node.call("task/show", {"task": submitted})
    assert server.node.call("task/rm", {"tasks": [submitted], "fetched": True})["removed"] == 1


def test_a_client_that_declares_an_unsupported_version_is_refused(server: Server) -> None:
    file = server.grant("old-client")
    with client(server.site.api, file) as caller:
        answer = caller.post(TOKEN, headers={"User-Agent": "zenmesh/0.10.0"})
    assert answer.status_code == 400
    assert all(part in answer.json()["error"]["message"] for part in ("0.10.0", VERSION, "upgrade zenmesh"))
