"""The options that select tasks by key, user, time and wait, for `task list`, `task retry` and `task rm`."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from typing import Annotated

from frontends.cli.options import between, duration, option
from wire.errors import UsageError
from zenmesh.client.finding import filters
from zenmesh.client.session import without_none

KeyFilter = Annotated[str | None, option("--key K", "Include only tasks with this key.")]
KeyPrefixFilter = Annotated[str | None, option("--key-prefix TEXT", "Include only tasks whose key starts with TEXT.")]
SinceFilter = Annotated[
    str | None, option("--since TIME", "Exclude tasks that ended before this time, e.g. 2h or 2027-01-31T09:00.")
]
UntilFilter = Annotated[str | None, option("--until TIME", "Include only tasks that ended before this time.")]
UserFilter = Annotated[
    str | None, option("--user NAME", "Include only this user's tasks, and those that they started.")
]
SessionFilter = Annotated[
    str | None, option("--session NAME", "Include only this session's tasks, and those that they started.")
]
CallerFilter = Annotated[
    str | None,
    option(
        "--caller SWARM",
        "Include only this swarm's requests to your hosted agents. --key, --user and --session then refer to"
        " its names.",
    ),
]
WaitingForFilter = Annotated[
    str | None,
    option(
        "--waiting-for KIND",
        "Include only open tasks that are waiting for this, e.g. step, retry, answer, session or agent.",
    ),
]
MinWaitFilter = Annotated[
    str | None, option("--min-wait DURATION", "Include only open tasks that have been waiting this long, e.g. 10m.")
]


def wait_fields_of(waiting_for: str | None, min_wait: str | None) -> dict[str, object]:
    """Return the `task/list` fields for these options. Raises UsageError."""
    min_wait_s = None if min_wait is None else round(between("--min-wait", min_wait, "0s", "3650d"))
    return without_none(waiting_for=waiting_for, min_wait_s=min_wait_s)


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
