"""Stand-ins for the parts of an exception that were not stored. Using one fails the task.

Each receives a function `fail`, which stops the task and raises.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable
from itertools import pairwise
from types import FunctionType
from typing import Any, NoReturn

from zenmesh.agent.common.program import is_own_module, own_frames

Fail = Callable[[str], NoReturn]  # receives the attribute's name

# These only report an exception. `traceback`, for example, reads `AttributeError.obj` to suggest another name.
_REPORTERS = ("traceback.", "logging.", "reprlib.", "asyncio.", "concurrent.", "trio.", "zenmesh.agent.process.")
_OPERATORS = (
    "getattribute repr str bytes format bool hash eq ne lt le gt ge len iter contains getitem int float index add"
    " radd sub rsub mul rmul truediv rtruediv mod rmod"
)


def _find_reader() -> str:
    """Return the module whose code has called the caller."""
    return str(sys._getframe(2).f_globals.get("__name__"))


def find_identity_test(class_name: str) -> str:
    """Return the name of a function that tests `… is CLASS`, which no subclass can satisfy, or "".

    This searches the program's running functions, and the global functions that they name.
    """
    for frame in own_frames():
        named = (one for one in map(frame.f_globals.get, frame.f_code.co_names) if type(one) is FunctionType)
        for code in (frame.f_code, *(one.__code__ for one in named if is_own_module(one.__module__))):
            pairs = pairwise(dis.get_instructions(code) if class_name in code.co_names + code.co_freevars else ())
            if any(operand.argval == class_name and test.opname == "IS_OP" for operand, test in pairs):
                return code.co_name
    return ""


class LostAttribute:
    """A descriptor for an attribute that cannot be read, unless the program assigns it first."""

    def __init__(self, name: str, fail: Fail) -> None:
        self._name, self._fail = name, fail

    def __get__(self, error: object, kind: type | None = None) -> object:
        if error is None:
            return self
        return None if f"{_find_reader()}.".startswith(_REPORTERS) else self._fail(self._name)


def guard_exception(kind: type[Exception], lost: list[str], text: str, fail: Fail) -> dict[str, object]:
    """Return the members of a subclass of `kind` whose instances lack the attributes `lost`."""

    def show(error: Exception) -> str:
        if f"{_find_reader()}.".startswith(_REPORTERS):
            return f"{type(error).__name__}({text!r})"
        return fail("args") if "args" in lost else kind.__repr__(error)

    def read_all(error: Exception) -> object:
        return fail(lost[0]) if is_own_module(_find_reader()) else vars(BaseException)["__dict__"].__get__(error)

    return {
        **{name: LostAttribute(name, fail) for name in lost},
        "__repr__": show,
        "__dict__": property(read_all),
        "__getattr__": object.__getattribute__,  # the original may depend on a lost attribute
    }


def guard_validation_error(kind: Any, lost: list[set[str]], fail: Fail) -> dict[str, object]:
    """Return the members of a subclass of pydantic's `ValidationError`. `lost` has the missing keys of each error."""
    value = type("Lost", (), {f"__{name}__": lambda *_: fail("input") for name in _OPERATORS.split()})()

    class Details(dict[str, object]):
        def __getitem__(self, key: str) -> object:
            return fail(key) if (item := super().__getitem__(key)) is value else item

        def get(self, key: str, default: object = None) -> Any:
            return self[key] if key in self else default  # noqa: SIM401

    def select(options: dict[str, bool]) -> set[str]:
        return {key for key, name in (("input", "input"), ("ctx", "context")) if options.get(f"include_{name}", True)}

    def list_errors(error: Exception, **options: bool) -> list[Details]:
        lines = zip(kind.errors(error, **options), lost, strict=True)
        return [Details(line | dict.fromkeys(keys & select(options), value)) for line, keys in lines]

    def dump_errors(error: Exception, **options: bool) -> object:
        keys = set[str]().union(*lost) & select(options)
        return fail(min(keys)) if keys else kind.json(error, **options)

    return {"errors": list_errors, "json": dump_errors}
