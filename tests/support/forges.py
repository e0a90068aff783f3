"""Forges for tests: a real Gitea, and a mock of the parts of GitHub's and GitLab's APIs that pull requests need."""

from __future__ import annotations

import json
import re
import socketserver
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import httpx

from chaos.live.relays import free_port
from tests.support import npm
from tests.support.forge_reviews import BLOB, Reviews
from tests.support.processes import patiently
from tests.support.trees import sh

PROGRAMS = npm.CACHE / "forges" / "bin"
TOKEN = "made-up-token-of-the-user"
PASSWORD = "made-up-password"

_GITEA = """
WORK_PATH = {home}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true
LFS_START_SERVER = true
[api]
MAX_RESPONSE_ITEMS = 10
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
DISABLE_GIT_HOOKS = true
[indexer]
ISSUE_INDEXER_TYPE = db
[log]
LEVEL = Error
"""


@contextmanager
def gitea(home: Path, *users: str) -> Iterator[httpx.Client]:
    """Run Gitea, and yield a client of its API as the first user. All users have PASSWORD."""
    port = free_port()
    (config := home / "app.ini").write_text(_GITEA.format(home=home, port=port))
    # Gitea refuses to run as root, so it gets another id in a user namespace.
    command = ["bwrap", "--dev-bind", "/", "/", "--unshare-user", "--uid", "1000", "--die-with-parent"]
    command += "--setenv", "HOME", str(home), "--setenv", "USER", "git", "--unsetenv", "GIT_CONFIG_GLOBAL"
    command += str(PROGRAMS / "gitea"), "--config", str(config)
    subprocess.run([*command, "migrate"], check=True)
    for user in users:
        account = "--username", user, "--password", PASSWORD, "--email", f"{user}@example.org"
        subprocess.run([*command, "admin", "user", "create", *account, "--must-change-password=false"], check=True)
    api = httpx.Client(base_url=f"http://127.0.0.1:{port}/api/v1", auth=(users[0], PASSWORD), timeout=120)

    def answers() -> bool:
        with suppress(httpx.TransportError):
            return api.get("/version").is_success
        return False

    with subprocess.Popen([*command, "web"]) as server, api:
        try:
            assert any(answers() for _ in patiently(120))
            yield api
        finally:
            server.kill()


