"""A dry run reads the stacks of other threads."""

from __future__ import annotations

import gc
import sys

from zenmesh.agent.dry_run.stalls import is_stalled


def test_no_garbage_is_collected_while_stacks_are_read(monkeypatch) -> None:
    """A collection at that moment crashes Python 3.11 if a finalizer lets the other thread end."""
    states, read = [], sys._current_frames
    monkeypatch.setattr(sys, "_current_frames", lambda: (states.append(gc.isenabled()), read())[1])
    is_stalled((), None, 1.0)
    assert (states, gc.isenabled()) == ([False], True)
