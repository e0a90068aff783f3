"""Validates the `traceparent` and `tracestate` headers of W3C Trace Context (https://www.w3.org/TR/trace-context/).

An invalid header is never an error. It is dropped, and the receiver starts a new trace.
"""

from __future__ import annotations

import re

MAX_PARENT = 55  # the length of a version 00 `traceparent`
MAX_STATE = 512  # characters of `tracestate`, which is the minimum that the specification recommends

_MAX_ENTRIES = 32
_LARGE_ENTRY = 128  # characters; longer entries are the first to be truncated
_WHITESPACE = " \t"
_PARENT = re.compile(r"(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_ENTRY = re.compile(r"([a-z0-9][a-z0-9_*/@-]{0,255})=[\x20-\x2b\x2d-\x3c\x3e-\x7e]{1,256}")


def normalize_headers(traceparent: str, tracestate: str) -> tuple[str, str] | None:
    """Return the version 00 headers to propagate, or None if `traceparent` is invalid."""
    if (found := _PARENT.fullmatch(traceparent.strip(_WHITESPACE))) is None:
        return None
    version, trace_id, parent_id, flags, later_fields = found.groups()
    if version != "00":
        flags = f"{int(flags, 16) & 1:02x}"  # only the sampled flag is defined for unknown versions
    elif later_fields:
        return None
    return f"00-{trace_id}-{parent_id}-{flags}", _truncate(_parse_entries(tracestate))


def _parse_entries(tracestate: str) -> list[str]:
    """Return the leftmost entry for each key, or no entries if the header is invalid."""
    members = [entry for member in tracestate.split(",") if (entry := member.strip(_WHITESPACE))]
    if len(members) > _MAX_ENTRIES:
        return []
    entries: dict[str, str] = {}
    for member in members:
        if (found := _ENTRY.fullmatch(member)) is None:
            return []
        entries.setdefault(found[1], member)
    return list(entries.values())


def _truncate(entries: list[str]) -> str:
    while len(header := ",".join(entries)) > MAX_STATE:
        large = [entry for entry in entries if len(entry) > _LARGE_ENTRY]
        entries.remove((large or entries)[-1])
    return header
