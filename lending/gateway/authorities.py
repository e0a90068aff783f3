"""Collects the CA certificates that the user's programs trust, including corporate CAs for TLS inspection.

uv, Node.js and container images each have their own certificate store. A sandbox therefore receives all of the
collected certificates in one bundle.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from lending.gateway.own_settings import values_of

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
SYSTEM_BUNDLES = (  # where programs find the system's CA certificates on Debian, Red Hat, SUSE and Arch
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_ADDED = (  # where administrators add certificates on Debian, Red Hat, SUSE and Arch
    "/usr/local/share/ca-certificates",
    "/etc/pki/ca-trust/source/anchors",
    "/etc/pki/trust/anchors",
    "/etc/ca-certificates/trust-source/anchors",
)


def configured_ca_certificates() -> list[bytes]:
    """Return the CA certificates referenced by the user's environment variables and package manager settings."""
    return _certificates_in(values_of("certificates"))


def has_custom_ca_certificates() -> bool:
    """Return True if the user or an administrator has added custom CA certificates."""
    is_added = any(files for directory in _ADDED for _, _, files in os.walk(directory))
    return is_added or bool(os.environ.get("SSL_CERT_DIR") or values_of("certificates"))


def bundle(more: bytes = b"") -> bytes:
    """Return the user's CA certificates and the system's default ones as a single bundle, followed by `more`.

    The defaults must be included because most programs stop using their built-in certificates when they are given a
    bundle.
    """
    import ssl  # a node imports this module but never builds a bundle

    import certifi

    own = [*values_of("certificates"), *os.environ.get("SSL_CERT_DIR", "").split(os.pathsep), *_ADDED]
    usual = [ssl.get_default_verify_paths().openssl_cafile, *SYSTEM_BUNDLES, certifi.where()]
    return b"\n".join([*_certificates_in([*own, *usual]), more])


def _certificates_in(places: Iterable[str]) -> list[bytes]:
    """Return the certificates in these files and directories, omitting any private keys.

    An entry may also be the certificate text itself, as in npm's `ca` setting.
    """
    found: list[bytes] = []
    for place in dict.fromkeys(map(os.path.expanduser, filter(None, places))):
        found += _CERTIFICATE.findall(os.fsencode(place.replace("\\n", "\n")))
        for file in sorted(Path(place).rglob("*")) if os.path.isdir(place) else [Path(place)]:
            with suppress(OSError):
                found += _CERTIFICATE.findall(file.read_bytes().replace(b"\r", b""))
    return list(dict.fromkeys(found))
