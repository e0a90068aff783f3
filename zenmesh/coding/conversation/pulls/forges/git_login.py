"""Sends HTTP requests to a server with the credentials, headers, CA certificates and proxy that git uses."""

from __future__ import annotations

import netrc
import os
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from urllib.parse import unquote, urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

import httpx
import truststore

from zenmesh.coding.conversation.pulls.programs import FORGE_S, Programs
from zenmesh.common.text import clean, shortened
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git

_CONNECT_S = 15
_EXTRA_HEADERS = r"^http\.(.+\.)?extraheader$"
_MAX_ERROR = 300  # characters


class GitLogin:
    """Sends HTTP requests to `server`, using git's settings for the repository at `url`. Raises OperationFailed."""

    def __init__(self, programs: Programs, server: str, url: str) -> None:
        self._programs = programs
        self._server = server
        self._url = url
        self._config_url = re.sub(r"(?<=://)([^/:@]*)(:[^/]*)?@", r"\1@", url)  # other users can read command lines
        self._is_approved = False

    def request(self, method: str, path: str, fields: Mapping[str, object] | None = None) -> httpx.Response:
        """Send an authenticated request and return the response. Raises OperationFailed unless it succeeds.

        Credentials are looked up in the same order as in git: an `Authorization` header in `http.extraHeader`, then
        `~/.netrc`, then the credential helpers. Credentials are not forwarded in a redirect to another server.
        """
        answer = None
        if "Authorization" in self._headers:
            answer = self._send(method, path, fields, None, self._headers)
        elif self._netrc_login:
            answer = self._send(method, path, fields, self._netrc_login, self._headers)
            if answer.status_code == httpx.codes.UNAUTHORIZED:
                answer = self._netrc_login = None
        if answer is None:
            login = dict(line.partition("=")[::2] for line in self._credential.split("\n"))
            pair = login.get("username", ""), login.get("password", "")
            answer = self._send(method, path, fields, pair, self._headers)
            if answer.is_success and not self._is_approved:  # the helper stores a password that the user has typed
                self._programs.git("credential", "approve", stdin=self._credential.encode())
                self._is_approved = True
        if not answer.is_success:
            raise OperationFailed(self._error_message(answer))
        return answer

    def anonymous(self, path: str) -> httpx.Response:
        """Send a request without credentials, and return the response whatever its status."""
        headers = self._headers.copy()  # a proxy in front of the server may require the other headers
        headers.pop("Authorization", None)
        return self._send("GET", path, None, None, headers)

    def _send(
        self,
        method: str,
        path: str,
        fields: Mapping[str, object] | None,
        login: tuple[str, str] | None,
        headers: httpx.Headers,
    ) -> httpx.Response:
        def drop_headers_after_redirect(request: httpx.Request) -> None:
            server = httpx.URL(self._server)
            if request.url.netloc != server.netloc or request.url.scheme not in (server.scheme, "https"):
                for name in headers:
                    request.headers.pop(name, None)

        timeout, hooks = httpx.Timeout(FORGE_S, connect=_CONNECT_S), {"request": [drop_headers_after_redirect]}
        try:
            with httpx.Client(
                verify=self._tls, proxy=self._proxy, timeout=timeout, trust_env=False, event_hooks=hooks
            ) as client:
                url, follows = self._server + path, method == "GET"
                return client.request(method, url, json=fields, auth=login, headers=headers, follow_redirects=follows)
        except httpx.LocalProtocolError as error:  # its message would show the header's value
            raise OperationFailed("git's http.extraHeader is not a valid HTTP header: correct it") from error
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            raise OperationFailed(f"cannot connect to {self._server}: {clean(error) or 'no response'}") from error

    def _error_message(self, answer: httpx.Response) -> str:
        text = f"{self._server} returned HTTP {answer.status_code}"
        with suppress(ValueError, LookupError, TypeError):
            text += f": {clean(shortened(str(answer.json()['message']), _MAX_ERROR))}"
        if answer.status_code == httpx.codes.UNAUTHORIZED:
            text += f". It rejected git's credentials. {self._advice}"
        return text

    @property
    def _advice(self) -> str:
        return (
            f"Create a token at {self._server}/user/settings/applications with write access to repositories and read"
            " access to issues, and store it as your password in git's credential helper"
        )

    @cached_property
    def _credential(self) -> str:
        try:
            return self._programs.git("credential", "fill", stdin=os.fsencode(f"url={self._url}\n"))
        except OperationFailed:
            how = "To be prompted for the token, run `zenmesh pr show` in a terminal"
            raise OperationFailed(f"git has no credentials for {self._server}. {self._advice}. {how}") from None

    @cached_property
    def _netrc_login(self) -> tuple[str, str] | None:
        """The login from `~/.netrc` that git would use, or None.

        The `~/.netrc` entry is ignored if the repository URL contains a password or a different user name.
        """
        url = urlsplit(self._url)
        with suppress(OSError, ValueError, netrc.NetrcParseError):
            entry = netrc.netrc(os.path.expanduser("~/.netrc")).authenticators(url.hostname or "")
            if entry and entry[2] and not url.password and unquote(url.username or entry[0]) == entry[0]:
                return entry[0], entry[2]
        return None

    @cached_property
    def _headers(self) -> httpx.Headers:
        """The values of `http.extraHeader` that apply to the repository. An empty value resets the list.

        `git config --get-urlmatch` prints only the last matching value. To find all matches, the settings are added
        to a temporary configuration one at a time, and git is queried after each.
        """
        listed = git.run(self._programs.top, "config", "-z", "--get-regexp", _EXTRA_HEADERS, codes=(0, 1)).stdout
        headers, variables = list[tuple[bytes, bytes]](), dict[str, str]()
        for number, row in enumerate(git.names(listed)):
            key, _, header = row.partition(b"\n")
            variables |= {
                "GIT_CONFIG_COUNT": str(number + 1),
                f"GIT_CONFIG_KEY_{number}": os.fsdecode(key).replace("http", "zenmesh", 1),
                f"GIT_CONFIG_VALUE_{number}": str(number),
            }
            question = "config", "--get-urlmatch", "zenmesh.extraheader", self._config_url
            if git.run(self._programs.top, *question, codes=(0, 1), variables=variables).stdout == b"%d\n" % number:
                name, _, value = header.partition(b":")
                headers = [*headers, (name.strip(), value.strip())] if header else []
        return httpx.Headers(headers)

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
        """The proxy that git uses for the server, or None if the setting is empty or NO_PROXY matches.

        The proxy may be able to see the credentials, so zenmesh must use the same proxy as git.
        """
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
        question = "config", f"--type={kind}", "--get-urlmatch", name, self._config_url
        done = git.run(self._programs.top, *question, codes=(0, 1))
        return default if done.returncode else os.fsdecode(done.stdout).strip()
