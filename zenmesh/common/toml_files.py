"""Read hand-written TOML files: project settings, the user's settings and plans."""

import re
import tomllib
from pathlib import Path
from typing import Any

from zenmesh.common.command_text import BACKSLASH
from zenmesh.common.text import NOT_UTF8, saved_text
from zenmesh.errors import UsageError

_HINTS = {  # for errors caused by pasting from a web page or a chat, and by Windows paths
    r"\A\s*```": "remove the lines with ```",
    "(?m)[=[,] *[\u2018-\u201f\u00ab]|[\u2018-\u201f\u00bb] *$": "TOML accepts only straight quotes",
    "(?m)^\u00a0|\u00a0[=#]|=\u00a0|\u00a0$": "replace the non-breaking spaces with regular spaces",
    "\r.": "the file has CR line endings: save it with LF or CRLF",
    r'= *"[^"\n]*\\[^"\\btnfr\n]': BACKSLASH,
}


def parse_toml(text: str, path: Path | str) -> dict[str, Any]:
    """Parse a hand-written TOML file. Raises UsageError with a hint about the likely cause."""
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        line = re.search(r"at line (\d+)", str(error))
        faulty = text.split("\n")[int(line[1]) - 1].rstrip("\r") if line else text
        hint = next((f": {why}" for pattern, why in _HINTS.items() if re.search(pattern, faulty)), "")
        raise UsageError(f"failed to parse {path}: {error}{hint}") from None


def read_toml_text(path: Path, max_bytes: int) -> str:
    """Read a text file in UTF-8. Raises UsageError."""
    return decode_text(read_start(path, max_bytes), path, max_bytes)


def read_start(path: Path, max_bytes: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(max_bytes + 1)
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from None


def decode_text(data: bytes, path: Path | str, max_bytes: int) -> str:
    if len(data) > max_bytes:
        raise UsageError(f"{path} exceeds the size limit of {max_bytes // 1024} KiB")
    try:
        return saved_text(data)
    except UnicodeError:
        raise UsageError(f"{path} {NOT_UTF8}") from None
