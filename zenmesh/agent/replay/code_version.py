"""Tells whether two attempts run the same code."""

from __future__ import annotations

import sys
import zlib
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import CodeType, ModuleType

from zenmesh.agent.common.program import is_own_module


@cache
def hash_program(function: CodeType | None) -> str:
    """Identify an agent's function, and the source of the program's modules when the process runs its first task.

    Modules that are imported later differ between attempts, because a replay skips the steps that import them.
    """
    checksums = set()
    for name, module in sys.modules.copy().items():
        if type(module) is ModuleType and is_own_module(name) and (file := vars(module).get("__file__")):
            checksums.add(_hash_file(file))
    identity = function and (function.co_name, function.co_firstlineno)
    return f"{zlib.crc32(repr((identity, sorted(checksums))).encode()):08x}"


@cache
def _hash_file(path: str) -> int:
    with suppress(OSError):
        return zlib.crc32(Path(path).read_bytes())
    return 0
