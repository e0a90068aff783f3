"""Timeouts expire in a test that freezes the clock."""

from __future__ import annotations

import sys
import time

import pytest

from zenmesh import WaitTimeout
from zenmesh.testing import Federation


@pytest.mark.skipif(sys.platform != "linux", reason="the fixture requires Linux")
def test_a_timeout_expires_while_the_clock_is_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter([False, False, True])
    monkeypatch.setattr(time, "monotonic", lambda: 1.0)
    with pytest.raises(WaitTimeout):
        Federation("only").wait_for(lambda: next(answers), timeout=0.01)
