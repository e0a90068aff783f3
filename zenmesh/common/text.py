"""Small helpers for human-readable text. The node imports them through `wire.text`."""

from __future__ import annotations

from collections.abc import Callable


def clean(text: object, instead: Callable[[str], str] = lambda _: "?") -> str:
    """Return `text` as one printable line. Each unprintable character is replaced by `instead(character)`."""
    shown = str(text)
    return shown if shown.isprintable() else "".join(one if one.isprintable() else instead(one) for one in shown)


def is_text(text: str) -> bool:
    """Whether `text` can be encoded as UTF-8. It cannot if it has a lone surrogate, as shell arguments may."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1 file" or "2,000 files"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"


def shortened(text: str, most: int) -> str:
    """Truncate `text` to at most `most` characters, ending with an ellipsis if it was shortened."""
    return text if len(text) <= most else f"{text[: most - 1]}…"
