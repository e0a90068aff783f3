"""Prevents text from triggering forge actions: mentions, closing issues, quick actions and skipping CI.

A zero-width space is inserted into each trigger, so the text still looks the same. Wrapping the text in a code block
would not be enough. Titles and commit messages do not support code blocks, and a squash merge turns a description
into a commit message. GitLab also looks for closing keywords in the raw text, and bots read the raw text too.
"""

from __future__ import annotations

import re

BREAK = "\u200b"

_ACTIVE = re.compile(
    r"""
      (?<![a-z0-9]) @ (?=[^\s@\u200b"')\]{}])               # a mention, or Gitea's time log; no e-mail address
    | \# (?=[\d\\<]) | ! (?=\d)                             # an issue or a merge request, of any repository
    | (?<![<>]) & (?=\d)                                    # an epic; not 2>&1
    | & (?=\#x?[\da-f] | (?:commat|num|excl|sol);)          # one of these characters as an entity
    | \b g[hl]- (?=\d)                                      # GH-12
    | \[ (?:issue|work_item|epic): (?=\w)
    | (?<![a-z]) (?:clos|fix|resolv|implement|reopen) [a-z]{0,3}  # before any URL, or the key of another tracker
      (?=:?\s+ (?=\S) .{0,200}? (?:://|(?-i:[A-Z][A-Z0-9_]{1,40})-\d))
    | ^ [ \t]* (?=/[a-z][^\s/]* (?!\S))                     # a quick action, or a command of a bot; no path
    | \[ (?=(?:skip|no)[ _-](?:ci|actions) | (?:ci|actions)[ _-]skip)
    | ^ skip- (?=checks:)
    """,
    re.VERBOSE | re.IGNORECASE | re.MULTILINE | re.ASCII,
)
_LINK = re.compile(r"/(?:issues|pulls?|merge_requests|work_items|incident|epics|discussions)/(?=\d)", re.IGNORECASE)
_MEANINGFUL = re.compile(r"^(?=[ \t]*(?:[\w-]+-by[ \t]*:|zenmesh-|---|diff -|index: |\S+ -+ >8))", re.I | re.M)


def quoted(message: str) -> str:
    """Quote the lines of a commit message that git would interpret, by prefixing them with "> ".

    These are trailers such as Signed-off-by, and lines that git treats as the end of the message.
    """
    return _MEANINGFUL.sub("> ", message)


def inert(text: str, *, in_code: bool = False) -> str:
    """Insert a zero-width space into everything in `text` that could trigger a forge action.

    `text` must not contain control characters: a forge may strip them, which could join the surrounding text into a
    new trigger.

    Set `in_code` if the text will appear in a code block. Issue URLs are then left intact, because a forge does not
    create links inside code blocks. Keywords such as "closes" are neutralized either way.
    """
    broken = rf"\g<0>{BREAK}"
    return _ACTIVE.sub(broken, text if in_code else _LINK.sub(broken, text))
