"""A model that the key does not get is not tried again: the pool pauses, or the task that has chosen it fails."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace

import pytest

from lending.protocol.effects.agent_io import Mode
from tests.support.agents import bubblewrap, shell, working
from tests.support.scripted_model import Raw, Say, ScriptedModel

pytestmark = [pytest.mark.long, pytest.mark.sandbox]

MISSING = Raw(404, [b'{"error": {"code": "model_not_found"}}'])
ASK = f"""{shlex.quote(sys.executable)} -S -c '
import json, os, urllib.request
body = json.dumps(dict(model="small", messages=[dict(role="user", content="hi")])).encode()
urllib.request.urlopen(os.environ["ZENMESH_MODEL_URL"] + "/v1/chat/completions", body)'
"""


async def test_only_a_model_chosen_by_the_lender_pauses_the_pool(tmp_path):
    with ScriptedModel() as model:
        pool = shell(closed=True, model_api="openai", model_url=model.url, models=("small",))
        model.queue.extend([MISSING, MISSING, Raw(302)])
        async with working(tmp_path, pool, replace(pool, type="any", models=()), sandbox=bubblewrap()) as driver:
            ends = [await driver.script(ASK, agent) for agent in ("test-1", "any-1", "test-1")]
    assert all("not have this model" in one.error for one in ends)
    flags = [(one.lost, one.trouble, one.never_passes) for one in ends]
    assert flags == [(True, True, True), (False, False, False), (True, True, False)]


async def test_a_projects_settings_may_have_chosen_the_model(tmp_path):
    with ScriptedModel() as model:
        pool = shell(closed=True, preset="codex", model_api="openai", model_url=model.url)
        model.queue.extend([MISSING, MISSING])
        async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
            ends = [await driver.script(script) for script in (ASK, f"mkdir .codex; {ASK}")]
    assert [one.never_passes for one in ends] == [True, False]


async def test_a_lines_agent_may_handle_any_error(tmp_path):
    with ScriptedModel() as model:
        pool = shell(Mode.LINES, closed=True, model_api="openai", model_url=model.url)
        model.queue.extend([MISSING, Raw(503), Raw(401), Raw(401)])
        async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
            ends = [await driver.script(f"{ASK} echo fallback") for _ in range(3)]
    assert [(one.value, one.trouble) for one in ends] == [(b'"fallback"', False)] * 3


async def test_the_third_rejection_by_a_healthy_server_fails_the_task(tmp_path):
    with ScriptedModel() as model:
        pool = shell(closed=True, model_api="openai", model_url=model.url)
        model.queue.extend([Raw(500), Raw(500), *[Raw(500), Say("healthy")] * 3])
        async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
            ends = [await driver.script(ASK, run=f"task.{attempt}") for attempt in range(4)]
    assert all("HTTP 500" in one.error for one in ends)
    assert [(one.lost, one.trouble) for one in ends] == [(True, True), (True, False), (True, False), (False, False)]
