"""Finds the cause of a failed setup in its output.

The last line alone is not enough, because it often just points to a log file inside the sandbox.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from zenmesh.common.text import shortened

FIRST_ERRORS, LAST_LINES, MAX_LINE = 4, 3, 240

_ERROR = re.compile(r"(?i)error\b|\b(err|fatal|failed|cannot|not found|denied|caused by)\b|ERR_|^E: |^curl: \(")
_NOISE = re.compile(
    r"(?i)complete log of this run|^(npm )?(warn|notice)|^\[notice]|^info Visit|^at |^Node\.js v|^(npm \w+)?\W*$"
)
_SYSTEM = re.compile(r"/var/(lib|cache)/(apt|dpkg|dnf)|/etc/apt/|\b(sudo|apt-get|apt|dnf|yum|apk): |packaging system")
_NO_NETWORK = re.compile(r"(?i)name resolution|not resolve host|EAI_AGAIN|ENOTFOUND|dns error|network is unreachable")
_GIT_LOGIN = re.compile(r"\bssh: |cannot run ssh|Could not read from remote repo|could not read Username")


def cause_of(output: str, refused: Sequence[str]) -> str:
    """Return the lines that show the cause, and a remedy if one is known, to append to the failure message."""
    lines = [line for line in map(str.strip, output.splitlines()) if not _NOISE.search(line)]
    errors = [line for line in lines[:-LAST_LINES] if _ERROR.search(line)]
    chosen = dict.fromkeys(shortened(line, MAX_LINE) for line in (*errors[:FIRST_ERRORS], *lines[-LAST_LINES:]))
    text = f": {' | '.join(chosen)}".rstrip(".") if chosen else ""
    if _SYSTEM.search(output):
        return (
            f"{text}. The setup cannot install system packages: set `image` in .zenmesh.toml to an image that"
            " includes them"
        )
    if refused:
        return (
            f"{text}. Access to {', '.join(refused)} was blocked. Add any host that the setup needs to `hosts` in"
            " .zenmesh.toml"
        )
    if _GIT_LOGIN.search(output):
        return (
            f"{text}. The sandbox has no SSH access or git credentials. It fetches git@HOST addresses over HTTPS,"
            " provided that HOST is listed in `hosts` in .zenmesh.toml and the repository requires no login"
        )
    if _NO_NETWORK.search(output):
        return (
            f"{text}. The sandbox can reach only allowed hosts, and only through its proxy. Add any host that the"
            " setup needs to `hosts` in .zenmesh.toml"
        )
    return text
