"""Sanitizes comments and logs from the forge: masks secrets, removes control characters and limits their size."""

from __future__ import annotations

import re

from zenmesh.coding.handover.masking import Secrets
from zenmesh.common.text import clean, replace_unprintable, shortened

MAX_COMMENT = 4_000  # characters
MAX_LINE = 300  # characters
MAX_LOG = 2_000_000  # characters, counted from the end
LOG_TAIL = 4_000  # characters

_MARGIN = 20_000  # characters that are masked before a log is truncated, so that no private key is cut in half
_ESCAPE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\))")
_TIME = re.compile(r"^\ufeff?\d{4}-\d\d-\d\dT[\d:.]+Z (?:[0-9a-f]{2}[OE][ +])?", re.MULTILINE)
# The group consumes the rest of a line with an unclosed comment. Otherwise matching would take quadratic time.
_HIDDEN = re.compile(r"^ {0,3}<!--.*?(?:-->|\Z)|<!--[^\n`]*?-->|(<!--[^\n`]*)", re.DOTALL | re.MULTILINE)
_LAST_ERROR = re.compile(r"(?s:.*)^##\[error\].*", re.MULTILINE)


def one_line(text: str, secrets: Secrets) -> str:
    return shortened(clean(secrets.mask(" ".join(text.split()))), MAX_LINE)


def comment_text(text: str, secrets: Secrets) -> str:
    """Sanitize a pull request comment: remove hidden HTML comments, mask secrets, and limit its length."""
    lines = [_printable(line) for line in _HIDDEN.sub(r"\1", text).splitlines()]
    return shortened(_masked("\n".join(lines).strip(), secrets), MAX_COMMENT)


def log_text(log: str, secrets: Secrets) -> str:
    """Sanitize a CI log: mask secrets, and remove timestamps and terminal control sequences.

    If the log is very long, its beginning is truncated.
    """
    text = _TIME.sub("", _ESCAPE.sub("", log[-MAX_LOG - _MARGIN :]))
    shown = [_printable(line.rstrip("\r").rpartition("\r")[2]) for line in text.split("\n")]  # as in a terminal
    masked = _masked("\n".join(shown), secrets).strip("\n")
    is_truncated = len(log) > MAX_LOG + _MARGIN or len(masked) > MAX_LOG
    return "[the beginning of this log was truncated]\n" * is_truncated + masked[-MAX_LOG:]


def tail_of(log: str, limit: int = LOG_TAIL) -> str:
    """Return the last lines of a CI log.

    In a GitHub Actions log, the lines after the last error message come from cleanup steps, so they are removed
    first.
    """
    text = found[0] if (found := _LAST_ERROR.match(log)) else log
    return text if len(text) <= limit else text[-limit:].partition("\n")[2] or text[-limit:]


def _masked(text: str, secrets: Secrets) -> str:
    secrets.add_seen(text)
    return secrets.mask(text)


def _printable(line: str) -> str:
    return clean(
        line, lambda character: character if character == "\t" else replace_unprintable(character).strip("?")
    ).rstrip()
