"""The sandbox has the settings with which a lock file was made, and a test reaches its own server by any name."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import threading
import tomllib

import pytest

from lending.agents.run.causes import cause_of
from lending.gateway import bridge
from lending.gateway.mirrors.names import NPM, PYPI
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.settings import DIRECTORY, write_settings

MIRROR, PUBLIC = "https://mirror.test/simple/", f"https://{PYPI}/simple"


@pytest.fixture
def written(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))

    def written(name, files, hosts=()):
        for path, text in files.items():
            (tmp_path / path).parent.mkdir(exist_ok=True)
            (tmp_path / path).write_text(text)
        write_settings(
            tmp_path,
            tmp_path,
            list(map(os.fsencode, files)),
            Pool(type="x", command=("sh",), allow_hosts=tuple(hosts)),
        )
        file = tmp_path / DIRECTORY / name
        return file.read_text() if file.exists() else ""

    return written


def uv_lock(*registries):
    return "".join(f'[[package]]\r\nsource = {{ registry = "{url}" }}\r\n' for url in registries)


@pytest.mark.parametrize(
    ("registries", "project", "indexes"),
    [
        ((MIRROR, MIRROR), "", [{"url": MIRROR, "default": True}]),
        ((MIRROR, PUBLIC), "", [{"url": MIRROR, "default": False}]),
        ((MIRROR,), f'url = "{MIRROR[:-1]}"', None),
        ((PUBLIC,), "", None),
    ],
)
def test_uv_gets_the_index_that_only_the_lock_file_names(written, registries, project, indexes):
    written("uv/uv.toml", {"uv.lock": uv_lock("https://earlier.test/")})
    text = written("uv/uv.toml", {"uv.lock": uv_lock(*registries), "pyproject.toml": project})
    assert tomllib.loads(text).get("index") == indexes


def test_deeper_lock_file_fills_in_what_the_nearest_one_omits(written):
    assert MIRROR in written("uv/uv.toml", {"uv.lock": "version = 1", "api/uv.lock": uv_lock(MIRROR)})
    assert not written("uv/uv.toml", {"uv.lock": uv_lock(PUBLIC), "api/uv.lock": uv_lock(MIRROR)})
    top = json.dumps({"resolved": f"https://{NPM}/x/-/x-1.tgz"})
    deeper = json.dumps([{"resolved": f"https://s.test/{name}/-/y-1.tgz"} for name in ("y", "@c/y")])
    files = {"package-lock.json": top, "web/package-lock.json": deeper}
    assert written("npmrc", files).split() == ["@c:registry=https://s.test/"]


def test_uv_gets_the_options_of_the_lock_file(written):
    lock = '[options]\nresolution-mode = "lowest"\nexclude-newer = "2026-01-01T00:00:00Z"\n\n[[package]]\n'
    settings = tomllib.loads(written("uv/uv.toml", {"uv.lock": lock}))
    assert settings == {"resolution": "lowest", "exclude-newer": "2026-01-01T00:00:00Z"}


def test_npm_gets_the_registries_of_the_lock_file_and_the_lenders_allowed_scopes(written):
    own = "@a:registry=https://me:secret@allowed.test/\n@b:registry=https://other.test/\n"
    tarballs = "https://m.test/npm/x/-/x-1.tgz", "https://s.test/@c/y/-/y-1.tgz", f"https://{NPM}/@d/z/-/z-1.tgz"
    files = {".npmrc": own, "package-lock.json": json.dumps([{"resolved": url} for url in tarballs])}
    assert set(written("npmrc", files, ["allowed.test"]).split()) == {
        "@a:registry=https://allowed.test/",
        "registry=https://m.test/npm/",
        "@c:registry=https://s.test/",
    }


def test_yarn_1_gets_the_private_registries_of_its_lock_file(written):
    tarballs = "https://m.test/npm/x/-/x-1.tgz", "https://s.test/@c/y/-/y-1.tgz", f"https://{NPM}/@d/z/-/z-1.tgz"
    entries = [f'x@1:\n  resolved "{url}#0a1b"\n' for url in tarballs]
    assert written("yarnrc", {"yarn.lock": "".join(entries)}).splitlines() == [
        '--use-yarnrc "/etc/yarnrc"',
        '"registry" "https://m.test/npm/"',
        '"@c:registry" "https://s.test/"',
    ]
    assert not written("yarnrc", {"yarn.lock": entries[2]})


@pytest.mark.parametrize("url", ["git@git.test:a/b", "ssh://git@git.test/a/b"])
def test_git_fetches_ssh_urls_over_https(written, tmp_path, url):
    written("gitconfig", {}, ["git.test"])
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_SYSTEM": str(tmp_path / DIRECTORY / "gitconfig")}
    said = subprocess.check_output(["git", "ls-remote", "--get-url", url], env=environment, cwd=tmp_path, text=True)
    assert said == "https://git.test/a/b\n"
    assert "no SSH" in cause_of("ssh: Could not resolve hostname other.test: failure in name resolution", [])


@pytest.mark.parametrize("name", ["127.0.0.1", "shop.localhost", socket.gethostname()])
def test_a_request_for_the_proxy_reaches_a_server_of_the_sandbox(name):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_server(("127.0.0.1", 0)) as proxy:
        host = f"{name}:{server.getsockname()[1]}"
        with socket.create_connection(proxy.getsockname()) as agent:
            loop = bridge._Loop()
            loop.advance(bridge._connect(loop, proxy.accept()[0], "no gateway", ""))
            threading.Thread(target=loop.run, daemon=True).start()
            agent.sendall(
                f"GET http://{host}/a?b HTTP/1.1\r\nHost: {host}\r\nConnection: keep-alive\r\n\r\n".encode()
            )
            server.settimeout(20)
            with server.accept()[0] as served:
                assert served.recv(999).decode() == f"GET /a?b HTTP/1.1\r\nConnection: close\r\nHost: {host}\r\n\r\n"
                served.sendall(b"answer")
            assert agent.recv(99) == b"answer"
