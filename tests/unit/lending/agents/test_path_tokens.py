"""A token in the path of an index's address stays outside of the sandbox, and downloads work without it."""

from __future__ import annotations

import http.client
import socket

import pytest

from lending.gateway.mirrors.names import PYPI
from lending.gateway.private.paths import hidden, restored
from lending.gateway.private.tokens import trust_variables
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.packages import index_variables
from lending.sandbox.settings import DIRECTORY, write_settings
from tests.support.gateways import gateway
from tests.support.indexes import Index
from tests.unit.lending.agents.test_mirrors import get

TOKEN, HIDDEN = "mAd3UpT0k3nQz7Lx", "x" * 16
UUID = "0f8fad5b-d9cb-469f-a165-70867728950e"


@pytest.mark.parametrize(
    ("path", "token"),
    [
        ("/{}/shop/all/python/simple/", TOKEN),
        ("/{}", "5f4dcc3b5aa765d61d8327deb882cf99"),
        ("/F/shop/auth/{}/npm/", UUID),
        ("/t/{}/shop", "made-up-token"),
    ],
)
def test_token_is_masked_and_restored(path, token):
    url = "https://own.test" + path.format(token)
    assert hidden(url) == "https://own.test" + path.format("x" * len(token))
    assert restored(f"{hidden(url)}/a.whl", [url]) == f"{url}/a.whl"
    assert restored(other := hidden(url).replace("own.", "other.") + "/a.whl", [url]) == other


@pytest.mark.parametrize("name", ["python3-releases-local", "InternalPackages2024", "e2e-k8s-packages", UUID])
def test_repository_name_is_not_treated_as_a_token(name):
    assert hidden(url := f"https://own.test/api/pypi/{name}/simple/") == url


def test_token_is_not_in_any_sandbox_setting(tmp_path, monkeypatch):
    url = f"https://own.test/{TOKEN}/a/"
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", url)
    (tmp_path / ".npmrc").write_text(f"@shop:registry={url}")
    write_settings(tmp_path, tmp_path, [], Pool(type="x", command=("sh",), allow_hosts=("own.test",)))
    texts = [(tmp_path / DIRECTORY / name).read_text() for name in ("pip/pip.conf", "npmrc")]
    assert all(
        f"https://own.test/{HIDDEN}/a/" in text for text in (*texts, index_variables([f"go={url}"])["GOPROXY"])
    )
    assert trust_variables((), "/run", hosts=["own.test"])


def plain_get(run, url):
    client = http.client.HTTPConnection("gateway")
    with socket.socket(socket.AF_UNIX) as client.sock:
        client.sock.connect(run.socket)
        client.request("GET", url)
        return client.getresponse().read().decode()


@pytest.mark.long
def test_token_is_not_in_responses_unless_the_project_contains_it(monkeypatch):
    with Index() as index:
        page = f'<a href="{index.url}/{TOKEN}/files/greet-1.0.zip">greet-1.0.zip</a>'
        index.add_page(f"/{TOKEN}/simple/greet/", page.encode())
        index.add_page(f"/{TOKEN}/files/greet-1.0.zip", f"from /{TOKEN}/".encode())
        monkeypatch.setenv("PIP_EXTRA_INDEX_URL", url := f"{index.url}/{TOKEN}/simple/")
        with gateway(allow_hosts=(index.host,), indexes=(f"pypi={url}",)) as open_run:
            run = open_run()
            assert plain_get(run, f"{hidden(url)}greet/") == page.replace(TOKEN, HIDDEN)
            assert plain_get(run, f"{index.url}/{HIDDEN}/files/greet-1.0.zip") == f"from /{HIDDEN}/"
            public = get(run, f"https://{PYPI}/simple/greet/").text.split('"')[1]
            assert get(run, public).text == f"from /{HIDDEN}/"
            assert plain_get(run, f"{url}greet/") == page
