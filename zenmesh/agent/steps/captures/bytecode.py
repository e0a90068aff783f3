"""Lists the variables and attributes that a function's code uses, without running it."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import NamedTuple

_GLOBAL = ("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL")
_CELL = ("LOAD_DEREF", "STORE_DEREF", "DELETE_DEREF")
_LOAD_ATTRIBUTE = ("LOAD_ATTR", "LOAD_METHOD")
_WRITE_ATTRIBUTE = ("STORE_ATTR", "DELETE_ATTR")
_TRANSPARENT = ("EXTENDED_ARG", "DUP_TOP", "COPY")  # the last two start `self.total += 1`
_COMPREHENSIONS = ("<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>")


class Use(NamedTuple):
    """An expression such as `self.history.append`."""

    name: str
    attributes: tuple[str, ...]
    is_global: bool
    is_called: bool


@lru_cache(maxsize=4096)
def list_uses(code: CodeType, *, with_nested: bool) -> tuple[Use, ...]:
    """Return the uses of variables in `code`, and optionally those in the functions that it defines."""
    uses = list(_scan(code))
    for inner in code.co_consts:
        if isinstance(inner, CodeType) and (with_nested or inner.co_name in _COMPREHENSIONS):
            inner_uses = list_uses(inner, with_nested=with_nested)
            uses += (one for one in inner_uses if one.is_global or one.name in inner.co_freevars)
    return tuple(dict.fromkeys(uses))


@lru_cache(maxsize=4096)
def list_settings(code: CodeType) -> frozenset[str]:
    """Return the strings in `code` that may name environment variables, if it uses `os.environ`."""
    inner = (list_settings(one) for one in code.co_consts if isinstance(one, CodeType))
    constants = code.co_consts if "environ" in code.co_names else ()
    texts = (text for one in constants for text in (one if type(one) is tuple else (one,)))  # keywords are a tuple
    return frozenset(text for text in texts if type(text) is str and text.isidentifier()).union(*inner)


def _scan(code: CodeType) -> Iterator[Use]:
    use: Use | None = None
    for instruction in dis.get_instructions(code):
        operation, operand = instruction.opname, instruction.argval
        is_called = operation == "LOAD_METHOD" or (" + " in instruction.argrepr and "NULL" in instruction.argrepr)
        if operation in _TRANSPARENT:
            continue
        if use is not None and operation in (*_LOAD_ATTRIBUTE, *_WRITE_ATTRIBUTE):
            use = use._replace(attributes=(*use.attributes, operand), is_called=use.is_called or is_called)
            if operation in _LOAD_ATTRIBUTE:
                continue
        if use is not None and operation != "LOAD_SUPER_ATTR":
            yield use._replace(is_called=True) if operation == "PUSH_NULL" else use
        use = None
        if operation in _GLOBAL or operation in _CELL:
            use = Use(operand, (), operation in _GLOBAL, is_called)
        elif "LOAD_FAST" in operation:  # since Python 3.13, an instruction can name two variables
            for name in (operand,) if isinstance(operand, str) else operand[operation.startswith("STORE") :]:
                if use is not None:
                    yield use
                # Loading a cell itself only builds a closure, whose code is scanned separately.
                is_cell = name in code.co_cellvars or name in code.co_freevars
                use = None if is_cell else Use(name, (), is_global=False, is_called=False)
