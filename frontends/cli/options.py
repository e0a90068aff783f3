"""Options shared by many commands, and duration parsing."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from typing import Annotated

import typer

from wire.errors import UsageError, ZenmeshError


def _note_unused_url(context: typer.Context, home: str | None) -> str | None:
    """If $ZENMESH_URL is set, warn that it is ignored. Used by commands that only work on a local home."""
    if not home and os.environ.get("ZENMESH_URL") and not context.resilient_parsing:
        print("zenmesh: this command acts on the local home and ignores $ZENMESH_URL", file=sys.stderr)
    return prepare_directories(home)


def prepare_directories(home: str | None) -> str | None:
    """Make the command write to the home if the machine has no other writable directory."""
    from bootstrap.home.format import locate
    from bootstrap.home.writable import fall_back_to_home

    with suppress(ZenmeshError):  # it is a URL, or the command reports the problem
        fall_back_to_home(locate(home))
    return home


HomeOption = Annotated[
    str | None,
    typer.Option(
        "--home",
        metavar="DIR",
        help="The node's data directory. Default: $ZENMESH_HOME or ~/.zenmesh.",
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
        help=(
            "The node's data directory, or the URL of its `zenmesh web`. Default: $ZENMESH_URL, $ZENMESH_HOME or"
            " ~/.zenmesh."
        ),
        show_default=False,
        callback=prepare_directories,
    ),
]
CredentialsOption = Annotated[
    str | None,
    typer.Option(
        "--credentials",
        metavar="FILE",
        help="The credentials file for --url, from `zenmesh access grant`. Default: $ZENMESH_CREDENTIALS.",
    ),
]
ListenOption = Annotated[
    list[str] | None, typer.Option("--listen", metavar="MULTIADDR", help="Listen on this address. Repeatable.")
]
MdnsOption = Annotated[
    bool | None, typer.Option("--mdns/--no-mdns", help="Discover other nodes on the LAN with mDNS.")
]
MetricsOption = Annotated[
    str | None,
    typer.Option("--metrics", metavar="HOST:PORT", help="Also serve metrics and health checks on this address."),
]
MapPortOption = Annotated[
    bool | None,
    typer.Option("--map-port/--no-map-port", help="Ask the router to forward the port, using NAT-PMP or UPnP."),
]
BeforeOption = Annotated[
    int | None,
    typer.Option("--before", metavar="N", help="Show older tasks. N is printed at the end of the previous page."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the result, or any error, as JSON.")]
WaitOption = Annotated[
    bool, typer.Option("--wait", help="Wait for the decision. Exit with 0 if the proposal was approved, or 6 if not.")
]
DeadlineOption = Annotated[
    str | None,
    typer.Option(
        "--deadline",
        metavar="DURATION",
        help="How long voting stays open, up to 7d. Default: 6d, or 60s with --wait.",
    ),
]

_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,6})?)(ms|s|m|h|d)")
_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def duration(text: str) -> float:
    """Parse a duration such as 90s, 24h or 7d into seconds. Raises ValueError."""
    found = _DURATION.fullmatch(text.strip())
    if found is None:
        raise ValueError("invalid duration: expected a number and a unit (ms, s, m, h, d), such as 90s or 24h")
    return float(found[1]) * _SECONDS[found[2]]


def between(option: str, text: str, low: str, high: str) -> float:
    """Parse `text`, the value of the command-line option `option`, as a duration in seconds.

    Raises UsageError if it is invalid or outside the range from `low` to `high`.
    """
    try:
        seconds = duration(text)
    except ValueError as error:
        raise UsageError(f"{option} {text}: {error}") from None
    if not duration(low) <= seconds <= duration(high):
        raise UsageError(f"{option} {text}: out of range: must be between {low} and {high}")
    return seconds
