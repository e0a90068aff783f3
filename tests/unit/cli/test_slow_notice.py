"""A slow command explains its wait to a person, and adds nothing to a script's output."""

import io
import sys
import threading

import pytest

from frontends.cli.slow_notice import notice_if_slow


@pytest.mark.parametrize(("is_terminal", "expected"), [(True, "zenmesh: waiting\n"), (False, "")])
def test_notice_is_printed_only_on_a_terminal(monkeypatch, is_terminal, expected):
    monkeypatch.setattr(sys, "stderr", screen := io.StringIO())
    screen.isatty = lambda: is_terminal
    with notice_if_slow("waiting", after_s=0):
        for timer in [one for one in threading.enumerate() if isinstance(one, threading.Timer) and not one.interval]:
            timer.join()
    assert screen.getvalue() == expected
