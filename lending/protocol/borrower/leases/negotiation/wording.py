"""Formats offers and bookings for users. Times are relative, because the user's time zone is unknown."""

from __future__ import annotations

from lending.protocol.messages.task_messages import Window

_UNITS = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))


def offer_text(window: Window, starts_in_ms: int) -> str:
    """Return a text like "1 agent in 4h 10m, for 2h, at 5 an hour"."""
    agents = f"{window.count} agent{'s' * (window.count != 1)}"
    cost = f"at {window.cost_milli / 1000:g} an hour" if window.cost_milli else "at no cost"
    return f"{agents} in {span_text(starts_in_ms)}, for {span_text(window.duration_ms)}, {cost}"


def yield_text(promised_ms: int) -> str:
    """Return a warning that the run may be restarted because another swarm has booked the agent."""
    span = span_text(promised_ms)
    return (
        f"another swarm has booked the agent: if this attempt takes longer than {span}, the task may be restarted to"
        " free the agent"
    )


def span_text(ms: int) -> str:
    """Return a duration in its two largest units, such as "4h 10m"."""
    seconds = max(1, round(ms / 1000))
    step = 1 if seconds < 600 else 60 if seconds < 86_400 else 3_600
    seconds, parts = round(seconds / step) * step, []
    for unit, length in _UNITS:
        whole, seconds = divmod(seconds, length)
        if whole:
            parts.append(f"{whole}{unit}")
    return " ".join(parts)
