"""The options that many commands share, and the parsing of durations."""

from __future__ import annotations

import os
import re
import sys
from typing import Annotated

import typer

from wire.errors import UsageError


def _note_unused_url(context: typer.Context, home: str | None) -> str | None:
    """Warn that this command ignores $ZENMESH_URL, which other commands follow."""
    if not home and os.environ.get("ZENMESH_URL") and not context.resilient_parsing:
        print("zenmesh: this command acts on the home on this host, not on $ZENMESH_URL", file=sys.stderr)
    return home


HomeOption = Annotated[
    str | None,
    typer.Option(
        "--home",
        metavar="DIR",
        help="The home of the node: $ZENMESH_HOME, else ~/.zenmesh.",
        show_default=False,
        callback=_note_unused_url,
    ),
]
NodeOption = Annotated[
    str | None,
    typer.Option(
        "--home",
        "--url",
        metavar="DIR|URL",
        help="The node's home, or the URL of its `zenmesh web`: $ZENMESH_URL, $ZENMESH_HOME, else ~/.zenmesh.",
        show_default=False,
    ),
]
CredentialsOption = Annotated[
    str | None,
    typer.Option(
        "--credentials", metavar="FILE", help="For --url, from `zenmesh access grant`: else $ZENMESH_CREDENTIALS."
    ),
]
MapPortOption = Annotated[
    bool | None,
    typer.Option("--map-port/--no-map-port", help="Ask the router to forward the port, by NAT-PMP or UPnP."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON object, also on failure.")]
WaitOption = Annotated[
    bool, typer.Option("--wait", help="Return once it is decided: exit 0 if it was approved, 6 if it was not.")
]
DeadlineOption = Annotated[
    str | None,
    typer.Option(
        "--deadline", metavar="DURATION", help="How long people can vote: 6d, or 60s with --wait. 7d at most."
    ),
]

_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,6})?)(ms|s|m|h|d)")
_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def duration(text: str) -> float:
    """Parse a duration such as 90s, 24h or 7d into seconds. Raises ValueError."""
    found = _DURATION.fullmatch(text.strip())
    if found is None:
        raise ValueError("not a duration: write a number with its unit (ms, s, m, h, d), such as 90s or 24h")
    return float(found[1]) * _SECONDS[found[2]]


def between(option: str, text: str, low: str, high: str) -> float:
    """Parse the duration `text` of `option` into seconds. Raises UsageError if it is invalid or out of range."""
    try:
        seconds = duration(text)
    except ValueError as error:
        raise UsageError(f"{option} {text}: {error}") from None
    if not duration(low) <= seconds <= duration(high):
        raise UsageError(f"{option} {text}: out of range: give a value from {low} to {high}")
    return seconds
