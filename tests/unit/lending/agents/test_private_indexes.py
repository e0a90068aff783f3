"""The gateway adds a token only to read packages, and no answer has it."""

from __future__ import annotations

import http.client
import json
import socket
from functools import partial

import pytest

from frontends.cli.lending.lend_indexes import token_entry
from lending.gateway.private.routes import KINDS
from lending.gateway.private.tokens import IndexToken
from tests.support.gateways import gateway
from tests.support.indexes import Index, basic
from wire.errors import UsageError

TOKEN = "made-up/token+1234"
WHEEL = "/files/greet-1.0-py3-none-any.whl"


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    file = tmp_path_factory.mktemp("private") / "token"
    with Index([basic("__token__", TOKEN), f"Bearer {TOKEN}"]) as index:
        index.add_wheel("greet")
        index.add_npm("@shop/wave")
        tokens = f"pypi={index.pypi},{file}", f"npm={index.npm},{file}"
        with gateway(allow_hosts=(index.host,), index_tokens=tokens) as open_run:
            yield index, file, open_run


@pytest.fixture
def index(served):
    served[0].authorized.clear()
    return served[0]


@pytest.fixture
def connect(served):
    """Open a run with a token. Return a function that sends one request through its tunnel."""
    index, file, open_run = served

    def connect(token=TOKEN):
        file.write_text(f"{token}\n")
        return partial(through, open_run(), index)

    return connect


def through(run, index, path, method="GET", **headers):
    client = http.client.HTTPConnection(index.host)
    with socket.socket(socket.AF_UNIX) as client.sock:
        client.sock.settimeout(30)
        client.sock.connect(run.socket)
        client.sock.sendall(f"CONNECT {index.host} HTTP/1.1\r\nhost: {index.host}\r\n\r\n".encode())
        assert client.sock.recv(100).startswith(b"HTTP/1.1 200")
        client.request(method, path, headers=headers)
        with client.getresponse() as answer:
            return answer.status, f"{answer.headers}{answer.read().decode('latin-1')}"


@pytest.mark.parametrize("path", ["/simple/greet/", WHEEL, "/npm/@shop%2fwave", "/npm/@shop/wave/-/wave-1.0.0.tgz"])
def test_pages_and_files_can_be_read_directly_from_lock_file_urls(connect, path):
    assert connect()(path)[0] == connect()(path, "HEAD")[0] == 200


def test_nothing_else_gets_the_token_or_a_cookie(connect, index):
    ask = connect()
    assert "session" not in ask("/simple/greet/")[1]
    others = (
        "/npm/-/npm/v1/tokens /npm/-/whoami /npm/-%2fwhoami /simple/../admin /simple/%2e%2e/admin /simple/greet/?a=b "
        f"/repository/archive/greet-1.0.zip {WHEEL}?sudo=root /admin/../{WHEEL}/../../admin /npm/@shop/wave/-/rev/1"
    )
    for path in others.split():
        assert ask(path)[0] == 403, path
    for method in ("PUT", "POST", "DELETE"):
        assert "read-only" in ask("/npm/@shop%2fwave", method)[1]
    assert set(index.authorized) == {"GET /simple/greet/", "GET /npm/@shop%2fwave", "GET /npm/npm"}  # three packages


def test_a_redirect_keeps_the_token_only_on_the_same_host(connect, index):
    ask = connect()
    with Index() as storage:
        index.add_page("/blobs/1", b"moved here")
        index.redirects |= {"/simple/near/": "/blobs/1", "/simple/far/": f"{storage.url}/blobs/2"}
        assert [ask(path)[0] for path in ("/blobs/1", "/simple/near/", "/blobs/1")] == [403, 302, 200]
        assert f"{storage.url}/blobs/2" in ask("/simple/far/")[1]
        assert (ask("/blobs/2")[0], storage.requests) == (403, [])


