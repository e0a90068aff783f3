"""An injected bug that makes a borrower pay twice for the same question to another project."""

from __future__ import annotations

from collections.abc import Sequence

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.directory.asking import Asking
from lending.protocol.coding.directory.project_calls import ResolvedProjectCall
from lending.protocol.coding.directory.repeats import Repeats
from wire.time import Instant


class RetryAsksAgain(Rules):
    """Injected bug: a retried turn does not find the questions that earlier attempts asked, so it asks them again."""

    def booted(self, process: Running) -> None:
        def find(repeats: Repeats, earlier: Sequence[Task], call: ResolvedProjectCall, now: Instant) -> Task | None:
            began_ms = call.requester.attempts[-1].started_ms if call.requester else 0
            return Repeats.find(repeats, [one for one in earlier if one.submitted_ms >= began_ms], call, now)

        plant(process.node.services.find(Asking)._repeats.find, find)
