"""Crashes the manual's support agents around every step, with the real frameworks and the simulated borrower."""

from __future__ import annotations

import importlib
from collections import Counter

import pytest
from pydantic import BaseModel

from tests.support.support_desk import CALLS, FRAMEWORKS, REPLY, SupportDesk, write_examples
from zenmesh import StreamRestart
from zenmesh.testing import run_with_crashes_async

pytestmark = pytest.mark.anyio


class Question(BaseModel):
    topic: str


def policy(question: Question) -> str:
    """Explain the refund policy."""
    return f"{question.topic} are refundable"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def desk(monkeypatch, tmp_path):
    with SupportDesk() as desk:
        monkeypatch.setenv("OPENAI_BASE_URL", f"{desk.url}/v1")
        monkeypatch.setenv("OPENAI_API_KEY", "made-up")
        monkeypatch.syspath_prepend(write_examples(tmp_path))
        yield desk
        assert not desk.refused


@pytest.mark.parametrize("framework", FRAMEWORKS)
async def test_a_crash_repeats_only_the_calls_in_progress(desk, framework):
    needed = Counter(call for group in CALLS for call in group)

    def check(run):
        assert run.result == REPLY
        assert run.calls == [("policy", {"topic": "broken items"})]
        restarts = [index for index, item in enumerate(run.stream) if item == StreamRestart()]
        assert "".join(run.stream[max(restarts, default=-1) + 1 :]) == REPLY
        assert not needed - Counter(desk.calls)
        repeated = sorted((Counter(desk.calls) - needed).elements())
        if run.crash is not None and run.crash.point == "before_step":
            assert any(set(repeated) <= set(group) for group in CALLS)
        else:  # only a parallel call can be in progress
            assert set(repeated) <= set(CALLS[1])
            assert run.step_calls.count(run.crash and run.crash.name) <= 1
        assert desk.calls.count("refund A") == 1

    support = importlib.import_module(f"support_{framework}").support
    options = {"agents": {"policy": policy}, "reset": desk.calls.clear, "check": check}
    runs = await run_with_crashes_async(support, "Order A arrived broken.", **options)
    points = Counter(run.crash.point for run in runs[1:])
    assert points["before_step"] >= 6  # the schema, three model requests and two lookups
    assert points["after_action"] == 1
    (offer,) = [tool for one in desk.offered if (tool := one.get("function", one))["name"] == "policy"]
    assert offer["description"] == "Explain the refund policy."
    assert offer["parameters"]["properties"]["topic"]["type"] == "string"
    assert offer["parameters"]["required"] == ["topic"]
