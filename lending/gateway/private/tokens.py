"""Parses a pool's `index_tokens`, and builds the sandbox's TLS trust variables. Errors never quote a token."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable
from typing import NamedTuple
from urllib.parse import urlsplit

from lending.gateway.addresses import is_loopback
from lending.gateway.authorities import has_custom_ca_certificates
from lending.gateway.keys import MAX_KEY_BYTES
from lending.gateway.messages import PrivateIndex
from lending.gateway.mirrors.names import mirrors_in
from lending.gateway.own_settings import has_proxy
from lending.gateway.private.paths import with_tokens
from wire.text import NOT_UTF8, saved_text

BUNDLE = "certificates.pem"  # beside the socket of a run
JAVA_BUNDLE = "certificates.p12"  # the same bundle as a Java trust store; written if the lender has a proxy
JAVA_PASSWORD = "changeit"  # Java's default trust store password; the store contains no secrets
MIN_SECRET = 8  # characters. The gateway blanks the secret in all answers, and a shorter one may occur in a package

_ENTRY = re.compile(r"(pypi|npm)=(https?://[\w.:\[\]-]+(?:/[\w./:%~+@-]*)?),([/~][^\0]*)", re.ASCII)
_LOGIN = re.compile(rf"(?:([!-9;-~]*):)?([!-~]{{{MIN_SECRET},}})")
TRUST = (
    "SSL_CERT_FILE",  # uv, and all that use OpenSSL
    "PIP_CERT",
    "REQUESTS_CA_BUNDLE",  # Poetry
    "NODE_EXTRA_CA_CERTS",  # npm, pnpm, Yarn
    "npm_config_cafile",  # overrides a CA file that is set in a system npmrc
    "CURL_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
    "DENO_CERT",
)


class IndexToken(NamedTuple):
    """One entry of `index_tokens`."""

    kind: str
    url: str
    file: str

    @classmethod
    def parse(cls, entry: str) -> IndexToken:
        """Parse "KIND=URL,FILE". Raises ValueError."""
        if not (found := _ENTRY.fullmatch(entry)):
            raise ValueError(
                "pypi=URL,FILE or npm=URL,FILE, where URL is the package index and FILE contains its token"
            )
        token = cls(*found.groups())
        if token.url.startswith("http:") and not is_loopback(token.host):
            raise ValueError(f"an https URL, because {token.url} would send the token unencrypted")
        return token

    @property
    def host(self) -> str:
        """The `allow_hosts` entry that this index requires."""
        return urlsplit(self.url).netloc

    def read(self) -> PrivateIndex:
        """Read the file, which holds TOKEN or USER:TOKEN. Raises ValueError with a message for the lender."""
        source = f"the token file {self.file}"
        path = os.path.expanduser(self.file)
        try:
            with open(path, "rb") as file:
                text = saved_text(file.read(MAX_KEY_BYTES)).strip()
        except OSError as error:
            raise ValueError(f"{source} cannot be read: {error.strerror}") from None
        except UnicodeDecodeError:
            raise ValueError(f"{source} {NOT_UTF8}") from None
        if "_authToken=" in text or "://" in text or not (login := _LOGIN.fullmatch(text)):
            raise ValueError(
                f"{source} must contain only TOKEN or USER:TOKEN, and the token must have at least {MIN_SECRET}"
                " characters"
            )
        return PrivateIndex(kind=self.kind, url=self.url, user=login[1], secret=login[2], file=path)


def token_problem(entries: Iterable[str]) -> str:
    """Return a message for the lender if a token cannot be read, or "" if all are readable."""
    try:
        for entry in entries:
            IndexToken.parse(entry).read()
    except ValueError as error:
        return str(error)
    return ""


def trust_variables(
    entries: Iterable[str],
    directory: str,
    indexes: Collection[str] = (),
    hosts: Collection[str] = (),
    is_remote: bool = False,
) -> dict[str, str]:
    """Return the environment variables that point programs at the CA bundle in `directory`, if they need the bundle.

    The bundle contains the lender's and the gateway's CA certificates.

    Set `is_remote` if the gateway runs on another machine. This machine then cannot tell whether the lender has
    custom certificates, so it uses the bundle whenever the pool allows any `hosts`.
    """
    private = *(IndexToken.parse(entry).url for entry in entries), *with_tokens(indexes, hosts)
    has_tls = mirrors_in(indexes) or any(url.startswith("https:") for url in private)
    variables = dict.fromkeys(TRUST, f"{directory}/{BUNDLE}")
    if hosts and not is_remote and has_proxy():
        store = f"-Djavax.net.ssl.trustStore={directory}/{JAVA_BUNDLE}"
        return variables | {"_JAVA_OPTIONS": f"{store} -Djavax.net.ssl.trustStorePassword={JAVA_PASSWORD}"}
    return variables if has_tls or (hosts and (is_remote or has_custom_ca_certificates())) else {}
