"""How a node names its release to its peers, and which peers are too old for it.

A node works with the previous release. To send such a peer nothing new, ask `Links.runs_previous_release`.
"""

from __future__ import annotations

import re

from zenmesh.common.version import OLDEST_SUPPORTED, VERSION, is_supported, release_number

SOFTWARE = f"zenmesh/{VERSION}"

# 0.11 sends work only to nodes that list these names, and its clients look for them in `status`. Never change them.
FEATURE_NAMES = (
    "permits bytes repositories live-output tokens conversations calls dependencies collector reports resting-links"
    " events dollars history checkpoints project-commands steering after relays reviews builds-on bookings deletion"
    " allowances personal services memory-tools root-images takeovers extras project-needs chats revocations projects"
    " saved-progress standby exclusive-effects requests schemas steps saved-state streams stream-restarts"
    " stream-batches shared-tasks large-steps shared-upgrade shared-salvage replay users hosted sessions"
    " schema-checks task-messages backup-lag fleet-bundles"
)

_ZENMESH = re.compile(r"zenmesh/(\d{1,9}\.\d{1,9}[\w.+-]*)", re.ASCII)
_UNNUMBERED = "zenmesh/0.1"  # sent by all releases before 0.6
_WORKS_ONLY = "which works only with"  # part of the protocol: do not reword it


def release_of(software: str) -> str:
    """Return the zenmesh version in a peer's `software`, or the text itself if it names another implementation."""
    if software == _UNNUMBERED:
        return "0.5 or older"
    found = _ZENMESH.match(software)
    return found[1] if found else software


def is_current(software: str) -> bool:
    """Whether a peer's `software` names this release or a later one."""
    found = _ZENMESH.match(software)
    return found is not None and release_number(found[1]) >= release_number(VERSION)


def too_old(software: str, who: str, me: str = "this node") -> str:
    """Return why the peer `who`, which reported `software`, is refused, or "" if it is not.

    Another implementation has its own version numbers, so it is never too old.
    """
    version = release_of(software)
    return "" if not _ZENMESH.match(software) or is_supported(version) else too_old_text(version, who, me)


def too_old_text(version: str, who: str, me: str = "this node") -> str:
    """Return the refusal of a peer that runs zenmesh `version`, with both versions and the remedy."""
    return (
        f"{who} runs zenmesh {version}, but {me} runs {VERSION}, {_WORKS_ONLY} {OLDEST_SUPPORTED} or newer:"
        f" upgrade {who} and restart it"
    )


def is_too_old_text(text: str) -> bool:
    """Whether `text` is from `too_old_text`, of any release. A relay's reply has no error code."""
    return _WORKS_ONLY in text
