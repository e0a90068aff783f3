"""Shows offers and bookings for `request`, `leases` and `release`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from frontends.cli.asking import Result, print_result
from frontends.cli.console import say, table
from frontends.text.times import duration_text
from wire.errors import UsageError
from zenmesh.common.times import time_text

if TYPE_CHECKING:
    import zenmesh


def show_negotiation(result: Result, count: int, duration_s: int) -> None:
    """Print the offers and bookings that resulted from a request to book `count` agents for `duration_s` seconds."""
    from lending.protocol.messages.task_messages import UNUSED_MS

    rows = [[row["swarm"], *_terms(row), None if row["in_time"] else "too late"] for row in result["offers"]]
    table(["offered by", "agents", "starts", "duration", "cost per hour", "note"], rows)
    for refusal in result["refusals"]:
        say(f"{refusal['swarm']}: {refusal['reason']}")
    if not (bookings := result["bookings"]):
        return
    say("")
    show_bookings(bookings)
    if (booked := sum(row["count"] for row in bookings)) < count:
        say(f"only {booked} of {count} agents could be booked for that time")
    if any(_length_s(row) < 0.9 * duration_s for row in bookings):
        say(f"the policy limits bookings to less than {duration_text(duration_s)}")
    say(f"during the booked period, your {bookings[0]['type']} tasks have priority on these agents")
    say(
        f"a booking expires if it is not used in its first {UNUSED_MS // 60_000} minutes; run `zenmesh release ID`"
        " to release it"
    )


def show_bookings(bookings: Sequence[Result]) -> None:
    rows = [[row["booking"][:8], row["type"], row["swarm"], *_terms(row), row["state"]] for row in bookings]
    table(["booking", "type", "swarm", "agents", "starts", "duration", "cost per hour", "state"], rows)
    for row in bookings:
        if row["reason"]:
            say(f"{row['booking'][:8]}: {row['reason']}")


def release_booking_by_prefix(node: zenmesh.Client, beginning: str, as_json: bool) -> bool:
    """Release or cancel the booking with this ID prefix. Return False if there is none."""
    known = node.leases()
    held, given = (
        [row["booking"] for row in rows if row["booking"].startswith(beginning)]
        for rows in (known.get("bookings", []), known.get("promised", []))
    )
    if not (beginning and (held or given)):
        return False
    if len(held) + len(given) + sum(row["lease"].startswith(beginning) for row in known["leases"]) > 1:
        raise UsageError(f"several leases or bookings match {beginning}: specify more of the ID")
    row = node.release_booking(held[0]) if held else node.cancel_booking(given[0])
    what = f"with {row['swarm']} was released" if held else f"made by {row['swarm']} was cancelled"
    print_result(row, as_json, lambda _: say(f"the booking {row['booking'][:8]} {what}"))
    return True


def _terms(window: Result) -> list[str]:
    length = duration_text(_length_s(window))
    return [str(window["count"]), time_text(window["starts_ms"]), length, f"{window['cost']:g}"]


def _length_s(window: Result) -> int:
    """Return the length of a booking window in seconds.

    Long windows are rounded to whole minutes, because the booked window may be slightly shorter than requested.
    """
    seconds = (window["ends_ms"] - window["starts_ms"]) / 1000
    return int(round(seconds) if seconds < 600 else 60 * round(seconds / 60))