class MockForge:
    """Serves both APIs: on `port` for glab, and on the Unix socket `socket` for gh. `pulls` has what was saved."""

    PROJECTS = ("team/shop", "bob/shop-1", "eve/shop", "team/sub/shop")
    RENAMED = "bob/shop", "bob/shop-1"

    def __init__(self) -> None:
        self.pulls: list[dict[str, Any]] = []
        self.reviews = Reviews()
        self.origin: Path | None = None  # with this repository, a pull request has the commit of its head

    def head_of(self, pull: dict[str, Any]) -> str:
        """Return the head of a pull request. That of an open one follows its branch."""
        if self.origin and pull["state"] in ("open", "opened"):
            branch = pull.get("source_branch") or pull["head"]["label"].partition(":")[2]
            (pull if "iid" in pull else pull["head"])["sha"] = sh(self.origin, f"git rev-parse '{branch}'").strip()
        return str(pull.get("head", pull).get("sha", ""))

    @contextmanager
    def serving(self) -> Iterator[MockForge]:
        answer = self._answer

        class Handler(BaseHTTPRequestHandler):
            def reply(self) -> None:
                sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                while self.headers.get("Transfer-Encoding") and (size := int(self.rfile.readline(), 16)):
                    sent += self.rfile.read(size + 2)[:size]
                if self.headers.get("Transfer-Encoding"):
                    self.rfile.readline()
                if self.path == BLOB:
                    status, value = answer(self.command, self.path, {})
                elif TOKEN not in self.headers.get("Authorization", "") + self.headers.get("Private-Token", ""):
                    status, value = 401, {"message": "Bad credentials"}
                elif sent and "application/json" not in self.headers.get("Content-Type", ""):
                    status, value = 415, {"message": "Unsupported Media Type"}
                else:
                    status, value = answer(self.command, self.path, json.loads(sent or "{}"))
                self.send_response(status)
                self.send_header("Content-Type", "text/plain" if isinstance(value, str) else "application/json")
                if status == 302:
                    self.send_header("Location", value)
                self.end_headers()
                self.wfile.write((value if isinstance(value, str) else json.dumps(value)).encode())

            do_GET = do_POST = do_PUT = do_PATCH = reply

            def log_message(self, *_: object) -> None: ...

        with ExitStack() as stack:
            self.socket = Path(stack.enter_context(tempfile.TemporaryDirectory()), "api")  # its path must be short
            by_socket = socketserver.UnixStreamServer(str(self.socket), Handler)
            by_port = socketserver.TCPServer(("127.0.0.1", 0), Handler)
            self.port = by_port.server_address[1]
            for server in (by_socket, by_port):
                threading.Thread(target=stack.enter_context(server).serve_forever, args=[0.02], daemon=True).start()
                stack.callback(server.shutdown)
            yield self

    def _answer(self, method: str, target: str, fields: dict[str, Any]) -> tuple[int, Any]:
        url = urlsplit(target)
        query = dict(parse_qsl(url.query))
        if len(fields.get("body", "")) > 65_536 or len(fields.get("title", "")) > 255:
            return 422, {"message": "too long"}
        for pull in self.pulls:
            self.head_of(pull)
        if url.path == BLOB:
            return 200, self.reviews.log
        if url.path == "/graphql":
            return self.reviews.graphql(fields)
        if found := re.fullmatch(r"/repos/([^/]+/[^/]+)(/pulls)?(?:/(\d+))?", url.path):
            if not found[2]:
                return 200, {"full_name": self.RENAMED[1] if found[1] == self.RENAMED[0] else found[1]}
            if found[1] in self.PROJECTS:
                return self._github(method, found[1], found[3], query, fields)
        if found := re.fullmatch(r"/api/v4/projects/([^/]+)(/merge_requests)?(?:/(\d+))?", url.path):
            if found[2]:
                return self._gitlab(method, int(found[1]), found[3], query, fields)
            if found[1].isdigit():
                return 200, {"id": int(found[1])}
            if unquote(found[1]) in self.PROJECTS:
                return 200, {"id": self.PROJECTS.index(unquote(found[1]))}
        if found := re.fullmatch(r"/repos/team/shop/(.+)", url.path):
            return self.reviews.github(found[1], query)
        if found := re.fullmatch(r"/api/v4/projects/0/(.+)", url.path):
            return self.reviews.gitlab(found[1], query)
        return 404, {"message": "Not Found"}

    def _github(self, method: str, repo: str, number: str | None, query: Any, fields: Any) -> tuple[int, Any]:
        if method == "GET":
            return 200, [one for one in self.pulls if (one["repo"], one["head"]["label"]) == (repo, query["head"])]
        if method == "POST":
            head = {"label": fields["head"], "repo": {"full_name": fields.get("head_repo", repo)}}
            if fields["head"].partition(":")[0] != head["repo"]["full_name"].partition("/")[0]:
                return 422, {"message": "Validation Failed: head is invalid"}
            if "head_repo" in fields and fields.get("maintainer_can_modify", True):
                return 422, {"message": "Validation Failed", "errors": [{"code": "custom", "field": "fork_collab"}]}
            url = f"https://github.com/{repo}/pull/{len(self.pulls) + 1}"
            own = {"number": len(self.pulls) + 1, "html_url": url, "state": "open", "repo": repo, "head": head}
            self.pulls.append(fields | own | {"base": {"ref": fields["base"]}})
            return 201, self.pulls[-1]
        assert method == "PATCH"
        pull = self.pulls[int(number or 0) - 1]
        pull |= fields | {"base": {"ref": fields.get("base", pull["base"]["ref"])}}
        return 200, pull

    def _gitlab(self, method: str, project: int, number: str | None, query: Any, fields: Any) -> tuple[int, Any]:
        ours = [one for one in self.pulls if one["target_project_id"] == project]
        if method == "GET" and number:
            pull = self.pulls[int(number) - 1]
            return 200, pull | {"head_pipeline": self.reviews.pipeline(self.head_of(pull))}
        if method == "GET":
            return 200, [one for one in ours if one["source_branch"] == query["source_branch"]]
        if method == "POST":
            if self.PROJECTS[project].startswith("eve/"):
                return 403, {"message": "403 Forbidden"}
            url = f"https://gitlab.com/-/merge_requests/{len(self.pulls) + 1}"
            own = {"iid": len(self.pulls) + 1, "web_url": url, "state": "opened", "source_project_id": project}
            self.pulls.append({"target_project_id": project} | fields | own)
            return 201, self.pulls[-1]
        assert method == "PUT"
        (pull,) = (one for one in ours if one["iid"] == int(number or 0))
        pull |= fields
        return 200, pull
