"""A dry run of an edited agent predicts the attempt after its deployment, and calls no model or tool."""

from __future__ import annotations

import pytest

from tests.interop.frameworks.drivers import FRAMEWORKS, Model, Tool, script
from tests.support.dry_runs import check_agreement, edit_before_each_attempt, suspend
from zenmesh.agent import agent
from zenmesh.testing import attempts

TURNS = [("look_up", {"order": 1}), ("look_up", {"order": 2})], [("refund", {"order": 1})], [("notify", {})]
EDITS = {
    "nothing": ({}, "finishes"),
    "instructions": ({"instructions": "Be brief."}, "finishes"),
    "a new step": ({"has_audit": True}, "continues"),
    "the prompt": ({"note": "urgent"}, "fails"),
    "no longer once-only": ({"once": False}, "continues"),
}


@pytest.mark.parametrize("needs_approval", [False, True])
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("kind", FRAMEWORKS)
def test_a_dry_run_agrees_with_the_attempt_after_an_edit(kind, edit, needs_approval, monkeypatch):
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.2)
    edit_before_each_attempt(monkeypatch)
    model, calls = Model(), []

    async def look_up(order: int) -> str:
        calls.append(order)
        return "found"

    async def refund(order: int) -> str:
        calls.append(-order)
        return "refunded"

    async def notify() -> str:
        calls.append(0)
        return "sent"

    def build(instructions="Help.", note="", once=True, has_audit=False):
        @agent(on_warning="fail")
        async def worker(task):
            tools = [Tool(look_up), Tool(refund, {"once": once}), Tool(notify, needs_approval=needs_approval)]
            reply = await kind(model).run(script(*TURNS, note=note), tools, instructions=instructions)
            await task.ask_async("Close the ticket?", answer_type=bool)
            if has_audit:
                await task.step_async("audit", calls.append, 0)
            return reply["results"]

        return worker

    changes, outcome = EDITS[edit]
    execution = suspend(build(), answers=lambda text: True)
    predicted = check_agreement(execution, build(**changes), lambda: (len(model.requests), len(calls)))
    if not needs_approval:
        assert predicted.outcome == outcome
