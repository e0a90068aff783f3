"""The gateway answers for the public registries from a mirror, and no answer names the mirror."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from lending.gateway.mirrors.names import NPM, PYPI, pypi_files
from lending.gateway.private.tokens import BUNDLE, IndexToken
from tests.support.gateways import gateway
from tests.support.indexes import Index
from tests.support.outcomes import mentions

pytestmark = pytest.mark.long

TOKEN = "made-up-token"
JSON = "application/vnd.pypi.simple.v1+json"
FILES, REGISTRY = f"https://{pypi_files()}/packages", f"https://{NPM}"
BY_HASH, WHEEL = f"ab/cd/{'e' * 60}", "greet-1.0-py3-none-any.whl"


@pytest.fixture(scope="module")
def index():
    with Index([None, f"Bearer {TOKEN}"]) as index:
        index.add_wheel("greet")
        index.add_npm("@shop/wave")
        yield index


@pytest.fixture(scope="module")
def run(index, tmp_path_factory):
    (file := tmp_path_factory.mktemp("mirror") / "token").write_text(TOKEN)
    indexes = f"pypi={index.pypi}", f"npm={index.npm}"
    with gateway(allow_hosts=(index.host,), indexes=indexes, index_tokens=(f"npm={index.npm},{file}",)) as open_run:
        yield open_run()


@contextmanager
def tunnel(run, address):
    with socket.socket(socket.AF_UNIX) as plain:
        plain.connect(run.socket)
        plain.sendall(f"CONNECT {address} HTTP/1.1\r\nhost: {address}\r\n\r\n".encode())
        assert plain.recv(100).startswith(b"HTTP/1.1 200")
        yield plain


def get(run, address, **headers):
    url, tls = httpx.URL(address), ssl.create_default_context(cafile=Path(run.socket).with_name(BUNDLE))
    client = http.client.HTTPConnection(url.host)
    with tunnel(run, f"{url.host}:443") as plain, tls.wrap_socket(plain, server_hostname=url.host) as client.sock:
        client.request("GET", url.raw_path.decode(), headers=headers)
        with client.getresponse() as answer:
            return httpx.Response(answer.status, headers=answer.getheaders(), content=answer.read())


def test_all_pages_of_pypi_name_a_public_file_that_can_be_fetched(run):
    public = f"{FILES}/py3/g/greet/{WHEEL}"
    assert f'href="{public}#sha256=' in get(run, f"https://{PYPI}/simple/Greet/").text
    assert get(run, f"https://{PYPI}/simple/greet/", accept=JSON).json()["files"][0]["url"] == public
    assert get(run, f"https://{PYPI}/pypi/greet/1.0.0/json").json()["urls"][0]["url"] == public
    assert get(run, public).content[:2] == get(run, f"{FILES}/{BY_HASH}/{WHEEL}").content[:2] == b"PK"
    assert get(run, f"https://{PYPI}/pypi/greet/2/json").status_code == 404


def test_pypi_hash_path_and_link_attributes_are_preserved(run, index):
    link = f'<a href="../../cache/{BY_HASH}/old-1.tar.gz#sha256=00" data-yanked data-requires-python="&gt;=3">'
    index.add_page("/simple/old/", link.encode())
    (file,) = get(run, f"https://{PYPI}/simple/old/", accept=JSON).json()["files"]
    assert (file["url"], file["yanked"], file["requires-python"]) == (f"{FILES}/{BY_HASH}/old-1.tar.gz", True, ">=3")


def test_mirror_link_cannot_open_another_host(run, index):
    index.add_page("/simple/far/", b'<a href="https://storage.test/far-1.zip">')
    assert get(run, f"{FILES}/{BY_HASH}/far-1.zip").headers["location"] == "https://storage.test/far-1.zip"


def test_npm_gets_public_tarballs_and_a_lock_file_needs_no_page(run, index):
    path = "/@shop/wave/-/wave-1.0.0.tgz"
    version = get(run, f"{REGISTRY}/@shop%2fwave").json()["versions"]["1.0.0"]
    assert version["dist"]["tarball"] == REGISTRY + path
    assert (
        get(run, f"{REGISTRY}/@shop/wave/1.0.0").json() == get(run, f"{REGISTRY}/@shop/wave/latest").json() == version
    )
    index.authorized.clear()
    assert get(run, f"https://registry.yarnpkg.com{path}").status_code == 200
    for other in ("/-/npm/v1/tokens", "/%2e%2e/admin", "//admin"):
        assert get(run, REGISTRY + other).status_code == 404
    assert index.authorized == [f"GET /npm{path}"]


def test_every_tag_of_npm_is_read_from_the_page_of_its_package(run, index):
    tags = {"latest": "1.0.0", "next-2": "2.0.0-rc.1"}
    page = {"dist-tags": tags, "versions": {number: {"version": number} for number in tags.values()}}
    index.add_page("/npm/@shop%2ftagged", json.dumps(page).encode())
    index.authorized.clear()
    assert get(run, f"{REGISTRY}/@shop/tagged/next-2").json()["version"] == "2.0.0-rc.1"
    assert get(run, f"{REGISTRY}/-/package/@shop%2ftagged/dist-tags").json() == tags
    assert get(run, f"{REGISTRY}/@shop/tagged/beta").status_code == 404
    assert set(index.authorized) == {"GET /npm/@shop%2ftagged"}


def test_a_tarball_at_another_path_is_found_and_a_broken_page_is_an_error(run, index):
    index.add_page("/npm/odd", json.dumps({"versions": {"1.0.0": {"dist": {"tarball": "/moved"}}}}).encode())
    index.redirects["/moved"] = "/blobs/7"
    index.add_page("/blobs/7", b"odd")
    assert get(run, f"{REGISTRY}/odd/-/odd-1.0.0.tgz").text == "odd"
    index.add_page("/npm/broken", b"<html>")
    assert get(run, f"{REGISTRY}/broken").status_code == 502


def test_index_url_may_contain_a_view_but_no_password():
    assert IndexToken.parse("npm=https://feeds.test/shop@Local/npm/,/token").host == "feeds.test"
    with pytest.raises(ValueError, match="npm=URL"):
        IndexToken.parse("npm=https://ada:secret@feeds.test/npm/,/token")


def test_links_start_from_the_base_that_their_page_names(run, index):
    index.add_page("/simple/based/", b'<base href="/store/"><a href="based-1.zip">')
    index.add_page("/store/based-1.zip", b"based")
    assert get(run, f"{FILES}/{BY_HASH}/based-1.zip").text == "based"


def test_a_page_in_html_keeps_any_hash_and_the_date_and_invents_no_reason(run, index):
    said = '#sha512=00" data-yanked="" data-upload-time="2020-01-01T00:00:00Z">'
    index.add_page("/simple/dated/", f'<a href="dated-1.zip{said}'.encode())
    assert said in get(run, f"https://{PYPI}/simple/dated/").text


def test_page_may_redirect_to_an_allowed_host_unless_its_mirror_has_a_token(index, tmp_path):
    (file := tmp_path / "token").write_text(TOKEN)
    pool = {"indexes": (f"pypi={index.pypi}", f"npm={index.npm}"), "index_tokens": (f"npm={index.npm},{file}",)}
    with Index() as other, gateway(allow_hosts=(index.host, other.host), **pool) as open_run:
        other.add_wheel("gone")
        index.redirects |= {"/simple/gone/": f"{other.pypi}gone/", "/npm/gone": f"{other.npm}gone"}
        assert f"{FILES}/py3/g/gone/" in get(run := open_run(), f"https://{PYPI}/simple/gone/").text
        assert get(run, f"{REGISTRY}/gone").status_code == 404
    assert other.requests == ["/simple/gone/"]


def test_page_redirected_to_another_host_is_refused_naming_the_host(run, index):
    with Index() as other:
        index.redirects["/simple/gone/"] = f"{other.pypi}gone/"
        answer = get(run, f"https://{PYPI}/simple/gone/")
    assert (answer.status_code, other.requests) == (403, [])
    assert other.host in answer.text


def test_the_gateway_answers_for_a_port_with_a_leading_zero_too(run):
    tls = ssl.create_default_context(cafile=Path(run.socket).with_name(BUNDLE))
    with tunnel(run, f"{PYPI}:0443") as plain, tls.wrap_socket(plain, server_hostname=PYPI) as secure:
        assert ("DNS", PYPI) in secure.getpeercert()["subjectAltName"]


@pytest.mark.parametrize(
    ("address", "path"),
    [
        (f"https://{PYPI}/simple/held/", "/simple/held/"),
        (f"{REGISTRY}/held", "/npm/held"),
        (f"{REGISTRY}/held/-/held-1.0.0.tgz", "/npm/held/-/held-1.0.0.tgz"),
    ],
)
def test_refusal_is_not_reported_as_a_missing_package(run, index, address, path):
    for status, passed in ((403, 403), (451, 403), (401, 403), (404, 404)):
        index.errors[path] = status
        answer = get(run, address)
        assert (answer.status_code, f"HTTP {status}" in answer.text) == (passed, passed == 403)


def test_both_sides_learn_of_a_refusal_but_not_of_an_optional_page(index, caplog):
    index.errors |= {"/simple/held/": 403, "/pypi/greet/1.0/json": 403}
    told = []
    with gateway(allow_hosts=(index.host,), indexes=(f"pypi={index.pypi}",)) as open_run:
        run = open_run(on_refused_package=told.append)
        paths = "/pypi/greet/1.0/json", "/simple/held/", "/simple/held/"
        assert [get(run, f"https://{PYPI}{path}").status_code for path in paths] == [200, 403, 403]
        run.close()
        open_run().close()  # a task that downloads nothing
        assert run.gateway.refused_package.reason == told[0]
        later = open_run()
        assert get(later, f"https://{PYPI}/simple/greet/").is_success
        later.close()
        assert run.gateway.refused_package is None
    (warning,) = told
    assert mentions(warning, "/simple/held/", "denied", "HTTP 403")
    assert mentions(caplog.text, "To fix it", f"{index.url}", "its operator")
