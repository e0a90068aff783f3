"""The format of the small files in a home: readable text with a checksum.

    zenmesh node key
    public: 4f1c…
    secret: 9a07…
    check: 1b7e…            SHA-256 (hex) of everything before this line

To verify a file, the reader parses it, serializes the fields again and compares the bytes. The serialization is
canonical, so every change is detected. `read` tolerates only another encoding, other line endings, and any number of
final newlines, because editors and secret stores change those.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Mapping
from pathlib import Path

from mesh.storage.files import disk_errors, replace_file
from wire.errors import ConfigError
from wire.text import NOT_UTF8, saved_text

_TITLE = "zenmesh "
_CHECK = "check"
_SEPARATOR = ": "


def render(kind: str, fields: Mapping[str, str]) -> bytes:
    lines = [_TITLE + kind, *(name + _SEPARATOR + value for name, value in fields.items())]
    assert all("\n" not in line for line in lines), "each field must fit on one line"
    assert not any(_SEPARATOR in name for name in fields), "a field name must not contain the separator"
    body = "".join(line + "\n" for line in lines).encode()
    return body + f"{_CHECK}{_SEPARATOR}{hashlib.sha256(body).hexdigest()}\n".encode()


def parse(kind: str, raw: bytes) -> dict[str, str]:
    """Parse a file of `kind` and return its fields.

    Raises ValueError, whose message never includes a field's value.
    """
    try:
        title, *lines = raw.decode().split("\n")
    except UnicodeDecodeError:
        raise ValueError("it is not a text file") from None
    pairs = [line.partition(_SEPARATOR) for line in lines[:-2]]
    fields = {name: value for name, _, value in pairs}
    if title == _TITLE + kind and raw == render(kind, fields):
        return fields
    if title.startswith(_TITLE) and raw == render(title.removeprefix(_TITLE), fields):
        raise ValueError(f"expected a {kind!r} file, got a {title.removeprefix(_TITLE)!r} file")
    raise ValueError("checksum mismatch: the file was modified or damaged")


def write(path: Path, kind: str, fields: Mapping[str, str]) -> None:
    """Write `fields` to `path` atomically and durably. Only the owner can read the file. Raises StoreError."""
    with disk_errors(path):
        replace_file(path, [render(kind, fields)])


def read(path: Path, kind: str, remedy: str) -> dict[str, str]:
    """Return the fields of the file `path`. Raises ConfigError, with `remedy` as its advice."""
    try:
        raw = path.read_bytes()
        try:
            return parse(kind, raw)
        except ValueError:
            return parse(kind, _as_written(raw))
    except FileNotFoundError:
        raise ConfigError(str(path), "missing", remedy) from None
    except OSError as error:
        raise ConfigError(str(path), "unreadable", f"{error.strerror}; {remedy}") from None
    except ValueError as error:
        raise ConfigError(str(path), "damaged", f"{error}; {remedy}") from None


def _as_written(raw: bytes) -> bytes:
    """Return the file's bytes as `render` wrote them, even if an editor or a secret store has re-saved it."""
    try:
        return saved_text(raw).rstrip("\r\n").encode() + b"\n"
    except UnicodeError:
        raise ValueError(f"it {NOT_UTF8} if an editor has changed that") from None


def to_text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def to_bytes(text: str) -> bytes:
    """Decode the base64 that `to_text` wrote. Raises ValueError if `text` is not base64."""
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error:
        raise ValueError("its data is not valid base64") from None
