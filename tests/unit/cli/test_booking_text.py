"""The text that `request` and `leases` print about bookings."""

from frontends.cli.work.agents import _show_leases
from frontends.cli.work.bookings import show_negotiation

WINDOW = {"swarm": "alice", "count": 1, "starts_ms": 1_900_000_000_000, "ends_ms": 1_900_003_600_000, "cost": 0}
BOOKING = WINDOW | {"booking": "b" * 32, "type": "coder", "state": "booked", "reason": None}


def test_a_new_booking_says_when_it_expires(capsys):
    show_negotiation({"offers": [WINDOW | {"in_time": True}], "refusals": [], "bookings": [BOOKING]}, 1, 3600)
    assert "not used in its first 10 minutes" in capsys.readouterr().out


def test_an_empty_line_separates_leases_from_bookings(capsys):
    lease = WINDOW | {"lease": "a" * 32, "agent": "coder-1", "task": None}
    _show_leases({"leases": [lease], "lent": [], "bookings": [BOOKING]})
    assert "\n\nbooking " in capsys.readouterr().out
