"""Calls a server over HTTP as git does: with the login, the certificates and the proxy that git has for it."""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from urllib.parse import urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

import httpx
import truststore

from zenmesh.common.text import clean, shortened
from zenmesh.conversation.pulls.programs import FORGE_S, Programs
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git

_CONNECT_S = 15
_MAX_ERROR = 300  # characters


class GitLogin:
    """Calls `server` with git's settings for the repository at `url`, which is on it. Raises OperationFailed."""

    def __init__(self, programs: Programs, server: str, url: str) -> None:
        self._programs = programs
        self._server = server
        self._url = url
        self._is_approved = False

    def request(self, method: str, path: str, fields: Mapping[str, object] | None = None) -> httpx.Response:
        """Return a successful answer. A redirect to another server gets no login."""
        login = dict(line.partition("=")[::2] for line in self._credential.split("\n"))
        answer = self._send(method, path, fields, (login.get("username", ""), login.get("password", "")))
        if not answer.is_success:
            raise OperationFailed(self._error_message(answer))
        if not self._is_approved:  # git's helper stores a login that she has just typed
            self._programs.git("credential", "approve", stdin=self._credential.encode())
            self._is_approved = True
        return answer

    def anonymous(self, path: str) -> httpx.Response:
        """Return any answer to a request without the login."""
        return self._send("GET", path, None, None)

    def _send(
        self, method: str, path: str, fields: Mapping[str, object] | None, login: tuple[str, str] | None
    ) -> httpx.Response:
        timeout = httpx.Timeout(FORGE_S, connect=_CONNECT_S)
        try:
            with httpx.Client(verify=self._tls, proxy=self._proxy, timeout=timeout, trust_env=False) as client:
                url = self._server + path
                return client.request(method, url, json=fields, auth=login, follow_redirects=method == "GET")
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            raise OperationFailed(f"{self._server} cannot be reached: {clean(error) or 'no answer'}") from error

    def _error_message(self, answer: httpx.Response) -> str:
        text = f"{self._server} answers HTTP {answer.status_code}"
        with suppress(ValueError, LookupError, TypeError):
            text += f": {clean(shortened(str(answer.json()['message']), _MAX_ERROR))}"
        if answer.status_code == httpx.codes.UNAUTHORIZED:
            text += f". It refuses git's login. {self._advice}"
        return text

    @property
    def _advice(self) -> str:
        return (
            f"Make a token at {self._server}/user/settings/applications that may write repositories and read issues, "
            "and give it to git's credential helper as your password"
        )

    @cached_property
    def _credential(self) -> str:
        try:
            return self._programs.git("credential", "fill", stdin=os.fsencode(f"url={self._url}\n"))
        except OperationFailed:
            how = "On a terminal, `zenmesh pr show` asks for it"
            raise OperationFailed(f"git has no login for {self._server}. {self._advice}. {how}") from None

    @cached_property
    def _tls(self) -> ssl.SSLContext | bool:
        if "GIT_SSL_NO_VERIFY" in os.environ or self._setting("http.sslVerify", "bool") == "false":
            return False
        file = os.environ.get("GIT_SSL_CAINFO") or self._setting("http.sslCAInfo", "path")
        if not file:
            return truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self._programs.top / file)
        return context

    @cached_property
    def _proxy(self) -> str | None:
        """The proxy that git takes: it may see the login. An empty setting means none, and NO_PROXY always holds."""
        server = urlsplit(self._server)
        if proxy_bypass_environment(server.netloc):
            return None
        names = ["https_proxy", "HTTPS_PROXY"] if server.scheme == "https" else ["http_proxy"]
        usual = next((os.environ[name] for name in (*names, "all_proxy", "ALL_PROXY") if name in os.environ), "")
        proxy = self._setting("http.proxy", "path", usual)
        if proxy and "://" not in proxy:
            return f"http://{proxy}"
        return proxy or None

    def _setting(self, name: str, kind: str, default: str = "") -> str:
        question = "config", f"--type={kind}", "--get-urlmatch", name, f"{self._server}/"
        done = git.run(self._programs.top, *question, codes=(0, 1))
        return default if done.returncode else os.fsdecode(done.stdout).strip()
