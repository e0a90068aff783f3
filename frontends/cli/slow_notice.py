"""Tells the user what a slow command is waiting for."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from frontends.cli.asking import warn


@contextmanager
def notice_if_slow(text: str, after_s: float = 3.0) -> Iterator[None]:
    """Print `text` if the block is still running after `after_s` seconds, and standard error is a terminal."""
    timer = threading.Timer(after_s, warn, [text])
    timer.daemon = True
    if sys.stderr.isatty():
        timer.start()
    try:
        yield
    finally:
        timer.cancel()
