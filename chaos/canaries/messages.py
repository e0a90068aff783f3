"""An injected bug that loses published messages silently."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.replication.cursors import Cursor
from mesh.protocol.replication.subscriptions import Subscriptions, Unread
from zenmesh.results import Delivery


class SilentGap(Rules):
    """Injected bug: a lagging subscriber skips to the oldest retained message without being notified of the gap."""

    def booted(self, process: Running) -> None:
        def deliver(service: Subscriptions, unread: Unread, prefix: str, cursor: Cursor) -> Iterator[Delivery]:
            return (item for item in Subscriptions._deliver(service, unread, prefix, cursor) if item["kind"] != "gap")

        plant(process.node.services.find(Subscriptions)._deliver, deliver)
