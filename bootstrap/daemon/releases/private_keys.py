"""Recognize private keys by their content, in the common text and binary formats."""

from __future__ import annotations

import re

_TEXT = re.compile(
    rb"BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)? ?----"  # PEM, OpenSSH, SSH2 and OpenPGP, also inside JSON
    rb"|PuTTY-User-Key-File|AGE-SECRET-KEY-"
    rb"|LS0tLS1CRUdJTiB(?:QUklWQVRF|SU0EgUFJJVkFUR|FQyBQUklWQVRF|PUEVOU1NIIFBSSVZBVEU)"  # PEM in base64
)
_BINARY = re.compile(
    rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"  # a DER or BER sequence that starts with either:
    rb"(?:\x02\x01[\x00\x01\x03][\x02\x04\x30]"  # the version of PKCS #1, PKCS #8, SEC 1 or PKCS #12
    rb"|\x30(?:[\x00-\x7f]|\x81.)\x06.\x2a\x86\x48\x86\xf7\x0d\x01[\x05\x0c])"  # the cipher of encrypted PKCS #8
    rb"|\xfe\xed\xfe\xed\x00\x00\x00[\x01\x02]|\xce\xce\xce\xce\x00\x00\x00[\x01\x02]"  # Java's JKS and JCEKS
    rb"|(?:\x94.|\x95..|\xc5[\x00-\xbf]|\xc5[\xc0-\xdf].)[\x04\x06]....[\x01\x11\x13\x16\x1b\x1c]",  # OpenPGP
    re.DOTALL,
)
_JWK_SECRET = re.compile(rb'"d"\s*:\s*"[\w-]{32}')
_MARKERS = (
    b"PRIVATE KEY",
    b"PuTTY-User",
    b"AGE-SECRET",
    b"LS0tLS1CRUdJTiB",
)  # much faster to search for than `_TEXT`


def contains_private_key(content: bytes, *, is_start: bool = True) -> bool:
    """Return True if `content` is a private key, or has one embedded in text form.

    If `content` is a later part of a large file, set `is_start` to False.
    """
    if (is_start and _BINARY.match(content)) or (b'"kty"' in content and _JWK_SECRET.search(content)):
        return True
    return any(marker in content for marker in _MARKERS) and _TEXT.search(content) is not None
