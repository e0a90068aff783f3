"""A finalizer must not run where Python 3.11 cannot tolerate it."""

from __future__ import annotations

import ast
import gc
import sys

from zenmesh.agent.dry_run.stalls import is_stalled
from zenmesh.agent.replay import code_version


def test_no_garbage_is_collected_while_stacks_are_read(monkeypatch) -> None:
    """A collection at that moment crashes Python 3.11 if a finalizer lets the other thread end."""
    states, read = [], sys._current_frames
    monkeypatch.setattr(sys, "_current_frames", lambda: (states.append(gc.isenabled()), read())[1])
    is_stalled((), None, 1.0)
    assert (states, gc.isenabled()) == ([False], True)


def test_an_agents_code_is_parsed_although_a_finalizer_parses_code(tmp_path) -> None:
    class Garbage:
        def __init__(self) -> None:
            self.cycle = self

        def __del__(self) -> None:
            ast.parse("a + b")

    (path := tmp_path / "agent.py").write_text("a = [b + 1]\n" * 1000)
    Garbage()
    try:
        assert len(code_version._parse(str(path)).body) == 1000
    finally:
        gc.collect()  # not during a later test's parsing
