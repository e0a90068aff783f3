"""The gateway's HTTP client. It uses the machine's CA certificates and proxy, and classifies transport failures."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cache
from ipaddress import ip_address, ip_network
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies_environment

import certifi
import httpx
import truststore
from msgspec.structs import replace

from lending.gateway.authorities import configured_ca_certificates
from lending.gateway.failures import BAD_CERTIFICATE, CUT, NO_PROXY, SILENT, UNREACHABLE, sanitize_message
from lending.gateway.messages import UpstreamError
from lending.gateway.timeouts import SILENCE_S, is_local

CONNECT_S = 15.0
KEEP_ALIVE_S = 60.0  # longer than most tool calls, to save a TLS handshake after each

_PROXY_SCHEMES = {"http": "http", "https": "https", "socks": "socks5h", "socks5": "socks5", "socks5h": "socks5h"}


@cache
def client_for(url: str, proxy: str | None = None) -> httpx.AsyncClient:
    """Return the shared HTTP client for `url`. `proxy` defaults to `proxy_for(url)`. Raises ValueError."""
    tls = tls_context() if url.startswith("https:") else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    proxy = proxy_for(url) if proxy is None else proxy
    return httpx.AsyncClient(
        verify=tls,
        proxy=parsed_proxy(proxy) if proxy else None,
        trust_env=False,  # httpx would fail on any unsupported proxy, even if this server needs no proxy
        timeout=httpx.Timeout(SILENCE_S, connect=CONNECT_S),
        limits=httpx.Limits(max_connections=None, keepalive_expiry=KEEP_ALIVE_S),
    )


def proxy_for(url: str) -> str:
    """Return the proxy that the environment variables configure for `url`, or "" if there is none.

    Plain HTTP is never proxied, because the proxy would see the API key.
    """
    proxies = getproxies_environment()
    if not url.startswith("https:") or is_exempt(url, proxies.get("no", "")):
        return ""
    return (proxies.get("https") or proxies.get("all", "")).strip()


def is_exempt(url: str, no_proxy: str) -> bool:
    """Return True if `url` matches `no_proxy`, a list in NO_PROXY format."""
    return any(_exempts(entry, url) for entry in no_proxy.replace(",", " ").split())


def failure_of_transport(error: httpx.HTTPError, url: str, key: str) -> UpstreamError:
    """Return the reason why a request to `url` did not get a complete response."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return replace(BAD_CERTIFICATE, words=sanitize_message(getattr(cause, "verify_message", cause), key))
    words = sanitize_message(str(error) or cause or "", key)  # httpx gives TLS errors an empty message
    if isinstance(error, httpx.ReadTimeout):
        return SILENT if is_local(url) else replace(CUT, words=f"no response for {SILENCE_S} s")
    if not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.ProxyError):
        return replace(CUT, words=words)
    return replace(NO_PROXY if proxy_for(url) else UNREACHABLE, words=words)


def tls_context() -> ssl.SSLContext:
    """Create the client TLS context. It trusts the user's configured CA certificates.

    It also trusts the system's and certifi's, unless SSL_CERT_FILE or SSL_CERT_DIR is set. Unlike Python 3.13's
    default context, it does not enforce strict X.509 extension checks, which many corporate CAs fail.
    """
    file, directory = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
    context = (ssl.SSLContext if file or directory else truststore.SSLContext)(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # companies hand out intermediate certificates too
    try:
        if directory and not file:
            context.load_verify_locations(capath=directory)
        else:
            context.load_verify_locations(file or certifi.where())
    except OSError as error:
        raise ValueError(
            f"SSL_CERT_FILE must point to certificates in PEM format: {file}: {error.strerror}"
        ) from None
    for certificate in configured_ca_certificates():
        with suppress(ssl.SSLError, UnicodeDecodeError):
            context.load_verify_locations(cadata=certificate.decode("ascii"))
    return context


def parsed_proxy(proxy: str) -> httpx.Proxy:
    """Parse a proxy URL. The password may contain any character, and never appears in an error message."""
    scheme, _, rest = proxy.partition("://") if "://" in proxy else ("http", "", proxy)
    login, _, address = rest.rpartition("@")
    user, _, password = map(unquote, login.partition(":"))
    with suppress(KeyError, httpx.InvalidURL):
        scheme = _PROXY_SCHEMES[scheme.lower()]
        return httpx.Proxy(
            f"{scheme}://{address}",
            auth=(user, password) if login else None,
            ssl_context=tls_context() if scheme == "https" else None,
        )
    raise ValueError("HTTPS_PROXY or ALL_PROXY must be http://HOST:PORT, https://HOST:PORT or socks5://HOST:PORT")


def _exempts(entry: str, url: str) -> bool:
    """Return True if a NO_PROXY entry matches `url`. An entry is `*`, an IP network, or DOMAIN[:PORT]."""
    server, entry = urlsplit(url), entry.lower().rpartition("://")[2]
    host = (server.hostname or "").removesuffix(".")
    with suppress(ValueError):
        address = ip_address(host)
        return fnmatchcase(host, entry) if "*" in entry else address in ip_network(entry.strip("[]"), strict=False)
    names = (host, server.netloc.lower(), f"{host}:{server.port or 443}")
    return entry == "*" or any(f".{name}".endswith("." + entry.lstrip("*.").removesuffix(".")) for name in names)
