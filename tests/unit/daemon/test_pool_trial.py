"""`lend` reports a concurrency that a program declares, because only the pool's setting applies to it."""

import json
from types import SimpleNamespace

import pytest

from bootstrap.daemon import pool_trial
from lending.protocol.effects.agent_io import Mode, Pool


@pytest.mark.parametrize(
    ("declared", "settings", "warns"),
    [
        (50, {}, True),
        (1, {}, False),
        (50, {"sets_concurrency": True}, False),
        (50, {"sets_concurrency": True, "concurrency": 20}, False),
        (50, {"standby": 1}, False),
    ],
)
def test_lend_warns_if_a_declared_concurrency_is_unused(monkeypatch, declared, settings, warns):
    ready = json.dumps({"op": "ready", "concurrency": declared})
    monkeypatch.setattr(pool_trial, "run_in_sandbox", lambda *_: SimpleNamespace(output=ready, status=0))
    pool = Pool(type="fetch", command=("fetch",), mode=Mode.LINES, closed=True, **settings)
    warnings = pool_trial.try_pool(None, None, pool)
    assert ["`zenmesh lend fetch --concurrency 50`" in warning for warning in warnings] == [True] * warns
