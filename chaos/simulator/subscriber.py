"""The state of a simulated program that subscribes to messages."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from chaos.simulator.host import Host, Running
from zenmesh.results import MessagePage


class Gap(NamedTuple):
    """A gap reported to a subscriber. `missed` is the number of messages that it missed, or None if unknown."""

    missed: int | None


@dataclass(slots=True)
class Subscriber:
    """A subscriber, and everything that it has received."""

    host: Host
    prefix: str
    cursor: str
    received: dict[str, list[int | Gap]] = field(default_factory=dict)  # by swarm: serial numbers and gaps
    process: Running | None = None  # the process that has its pending request
    request: int = -1
    version: int | None = None  # of that process's replica, unchanged since `idle_since`
    idle_since: int = 0

    def receive(self, page: MessagePage) -> None:
        for item in page["items"]:
            found = Gap(item["missed"]) if item["kind"] == "gap" else msgspec.json.decode(item["value"])[0]
            self.received.setdefault(item["swarm"], []).append(found)
        self.cursor, self.process = page["cursor"], None
