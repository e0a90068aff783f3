"""The transport to a node on another host: mutual TLS to its `zenmesh web`, with tokens that renew themselves."""

from __future__ import annotations

import ssl
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

import httpx

from zenmesh.errors import NotRunning, Rejected, UsageError, ZenmeshError

_RENEW_AFTER = 0.8  # of a token's lifetime
_TIMEOUT = httpx.Timeout(150.0, connect=10.0, pool=None)  # longer than a long poll and the node's timeout


class RemoteTransport:
    """Sends requests to `url` with the file that `zenmesh access grant` wrote. Threads may share one."""

    def __init__(self, url: str, credentials: Path) -> None:
        """Load the credentials, but send nothing yet. Raises UsageError if the URL or the file is wrong."""
        self._url = _checked(url)
        self._credentials = credentials.expanduser()
        self._http = httpx.Client(
            base_url=self._url, verify=_tls_context(self._credentials), timeout=_TIMEOUT, trust_env=False
        )
        self._lock = threading.Lock()
        self._token = ""
        self._renew_at = 0.0

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Return the status and the body of the answer.

        Raises:
            NotRunning: the server cannot be reached.
            Rejected: the credentials do not fit this server, or no longer hold.
        """
        token = self._current_token()
        answer = self._send(method, target, body, token)
        if answer.status_code == httpx.codes.UNAUTHORIZED:  # the token may have expired while this host slept
            answer = self._send(method, target, body, self._current_token(refused=token))
        return answer.status_code, answer.content

    def close(self) -> None:
        self._http.close()

    def _current_token(self, refused: str = "") -> str:
        with self._lock:
            now = time.monotonic()
            if self._token == refused or now >= self._renew_at:
                answer = self._send("POST", "/v1/token").json()
                if "error" in answer:
                    raise Rejected(answer["error"]["message"])
                self._token, self._renew_at = answer["access_token"], now + answer["expires_in"] * _RENEW_AFTER
            return self._token

    def _send(self, method: str, target: str, body: bytes = b"", token: str = "") -> httpx.Response:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        try:
            return self._http.request(method, target, content=body, headers=headers)
        except httpx.TransportError as error:
            raise self._explained(error) from error

    def _explained(self, error: httpx.TransportError) -> ZenmeshError:
        """Distinguish wrong credentials from an unreachable server: only the second is worth a retry."""
        from cryptography import x509

        cause: BaseException | None = error
        while cause is not None:
            if isinstance(cause, ssl.SSLCertVerificationError):
                remedy = f"{self._credentials} is for another node"
                if "mismatch" in cause.verify_message:
                    remedy = f"start it with `zenmesh web --name {self._url.host}`"
                return Rejected(f"{self._url} is not trusted ({cause.verify_message.rstrip('.')}): {remedy}")
            cause = cause.__cause__ or cause.__context__
        end = x509.load_pem_x509_certificate(self._credentials.read_bytes()).not_valid_after_utc
        if end <= datetime.now(UTC):
            return Rejected(f"{self._credentials} expired on {end:%Y-%m-%d}: ask for a new `zenmesh access grant`")
        return NotRunning(f"{self._url} does not answer ({error}): check that `zenmesh web` listens there")


def _checked(url: str) -> httpx.URL:
    rule = f"{url} is not the address of a node: write https://HOST:PORT, as `zenmesh web` prints it"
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
        raise UsageError(f"{credentials} is not a credentials file: `zenmesh access grant` writes one") from None
    except OSError as error:
        raise UsageError(f"{credentials} cannot be read: {error.strerror}") from None
    return context
