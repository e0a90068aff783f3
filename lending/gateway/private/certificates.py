"""Creates the certificates that let the gateway intercept an agent's TLS connections. Keys stay in memory."""

from __future__ import annotations

import os
import ssl
import warnings
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

_END = b"-----END CERTIFICATE-----"
_SIGNS_CERTIFICATES = x509.KeyUsage(False, False, False, False, False, True, False, False, False)


class Identity(NamedTuple):
    """The gateway's TLS server context, and the CA certificate that a sandbox needs to verify the gateway."""

    context: ssl.SSLContext
    authority: bytes


@cache
def identity_for(hosts: frozenset[str]) -> Identity:
    """Create a CA and use it to issue one certificate for `hosts`. The CA's key is discarded before this returns.

    The certificates include the X.509 extensions that the strict checks of Python 3.13 and rustls require.
    """
    signer, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    issuer = f"zenmesh gateway CA {os.urandom(4).hex()}"  # unique, because a sandbox may trust two gateway CAs
    authority = (
        _draft(issuer, issuer, signer)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_SIGNS_CERTIFICATES, critical=True)
        .sign(signer, hashes.SHA256())
    )
    leaf = (
        _draft(issuer, "zenmesh gateway", key)
        .add_extension(x509.SubjectAlternativeName(map(_name_of, sorted(hosts))), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # The `ssl` module can load keys only from files.
    with open(os.memfd_create("identity"), "wb", buffering=0) as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        file.write(leaf.public_bytes(Encoding.PEM))
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return Identity(context, authority.public_bytes(Encoding.PEM))


@lru_cache(maxsize=1)
def java_store(certificates: bytes, password: str) -> bytes:
    """Convert a certificate bundle to a Java trust store. Malformed certificates are skipped."""
    found = []
    # Old CA certificates have serial numbers that are no longer allowed.
    with warnings.catch_warnings(action="ignore"):
        for number, text in enumerate(certificates.split(_END)):
            with suppress(ValueError, x509.InvalidVersion):
                found.append(pkcs12.PKCS12Certificate(x509.load_pem_x509_certificate(text + _END), b"%d" % number))
        return pkcs12.serialize_java_truststore(found, BestAvailableEncryption(password.encode()))


def _draft(issuer: str, name: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return x509.CertificateBuilder(
        issuer_name=x509.Name.from_rfc4514_string(f"CN={issuer}"),
        subject_name=x509.Name.from_rfc4514_string(f"CN={name}"),
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(days=1),
        not_valid_after=now + timedelta(days=3650),
    ).add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)


def _name_of(host: str) -> x509.GeneralName:
    with suppress(ValueError):
        return x509.IPAddress(ip_address(host))
    return x509.DNSName(host)
