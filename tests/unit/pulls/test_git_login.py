"""Gitea is detected without credentials, and then called with git's credentials. The server is a mock."""

import base64
import json
import os
import ssl
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from frontends.web.certificates import issue_server, new_authority
from tests.support.trees import repository, sh
from zenmesh import OperationFailed, UsageError
from zenmesh.coding.conversation.pulls.forges import forge_for, setting_for
from zenmesh.coding.conversation.pulls.forges.git_login import GitLogin
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remote, Remotes

pytestmark = pytest.mark.long


class Handler(BaseHTTPRequestHandler):
    """A server below /git. It notes the login of each request."""

    def do_GET(self):
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        self.server.logins.append(login)
        self.server.marks.append(self.headers.get_all("X-Mark"))
        if self.path == "/git/moved":
            status, value = 307, {}
        elif self.path == "/git/api/v1/version":
            status, value = self.server.version
        elif login != "bob:made-up":
            status, value = 401, {"message": "wrong"}
        elif self.path == "/git/api/v1/repos/team/shop":
            status, value = 200, {"id": 1, "full_name": "team/shop"}
        else:
            status, value = 200, []
        self.send_response(status)
        self.send_header("Location", self.server.moved_to)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_): ...


@contextmanager
def serving(tls=None):
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.logins, server.version = [], (200, {"version": "1.25.5"})
        server.moved_to, server.marks = "", []
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def server():
    with serving() as server:
        yield server


def find(server, directory, user="", password=""):
    top = repository(directory / "shop", {"a": "a\n"})
    sh(top, f"git remote add origin http://{user}127.0.0.1:{server.server_port}/git/team/shop.git")
    if password:
        sh(top, f"git config credential.helper '!f() {{ echo username=bob; echo password={password}; }}; f'")
    programs = Programs(top, prompts=False)
    remote = Remotes(programs, "", ()).source()
    return forge_for(setting_for(programs, remote), programs, remote, remote, "topic").find()


@pytest.mark.parametrize("login", [{"password": "made-up"}, {"user": "bob:made-up@"}])
def test_the_login_comes_from_a_helper_or_from_the_url(server, tmp_path, login):
    server.version = 403, {"message": "Only signed in user is allowed to call APIs."}
    assert find(server, tmp_path, **login) is None
    assert (server.logins[0], set(server.logins[1:])) == ("", {"bob:made-up"})


@pytest.mark.parametrize(
    ("password", "words"), [("", "git has no credentials"), ("old", "rejected git's credentials")]
)
def test_missing_or_wrong_credentials_point_to_the_token_page(server, tmp_path, password, words):
    with pytest.raises(OperationFailed, match=f"{words}.*/git/user/settings/applications"):
        find(server, tmp_path, password=password)


def test_another_kind_of_server_gets_no_login(server, tmp_path):
    server.version = 404, {"message": "Not Found"}
    with pytest.raises(UsageError, match="cannot determine the forge type"):
        find(server, tmp_path, user="bob:made-up@")
    assert server.logins == [""]


def test_an_offline_server_is_not_reported_as_an_unknown_forge(server, tmp_path):
    server.shutdown()
    server.server_close()
    with pytest.raises(OperationFailed, match=r"^cannot connect"):
        find(server, tmp_path, user="bob:made-up@")


def test_redirect_to_another_server_drops_credentials_and_headers(server, tmp_path):
    url = f"http://127.0.0.1:{server.server_port}/git"
    programs = Programs(repository(tmp_path / "shop", {"a": "a\n"}), prompts=False)
    sh(programs.top, "git config http.extraHeader 'X-Mark: token'")
    with serving() as other, pytest.raises(OperationFailed):
        server.moved_to = f"http://127.0.0.1:{other.server_port}/git/api"
        GitLogin(programs, url, url.replace("//", "//bob:made-up@")).request("GET", "/moved")
    assert (server.logins, other.logins) == (["bob:made-up"], [""])
    assert (server.marks, other.marks) == ([["token"]], [None])


