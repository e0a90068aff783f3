"""The transport for a remote node: mutual TLS to its `zenmesh web` server, with automatic token renewal."""

from __future__ import annotations

import json
import ssl
import string
import time
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

import h11
import httpx

from zenmesh.client.https import HttpsPool
from zenmesh.client.slots import Slots
from zenmesh.common.version import USER_AGENT
from zenmesh.common.waiting import Deadline, caller_deadline
from zenmesh.errors import NotRunning, Rejected, UsageError, WaitTimeout, ZenmeshError
from zenmesh.forking import reset_after_fork

_RENEW_AFTER = 0.8  # fraction of a token's lifetime
_CONNECT_S = 10.0
_TIMEOUT_S = 150.0  # longer than a long poll and the node's timeout
_LATE_S = 10.0  # how long the server may remain silent after the caller's own timeout has expired


class RemoteTransport:
    """Sends requests to `url`, authenticating with a file from `zenmesh access grant`. Thread-safe."""

    _suspends = True  # an `AsyncClient` may call it in the event loop
    _version_paths = ("/v1/status",)  # see `Session._check_version`

    def __init__(self, url: str, credentials: Path) -> None:
        """Load the credentials without connecting. Raises UsageError if the URL or the file is invalid."""
        self._url = _checked(url)
        self._credentials = credentials.expanduser()
        self._context = _tls_context(self._credentials)
        self._renewal = Slots(1, lend_when_suspended=True)
        self._token = ""
        self._renew_at = 0.0
        self._create_pool()
        reset_after_fork(self, RemoteTransport._create_pool)  # two processes cannot share a TLS connection

    def _create_pool(self) -> None:
        self._pool = HttpsPool(self._url.raw_host.decode(), self._url.port or 443, self._context, _CONNECT_S)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send a request, and return the response's status code and body.

        Raises NotRunning if the server is unreachable, and Rejected if the credentials are for another server or are
        no longer valid.
        """
        token = self._current_token()
        answer = self._send(method, target, body, token)
        if answer[0] == httpx.codes.UNAUTHORIZED:  # the token may have expired while this host slept
            answer = self._send(method, target, body, self._current_token(refused=token))
        return answer

    def close(self) -> None:
        self._pool.close()

    def _current_token(self, refused: str = "") -> str:
        with self._renewal.acquire():
            now = time.monotonic()
            if self._token == refused or now >= self._renew_at:
                answer = json.loads(self._send("POST", "/v1/token")[1])
                if "error" in answer:
                    raise Rejected(answer["error"]["message"])
                self._token, self._renew_at = answer["access_token"], now + answer["expires_in"] * _RENEW_AFTER
            return self._token

    def _send(self, method: str, target: str, body: bytes = b"", token: str = "") -> tuple[int, bytes]:
        headers = [
            ("Host", self._url.netloc.decode()),
            ("User-Agent", USER_AGENT),
            ("Content-Length", str(len(body))),
        ]
        headers += [("Authorization", f"Bearer {token}")] if token else []
        seconds = min(_TIMEOUT_S, caller_deadline.get(Deadline()).left_s + _LATE_S)
        try:
            head = h11.Request(method=method, target=quote(target, safe=string.punctuation), headers=headers)
            return self._pool.request(head, body, seconds)
        except WaitTimeout:
            raise
        except (OSError, h11.ProtocolError) as error:
            raise self._explained(error) from error

    def _explained(self, error: Exception) -> ZenmeshError:
        """Convert a transport error to a zenmesh error.

        Wrong credentials become Rejected. An unreachable server becomes NotRunning, which callers retry.
        """
        from cryptography import x509

        if isinstance(error, ssl.SSLCertVerificationError):
            remedy = f"{self._credentials} is for another node"
            if "mismatch" in error.verify_message:
                remedy = f"start the server with `zenmesh web --name {self._url.host}`"
            return Rejected(
                f"certificate verification failed for {self._url} ({error.verify_message.rstrip('.')}): {remedy}"
            )
        end = x509.load_pem_x509_certificate(self._credentials.read_bytes()).not_valid_after_utc
        if end <= datetime.now(UTC):
            return Rejected(
                f"{self._credentials} expired on {end:%Y-%m-%d}: ask the node's operator to run `zenmesh access"
                " grant` again"
            )
        return NotRunning(
            f"cannot reach {self._url} ({str(error) or 'timed out'}): check that `zenmesh web` is listening at that"
            " address"
        )


def _checked(url: str) -> httpx.URL:
    rule = f"invalid node URL {url}: expected https://HOST:PORT, as printed by `zenmesh web`"
    try:
        parsed = httpx.URL(url)
    except httpx.InvalidURL:
        raise UsageError(rule) from None
    if parsed.scheme != "https" or not parsed.host or parsed.raw_path != b"/" or (parsed.port or 0) > 65535:
        raise UsageError(rule)
    return parsed


def _tls_context(credentials: Path) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=credentials)
        context.load_cert_chain(credentials)
    except ssl.SSLError:
        raise UsageError(f"{credentials} is not a credentials file: create one with `zenmesh access grant`") from None
    except OSError as error:
        raise UsageError(f"cannot read {credentials}: {error.strerror}") from None
    return context
