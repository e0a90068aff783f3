"""Makes the comments and logs of others fit to show and to send: printable, masked and short."""

from __future__ import annotations

import re

from zenmesh.common.text import clean, counted, shortened
from zenmesh.handover.masking import Secrets

MAX_COMMENT = 4_000  # characters
MAX_LINE = 300  # characters
LAST_LINES = 60  # of a log
EARLIER_LINES = 20  # that name an error

_READ = 2_000_000  # characters at the end of a log
_ESCAPE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\))")
_TIME = re.compile(r"^\ufeff?\d{4}-\d\d-\d\dT[\d:.]+Z (?:[0-9a-f]{2}[OE][ +])?", re.MULTILINE)
# The group takes the rest of a line whose comment has no end. Else each `<!--` in it would be searched to that end.
_HIDDEN = re.compile(r"^ {0,3}<!--.*?(?:-->|\Z)|<!--[^\n`]*?-->|(<!--[^\n`]*)", re.DOTALL | re.MULTILINE)
_ERROR = re.compile(r"\b(?:error|fail(?:ed|ure)?|fatal|panic|traceback|not ok)\b|Error\b", re.IGNORECASE)
_END_OF_STEP = "##[error]"  # GitHub's mark. Only clean-up follows the last one


def one_line(text: str, secrets: Secrets) -> str:
    return shortened(clean(secrets.mask(" ".join(text.split()))), MAX_LINE)


def comment_text(text: str, secrets: Secrets) -> str:
    """Return a comment without the parts that a forge hides from its readers."""
    lines = [_printable(line) for line in _HIDDEN.sub(r"\1", text).splitlines()]
    return shortened(_masked("\n".join(lines).strip(), secrets), MAX_COMMENT)


def failed_part(log: str, secrets: Secrets) -> str:
    """Return the end of a log, and before it the first lines that name an error."""
    text = _TIME.sub("", _ESCAPE.sub("", log[-_READ:]))
    shown = [_printable(line.rstrip("\r").rpartition("\r")[2]) for line in text.split("\n")]  # as in a terminal
    masked = _masked("\n".join(shown), secrets)  # before the cut, which could split a private key
    lines = [shortened(line, MAX_LINE) for line in masked.split("\n") if line.strip()]
    ends = [number for number, line in enumerate(lines, 1) if line.startswith(_END_OF_STEP)]
    lines = lines[: max(ends, default=len(lines))]
    earlier = lines[:-LAST_LINES]
    if not earlier:
        return "\n".join(lines)
    errors = [line for line in earlier if _ERROR.search(line)][:EARLIER_LINES]
    cut = f"[{counted(len(earlier) - len(errors), 'earlier line')} left out]"
    return "\n".join([*errors, cut, *lines[-LAST_LINES:]])


def _masked(text: str, secrets: Secrets) -> str:
    secrets.add_seen(text)
    return secrets.mask(text)


def _printable(line: str) -> str:
    return clean(line, lambda character: character if character == "\t" else "").rstrip()