@pytest.mark.long
def test_files_on_a_second_host_get_the_token_of_that_host(tmp_path):
    with Index(["Bearer of-the-registry"]) as registry, Index(["Bearer of-the-storage"]) as storage:
        paths = "/blobs/7/wave/-/wave-1.tgz", "/admin/wave/-/wave-2.tgz"
        versions = {path: {"dist": {"tarball": storage.url + path}} for path in paths}
        registry.add_page("/npm/wave", json.dumps({"versions": versions}).encode())
        for path in paths:
            storage.add_page(path, b"package")
        (tmp_path / "1").write_text("of-the-registry")
        (tmp_path / "2").write_text("of-the-storage")
        tokens = f"npm={registry.npm},{tmp_path}/1", f"npm={storage.url}/blobs/,{tmp_path}/2"
        with gateway(allow_hosts=(registry.host, storage.host), index_tokens=tokens) as open_run:
            run = open_run()
            assert [through(run, storage, path)[0] for path in paths] == [200, 403]


def test_range_requests_are_allowed_only_for_wheels(connect, index):
    index.add_page("/simple/like.whl", b"a page")
    assert [connect()(path, range="bytes=0-0")[0] for path in ("/simple/like.whl", WHEEL)] == [200, 200]
    assert index.in_parts == [WHEEL]


@pytest.mark.long
def test_token_in_a_response_is_masked_and_its_link_still_works(connect, index):
    ask, file = connect(), "/files/loud-1.0.tar.gz?token="
    index.add_page("/simple/loud/", f'<a href="{file}{TOKEN}">{basic("__token__", TOKEN)}</a>'.encode() * 9000)
    index.add_page(file + TOKEN, b"package")
    index.redirects["/simple/moved/"] = f"/?token={TOKEN}"
    for path in ("/simple/loud/", "/simple/moved/"):
        text = ask(path)[1]
        assert "token=xxxxxxxx" in text
        assert TOKEN not in text
        assert basic("__token__", TOKEN) not in text
    assert ask(file + "x" * len(TOKEN))[1].endswith("package")


def test_wrong_token_is_reported_without_being_shown(connect):
    status, text = connect("an-expired-token")("/npm/@shop%2fwave")
    assert (status, "rejected the lender's token" in text, "expired" in text) == (403, True, False)


@pytest.mark.parametrize(
    ("kind", "path", "pages"),
    [
        ("pypi", "/a/My_Tool-1.0%2Bcpu-py3-none-any.whl", ["my-tool/"]),
        ("pypi", "/a/auth-2fa-1.0.tar.gz", ["auth/", "auth-2fa/"]),
        ("npm", "/api/v4/projects/7/packages/npm/@shop/wave/-/@shop/wave-1.0.0.tgz", ["@shop%2fwave"]),
        ("npm", "/api/packages/shop/npm/%40shop%2Fwave/-/1.0.0/wave-1.0.0.tgz", ["@shop%2fwave"]),
        ("npm", "/download/@shop/wave/1.0.0/0a1b", ["@shop%2fwave"]),
    ],
)
def test_file_path_maps_to_the_index_pages_that_must_link_to_it(kind, path, pages):
    assert list(KINDS[kind].page_of(path)) == pages


def test_the_option_binds_a_token_to_its_index_and_no_error_quotes_it(tmp_path):
    (file := tmp_path / "token").write_text(f"//npm.test/:_authToken={TOKEN}")
    entry = token_entry(f"npm={file}", ["pypi=https://pypi.test/", "npm=https://npm.test/"])
    assert entry == token_entry(entry, []) == f"npm=https://npm.test/,{file}"
    with pytest.raises(ValueError, match="must contain only TOKEN") as unreadable:
        IndexToken.parse(entry).read()
    with pytest.raises(UsageError, match="must exist") as pasted:
        token_entry(f"npm={TOKEN}", ["npm=https://npm.test/"])
    assert TOKEN not in f"{unreadable.value}{pasted.value}"
    with pytest.raises(ValueError, match="send the token unencrypted"):
        IndexToken.parse(f"npm=http://npm.test/,{file}")


def test_rotated_token_applies_from_the_next_request(connect, served):
    index, file, _ = served
    index.add_page("/simple/both/", f"an-expired-token {TOKEN}".encode())
    ask = connect("an-expired-token")
    assert ask("/simple/greet/")[0] == 403
    for saved in (TOKEN, ""):  # a file is empty for a moment while it is rewritten
        file.write_text(saved)
        status, text = ask("/simple/both/")
        assert (status, TOKEN in text, "expired" in text) == (200, False, False)
