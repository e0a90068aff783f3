"""Small helpers for human-readable text. The node imports them through `wire.text`."""

from __future__ import annotations

import unicodedata
from collections.abc import Callable

NOT_UTF8 = "is not UTF-8 text: save it with UTF-8 encoding"  # follows the name of a file that `saved_text` refuses


def saved_text(data: bytes) -> str:
    """Decode a user's text file from UTF-8, with or without a byte order mark, and convert CRLF to LF.

    Raises:
        UnicodeDecodeError: `data` is not UTF-8, or contains NUL, as other encodings that pass for UTF-8 do.
    """
    if (position := data.find(0)) >= 0:
        raise UnicodeDecodeError("utf-8", data, position, position + 1, "NUL byte")
    return data.decode("utf-8-sig").replace("\r\n", "\n")


def replace_unprintable(character: str) -> str:
    """Return "?", except for a space that Python calls unprintable, such as a no-break or an ideographic one."""
    return character if unicodedata.category(character) == "Zs" else "?"


def clean(text: object, instead: Callable[[str], str] = replace_unprintable) -> str:
    """Return `text` as one printable line.

    Each unprintable character is replaced by the result of the `instead` callback.
    """
    shown = str(text)
    return shown if shown.isprintable() else "".join(one if one.isprintable() else instead(one) for one in shown)


def is_text(text: str) -> bool:
    """Return True if `text` can be encoded as UTF-8.

    Encoding fails for text that contains a lone surrogate, which can occur in command-line arguments.
    """
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1 file" or "2,000 files"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"


def shortened(text: str, most: int) -> str:
    """Truncate `text` to a maximum length of `most` characters. Truncated text ends with an ellipsis."""
    return text if len(text) <= most else f"{text[: most - 1]}…"
