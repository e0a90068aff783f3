"""Imports modules without their docstrings and their functions' annotations, which would use 4 MB of a node's memory.

`python -OO` is not an option: it also removes assertions, and cannot use the bytecode that installers have cached.
Here, the docstrings are removed after the code is loaded, so the cached files stay complete.
"""

from __future__ import annotations

import re
from importlib.machinery import SourceFileLoader
from opcode import hasconst, opmap
from types import CodeType, FunctionType, ModuleType

OMITTED = "(omitted)"  # not empty, or `dataclass` would generate a docstring

# These packages never read a function's annotations. Those of classes are kept, because they define messages.
_UNANNOTATED = ("bootstrap", "consensus", "crdt", "lending", "libp2p", "mesh", "trio", "wire", "zenmesh")
_CO_OPTIMIZED = 1  # the flag of a function's code, as in `inspect`
_FIRST = 8  # a docstring comes before any statement, so it is among the first constants, and `__doc__` likewise
# By the index of a constant: matches every instruction that loads it, and sometimes other bytes.
_LOADS = [re.compile(b"[%s]\\x%02x" % (re.escape(bytes(hasconst)), index)) for index in range(_FIRST)]


def omit_docstrings() -> None:
    """Slim down every module that this process imports from now on. Only a node may call this."""
    load, execute = SourceFileLoader.get_code, SourceFileLoader.exec_module

    def get_code(self: SourceFileLoader, fullname: str) -> CodeType | None:
        code = load(self, fullname)
        return code and _without_docstrings(code)

    def exec_module(self: SourceFileLoader, module: ModuleType) -> None:
        execute(self, module)
        if module.__name__.partition(".")[0] in _UNANNOTATED:
            _drop_annotations(module, module.__name__)

    SourceFileLoader.get_code = get_code  # type: ignore[assignment, method-assign]
    SourceFileLoader.exec_module = exec_module  # type: ignore[assignment, method-assign]


def _drop_annotations(owner: ModuleType | type, module: str) -> None:
    for value in vars(owner).values():
        function = value.fget if type(value) is property else value
        if type(function) is FunctionType and function.__module__ == module:
            del function.__annotations__
        elif type(owner) is ModuleType and isinstance(value, type) and value.__module__ == module:
            _drop_annotations(value, module)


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
