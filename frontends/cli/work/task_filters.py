"""The options that select tasks by key and time, for `task list` and `task retry`."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from typing import Annotated

import typer

from frontends.cli.options import duration
from wire.errors import UsageError
from zenmesh.client.finding import filters

KeyFilter = Annotated[str | None, typer.Option("--key", metavar="K", help="Include only tasks with this key.")]
KeyPrefixFilter = Annotated[
    str | None, typer.Option("--key-prefix", metavar="TEXT", help="Include only tasks whose key starts with TEXT.")
]
SinceFilter = Annotated[
    str | None,
    typer.Option(
        "--since", metavar="TIME", help="Exclude tasks that ended before this time, e.g. 2h or 2027-01-31T09:00."
    ),
]
UntilFilter = Annotated[
    str | None, typer.Option("--until", metavar="TIME", help="Include only tasks that ended before this time.")
]


def fields_of(key: str | None, key_prefix: str | None, since: str | None, until: str | None) -> dict[str, object]:
    """Return the `task/list` fields for these options. Raises UsageError."""
    return filters(key, key_prefix, _time_of("--since", since), _time_of("--until", until))


def _time_of(option: str, text: str | None) -> datetime | timedelta | None:
    if text is None:
        return None
    with suppress(ValueError, OverflowError):
        return timedelta(seconds=duration(text))
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    raise UsageError(f"{option} {text}: expected a duration such as 2h, or a time such as 2027-01-31T09:00")
