"""Small helpers for human-readable text. The node imports them through `wire.text`."""

from __future__ import annotations

from collections.abc import Callable


def clean(text: object, instead: Callable[[str], str] = lambda _: "?") -> str:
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
