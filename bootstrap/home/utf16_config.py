"""Converts a config.toml in UTF-16, which 0.11 and earlier releases accepted, to UTF-8."""

from __future__ import annotations

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from contextlib import suppress
from pathlib import Path

from wire.errors import ZenmeshError


def convert_config(path: Path) -> None:
    """Rewrite the file if it is in UTF-16. If that fails, it is left unchanged, and reading it names the remedy."""
    with suppress(OSError, UnicodeError, ZenmeshError):
        if _encoding_of(path.read_bytes()) is None:
            return
        from bootstrap.home.config_edit import locked, rewrite  # lazy import: the daemon does not need tomlkit

        with locked(path):
            if encoding := _encoding_of(data := path.read_bytes()):
                rewrite(path.resolve(), data.decode(encoding).encode())


def _encoding_of(data: bytes) -> str | None:
    if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return "utf-16"
    return {0: "utf-16-be", 1: "utf-16-le"}.get(data.find(0, 0, 2))  # the first character is ASCII
