"""Imports modules without their docstrings, which a node never reads and which would use 3 MB of its memory.

`python -OO` is not an option: it also removes assertions, and cannot use the bytecode that installers have cached.
Here, the docstrings are removed after the code is loaded, so the cached files stay complete.
"""

from __future__ import annotations

import re
from importlib.machinery import SourceFileLoader
from opcode import hasconst, opmap
from types import CodeType

OMITTED = "(omitted)"  # not empty, or `dataclass` would generate a docstring

_CO_OPTIMIZED = 1  # the flag of a function's code, as in `inspect`
_FIRST = 8  # a docstring comes before any statement, so it is among the first constants, and `__doc__` likewise
# By the index of a constant: matches every instruction that loads it, and sometimes other bytes.
_LOADS = [re.compile(b"[%s]\\x%02x" % (re.escape(bytes(hasconst)), index)) for index in range(_FIRST)]


def omit_docstrings() -> None:
    """Remove the docstrings from every module that this process imports from now on. Only a node may call this."""
    load = SourceFileLoader.get_code

    def get_code(self: SourceFileLoader, fullname: str) -> CodeType | None:
        code = load(self, fullname)
        return code and _without_docstrings(code)

    SourceFileLoader.get_code = get_code  # type: ignore[assignment, method-assign]


def _without_docstrings(code: CodeType) -> CodeType:
    index, constants = _find_docstring(code), code.co_consts
    if index is None and CodeType not in map(type, constants):
        return code
    kept = [_without_docstrings(one) if type(one) is CodeType else one for one in constants]
    if index is not None:
        kept[index] = OMITTED
    return code.replace(co_consts=tuple(kept))


def _find_docstring(code: CodeType) -> int | None:
    """Return the index of the constant that serves only as the docstring of `code`, or None.

    The compiler merges equal constants, so a docstring may also be a value that the code uses. It is then kept.
    """
    if code.co_flags & _CO_OPTIMIZED:  # a function's docstring is its first constant, and is never loaded
        index, loads = 0, 0
    elif "__doc__" in code.co_names[:_FIRST]:  # a module or class loads its docstring once, to assign it
        before, found, _ = code.co_code.partition(bytes((opmap["STORE_NAME"], code.co_names.index("__doc__"))))
        if not found or len(before) % 2 or before[-2] != opmap["LOAD_CONST"]:
            return None
        index, loads = before[-1], 1
    else:
        return None
    is_text = index < min(_FIRST, len(code.co_consts)) and type(code.co_consts[index]) is str
    return index if is_text and len(_LOADS[index].findall(code.co_code)) == loads else None
