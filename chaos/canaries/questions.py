"""An injected bug that makes a borrower pay twice for the same question to another project."""

from __future__ import annotations

from collections.abc import Sequence

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Start, Turn
from chaos.simulator.host import Running
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.directory.asking import Asking
from lending.protocol.coding.directory.project_calls import ResolvedProjectCall
from lending.protocol.coding.directory.repeats import Repeats
from wire.time import Instant

# A lender is killed after its agent has asked a question, and the turn is retried.
ASKED_AGAIN = (
    Turn(at_ms=4_000, host="s1", targets=("s2",), conversation="asks", takes_ms=15_000, project="s3"),
    Crash(at_ms=10_000, host="s2"),
    Start(at_ms=11_000, host="s2"),
)


@canary(
    "retry-asks-again",
    "a retried turn repeats its question to another project and is charged twice",
    coders=("s2",),
    projects=("s3",),
    plot=ASKED_AGAIN,
)
def retry_asks_again(process: Running) -> None:
    """Injected bug: a retried turn does not find the questions that earlier attempts asked, so it asks them again."""

    def find(repeats: Repeats, earlier: Sequence[Task], call: ResolvedProjectCall, now: Instant) -> Task | None:
        began_ms = call.requester.attempts[-1].started_ms if call.requester else 0
        return Repeats.find(repeats, [one for one in earlier if one.submitted_ms >= began_ms], call, now)

    plant(process.node.services.find(Asking)._repeats.find, find)
