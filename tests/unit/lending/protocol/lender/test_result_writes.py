"""A result that its borrower has not acknowledged is on disk within 0.1 s, in one write with the later results."""

from __future__ import annotations

from lending.protocol.lender.results import KeptResult
from lending.protocol.lender.runs import Runs
from lending.protocol.messages.task_messages import TaskAck, TaskResult
from mesh.protocol.effects import Persist
from mesh.protocol.outbox import Outbox
from tests.support.lenders import lenders, pool
from wire import cbor
from wire.time import MILLISECOND


def test_unacknowledged_results_are_written_together_when_the_oldest_is_due():
    sim, _ = lenders(beta=pool())
    node, borrower = sim.node("beta"), sim["alpha"].peer
    results, timers = node.services.find(Runs)._results, node.context.timers
    written = {}
    for ms in range(400):
        now, out = ms * MILLISECOND, Outbox()  # before any of the node's other timers is due
        if ms in (0, 30, 60, 90, 200):
            results.keep(borrower, TaskResult(f"run{ms}", b"1"), now, out)
        if ms in (50, 110):
            results.on_ack(borrower, TaskAck(run=f"run{ms - 50}"), now, out)
        timers.tick(now, out)
        if records := [effect.body for effect in out.effects if isinstance(effect, Persist)]:
            written[ms] = [cbor.decode_as(body, KeptResult).result.run for body in records]
    assert written == {130: ["run30", "run90"], 300: ["run200"]}