@pytest.mark.parametrize(("in_netrc", "in_helper"), [("made-up", ""), ("old", "made-up")])
def test_netrc_is_tried_before_the_credential_helper(server, tmp_path, monkeypatch, in_netrc, in_helper):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".netrc").write_text(f"machine 127.0.0.1 login bob password {in_netrc}")
    assert find(server, tmp_path, password=in_helper) is None
    assert server.logins[:2] == ["", f"bob:{in_netrc}"]


@pytest.mark.parametrize("scopes", ["- - s", "r s -", "- other r", "s reset r", "r reset"])
def test_extra_headers_are_those_that_git_sends(server, tmp_path, scopes):
    top, url = repository(tmp_path / "shop", {"a": "a\n"}), f"http://127.0.0.1:{server.server_port}/git"
    sections = {"s": f"http.{url}", "r": f"http.{url}/team/shop.git", "other": f"http.{url}/other"}
    sh(top, f"git config http.extraHeader 'Authorization: Basic {base64.b64encode(b'bob:made-up').decode()}'")
    for number, scope in enumerate(scopes.split()):
        header = "" if scope == "reset" else f"X-Mark: {number}"
        sh(top, f"git config --add {sections.get(scope, 'http')}.extraHeader '{header}'")
    programs = Programs(top, prompts=False)
    programs.set_variables({"GIT_ALLOW_PROTOCOL": "http"})
    with suppress(OperationFailed):
        programs.git("ls-remote", f"{url}/team/shop.git")
    by_git = server.logins[0], server.marks[0]
    login = GitLogin(programs, url, f"{url}/team/shop.git")
    if by_git[0]:
        login.request("GET", "/api")
    else:
        login.anonymous("/api")
    assert (server.logins[-1], server.marks[-1]) == by_git


@pytest.mark.parametrize(
    ("setting", "variables"),
    [
        ("PROXY", {}),
        ("PROXY", {"NO_PROXY": "127.0.0.1"}),
        ("", {"http_proxy": "PROXY"}),
        (None, {"http_proxy": "PROXY"}),
        (None, {"HTTP_PROXY": "PROXY"}),
        (None, {"ALL_PROXY": "PROXY"}),
    ],
)
def test_proxy_is_used_only_if_git_uses_it(server, tmp_path, monkeypatch, setting, variables):
    top, url = repository(tmp_path / "shop", {"a": "a\n"}), f"http://127.0.0.1:{server.server_port}/git"
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with serving() as proxy:
        address = f"http://127.0.0.1:{proxy.server_port}"
        for name, value in variables.items():
            monkeypatch.setenv(name, value.replace("PROXY", address))
        if setting is not None:
            sh(top, f"git config http.proxy '{setting.replace('PROXY', address)}'")
        programs = Programs(top, prompts=False)
        GitLogin(programs, url, url).anonymous("/api/v1/version")
        is_taken = bool(proxy.logins)
        proxy.logins.clear()
        programs.set_variables({"GIT_ALLOW_PROTOCOL": "http"})
        with pytest.raises(OperationFailed):
            programs.git("ls-remote", url)
    assert is_taken == bool(proxy.logins)


def test_private_ca_is_trusted_as_git_trusts_it(tmp_path, monkeypatch):
    for name in ("GIT_SSL_CAINFO", "GIT_SSL_NO_VERIFY"):  # they win over git's settings
        monkeypatch.delenv(name, raising=False)
    top, authority = repository(tmp_path / "shop", {"a": "a\n"}), new_authority("shop")
    (tmp_path / "certificate").write_bytes(authority.public_pem())
    (tmp_path / "key").write_bytes(issue_server(authority, ["127.0.0.1"]).pem())
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(tmp_path / "key")
    with serving(tls) as server:
        url = f"https://127.0.0.1:{server.server_port}/git"
        remote, programs = Remote("origin", "127.0.0.1", "", "", f"{url}/team/shop.git"), Programs(top, prompts=False)
        with pytest.raises(OperationFailed, match="certificate"):
            setting_for(programs, remote)
        sh(top, f"git config http.{url}.sslCAInfo ../certificate")
        assert setting_for(programs, remote) == url
