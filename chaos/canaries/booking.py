"""Injected bugs that break a lender's bookings."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.lender.lending import Lending


class BookedTwice(Rules):
    """Injected bug: a lender offers a time window without checking its existing bookings."""

    def booted(self, process: Running) -> None:
        calendar = process.node.services.find(Lending)._calendar
        plant(calendar._uses, lambda *asked, **how: iter(()))


class BookedAgentLent(Rules):
    """Injected bug: a lender does not reserve agents when a booking's time window begins."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(Lending)._calendar.set_aside, lambda calendar, now: None)
