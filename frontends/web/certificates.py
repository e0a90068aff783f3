"""The swarm's certificate authority for mutual TLS.

The authority has its own key, so the swarm's root key can stay offline. Keys are P-256, because browsers do not
support Ed25519 certificates. A certificate is valid for client use or for server use, but never both, so no client
can impersonate the server.
"""

from __future__ import annotations

import base64
import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_AUTHORITY_LIFE = timedelta(days=30 * 365)
_SERVER_LIFE = timedelta(days=820)  # Apple's systems refuse more than 825 days
_CLOCK_SKEW = timedelta(hours=1)


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A private key and its certificate."""

    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @classmethod
    def from_pem(cls, pem: bytes) -> KeyPair:
        """Parse the output of `pem`. Raises ValueError."""
        key = load_pem_private_key(pem, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("expected an elliptic curve key")
        return cls(key, x509.load_pem_x509_certificate(pem))

    def pem(self) -> bytes:
        """Return the private key followed by the certificate, in PEM."""
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()) + self.public_pem()

    def public_pem(self) -> bytes:
        """Return the certificate in PEM, without the private key."""
        return self.certificate.public_bytes(Encoding.PEM)

    def derive(self, purpose: bytes) -> bytes:
        """Derive a 32-byte secret for `purpose` from the private key."""
        return HKDF(SHA256(), 32, None, purpose).derive(self.key.private_numbers().private_value.to_bytes(32))


def new_authority(swarm: str) -> KeyPair:
    """Create a self-signed certificate authority."""
    organization = x509.NameAttribute(NameOID.ORGANIZATION_NAME, "zenmesh")
    return _issue(None, x509.Name([organization, *_name(swarm)]), _AUTHORITY_LIFE)


def issue_client(authority: KeyPair, name: str, life: timedelta) -> KeyPair:
    """Generate a key and a certificate for the client `name`."""
    return _issue(authority, _name(name), life, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]))


def issue_server(authority: KeyPair, hosts: Iterable[str]) -> KeyPair:
    """Generate a key and a certificate for a server with these host names and addresses."""
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    names = x509.SubjectAlternativeName(map(_general_name, sorted(hosts)))
    return _issue(authority, _name("zenmesh web"), _SERVER_LIFE, usage, names)


def thumbprint(certificate: x509.Certificate) -> str:
    """Return the certificate's SHA-256 thumbprint, the `x5t#S256` of RFC 8705."""
    return base64.urlsafe_b64encode(certificate.fingerprint(SHA256())).rstrip(b"=").decode()


def common_name(certificate: x509.Certificate) -> str:
    """Return the name that the certificate was issued to."""
    return str(certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)


def _issue(issuer: KeyPair | None, subject: x509.Name, life: timedelta, *extensions: x509.ExtensionType) -> KeyPair:
    key, now, is_authority = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), issuer is None
    signer = issuer.key if issuer else key
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + life)
        .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return KeyPair(key, builder.sign(signer, SHA256()))


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
