"""Pauses the garbage collector where a finalizer could corrupt the state of Python 3.11."""

from __future__ import annotations

import ast
import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def without_collection() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def parse_source(source: str | bytes) -> ast.Module:
    """Like `ast.parse`, which raises SystemError if a finalizer logs a traceback, and thereby parses code too."""
    with without_collection():
        return ast.parse(source)
