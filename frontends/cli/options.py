"""Options shared by many commands, and duration parsing."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from typing import Annotated, Any

import typer

from wire.errors import UsageError, ZenmeshError


def option(usage: str, text: str, **settings: Any) -> Any:
    """Declare an option from its usage, such as "--lines -n N", and its help. `settings` are passed to Typer."""
    words = usage.split()
    metavar = None if words[-1].startswith("-") else words.pop()
    return typer.Option(*words, metavar=metavar, help=text, **settings)


def argument(metavar: str, text: str, **settings: Any) -> Any:
    """Declare a positional argument from its name in the usage line, and its help."""
    return typer.Argument(metavar=metavar, help=text, **settings)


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
    option(
        "--home DIR", "The node's data directory. Default: $ZENMESH_HOME or ~/.zenmesh.", callback=_note_unused_url
    ),
]
NodeOption = Annotated[
    str | None,
    option(
        "--home --url DIR|URL",
        "The node's data directory, or the URL of its `zenmesh web`. Default: $ZENMESH_URL, $ZENMESH_HOME or"
        " ~/.zenmesh.",
        callback=prepare_directories,
    ),
]
CredentialsOption = Annotated[
    str | None,
    option(
        "--credentials FILE",
        "The credentials file for --url, from `zenmesh access grant`. Default: $ZENMESH_CREDENTIALS.",
    ),
]
ListenOption = Annotated[list[str] | None, option("--listen MULTIADDR", "Listen on this address. Repeatable.")]
MdnsOption = Annotated[bool | None, option("--mdns/--no-mdns", "Discover other nodes on the LAN with mDNS.")]
MetricsOption = Annotated[
    str | None, option("--metrics HOST:PORT", "Also serve metrics and health checks on this address.")
]
MapPortOption = Annotated[
    bool | None, option("--map-port/--no-map-port", "Ask the router to forward the port, using NAT-PMP or UPnP.")
]
BeforeOption = Annotated[
    int | None, option("--before N", "Show older tasks. N is printed at the end of the previous page.")
]
JsonOption = Annotated[bool, option("--json", "Print the result, or any error, as JSON.")]
WaitOption = Annotated[
    bool, option("--wait", "Wait for the decision. Exit with 0 if the proposal was approved, or 6 if not.")
]
DeadlineOption = Annotated[
    str | None,
    option("--deadline DURATION", "How long voting stays open, up to 7d. Default: 6d, or 60s with --wait."),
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
