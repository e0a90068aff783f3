"""Converts a step's exception to JSON, and rebuilds it in a later attempt.

The JSON comes back from another swarm, so rebuilding imports nothing, and calls no constructor of a class that it
names. An attribute that has no JSON form or may be private is lost, and reading it fails the task instead of changing
its path.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import BuiltinFunctionType
from typing import Any, NoReturn

from zenmesh.agent.attempt.step_requests import size_of
from zenmesh.agent.errors import Failed, is_group
from zenmesh.agent.replay.error_attributes import (
    Decoder,
    Encoder,
    Unstorable,
    find_classes,
    name_class,
    read_state,
    write_attribute,
)
from zenmesh.agent.replay.library_errors import is_shown, may_store, omit_cookies
from zenmesh.agent.replay.lost_values import find_identity_test, guard_exception, guard_validation_error

_MAX_BYTES = 256 << 10  # of JSON. Past this, the largest attributes are lost
_MAX_TEXT = 16 << 10  # characters
_MAX_DEPTH = 8  # of causes and groups
STORED = "_zenmesh_stored"  # the attribute of a generated class that holds its instance's JSON
_IGNORED = ("__cause__", "__context__", "__suppress_context__", "__traceback__", "__weakref__")
_OF_GROUPS = ("message", "exceptions")
_OF_VALIDATION = ["errors", "json"]  # listed as lost if an input is, so that a 0.11 worker does not read None instead

OnLost = Callable[[BaseException], None]
Stored = dict[str, Any]


class _Distinguishable(Exception):
    """The program would take another path for the copy of an exception than for the original."""


def describe_error(error: BaseException, outside: BaseException | None = None) -> Stored:
    """Return the JSON form of an exception. Its context ends before `outside`."""
    for limit in (_MAX_BYTES // 4, 2048, 64):
        if size_of(stored := _Describer(limit, outside).describe(error)) <= _MAX_BYTES:
            return stored
    return {"classes": _name_classes(error), "lost": ["args"], **_describe_text(error, _MAX_TEXT)}


def _describe_text(error: BaseException, limit: int) -> Stored:
    text = text_of(error)
    return {"text": text[:limit], "is_cut": True} if text[limit:] else {"text": text}


def has_cut_text(error: Exception, stored: Stored) -> bool:
    """Return True if a rebuilt exception has only the beginning of the original's message."""
    return bool(stored.get("is_cut")) and text_of(error) == stored.get("text")


def rebuild_error(stored: Stored, step: str, on_lost: OnLost) -> Exception:
    """Return an exception like the one that `step` raised. Reading a lost attribute calls `on_lost`."""
    try:
        return _Rebuilder(step, on_lost).rebuild(stored)
    except Exception as problem:
        why = f"the stored exception of step {step!r} cannot be restored: {problem!r}"
        failure = Failed(str(problem) if isinstance(problem, _Distinguishable) else why, retry=False)
        on_lost(failure)
        return failure


def find_missing_class(stored: Stored) -> str:
    """Return the name of the exception's class if it is not imported, or else ""."""
    with suppress(LookupError, TypeError, AttributeError):  # `rebuild_error` reports invalid data
        return "" if find_classes(name := stored["classes"][0], Exception) else ".".join(name)
    return ""


def raise_again(error: Exception) -> NoReturn:
    """Raise a rebuilt exception. One that is being handled is added to its context, instead of replacing that."""
    context, last = error.__context__, error
    while isinstance(last.__context__, Exception):
        last = last.__context__
    last.__context__ = sys.exc_info()[1]
    try:
        raise error
    finally:
        error.__context__ = context or error.__context__


class _Describer:
    """Describes an exception and those that it refers to. `limit` is the size of one attribute, in bytes."""

    def __init__(self, limit: int, outside: BaseException | None) -> None:
        self._limit = limit
        self._outside = outside
        self._enclosing: list[int] = []
        self._encoder = Encoder(self.describe)

    def describe(self, error: BaseException) -> Stored:
        if stored := vars(type(error)).get(STORED):
            return dict(stored)
        if id(error) in self._enclosing or len(self._enclosing) >= _MAX_DEPTH or not isinstance(error, Exception):
            raise Unstorable
        self._enclosing.append(id(error))
        try:
            return self._describe(error)
        finally:
            self._enclosing.pop()

    def _describe(self, error: Exception) -> Stored:
        stored: Stored = {"classes": _name_classes(error), **_describe_text(error, min(self._limit, _MAX_TEXT))}
        state = {name: value for name, value in read_state(error).items() if name not in _IGNORED}
        if is_group(error):
            stored["group"] = [error.message, list(map(self.describe, error.exceptions))]  # type: ignore[attr-defined]
            state = {name: value for name, value in state.items() if name not in _OF_GROUPS}
        elif is_validation_error(type(error)):
            stored["invalid"] = [error.title, lines := self._describe_validation(error)]  # type: ignore[attr-defined]
            if any(map(_list_lost_details, lines)):
                stored["lost"] = list(_OF_VALIDATION)
        else:
            state["args"] = error.args
        message = text_of(error)
        for name, value in omit_cookies(error, state).items():
            try:
                data = self._encode(value, partial(may_store, error, name, value, message))
                stored.setdefault("state", {})[name] = data
            except Unstorable:
                stored.setdefault("lost", []).extend([name, *_forwarded_names(error, value)])
        with suppress(Unstorable):
            if error.__cause__ is not None:
                stored["cause"] = self.describe(error.__cause__)
                stored["is_context"] = error.__cause__ is error.__context__
            elif not (error.__suppress_context__ or error.__context__ is None or error.__context__ is self._outside):
                stored["context"] = self.describe(error.__context__)
        return stored

    def _describe_validation(self, error: Any) -> list[Stored]:
        lines, message = [], text_of(error)
        for line in error.errors():
            lines.append({"type": line["type"], "msg": _valid(line["msg"]), "loc": self._encode(line["loc"])})
            with suppress(Unstorable):
                lines[-1]["input"] = self._encode(line["input"], partial(is_shown, line["input"], message))
            try:
                lines[-1] |= {"ctx": self._encode(line["ctx"])} if "ctx" in line else {}
            except Unstorable:
                lines[-1]["lost"] = ["ctx"]
        return lines

    def _encode(self, value: object, is_allowed: Callable[[], bool] = lambda: True) -> object:
        try:
            if size_of(data := self._encoder.encode(value)) <= self._limit and is_allowed():
                return data
        except Exception as problem:  # for example, invalid Unicode
            raise Unstorable from problem
        raise Unstorable


class _Rebuilder:
    def __init__(self, step: str, on_lost: OnLost) -> None:
        self._step = step
        self._on_lost = on_lost
        self._decoder = Decoder(self.rebuild)

    def rebuild(self, stored: Stored) -> Exception:
        classes = next(filter(None, (find_classes(name, Exception) for name in stored["classes"])), [Exception])
        state, lost = {}, list(stored.get("lost", ()))
        if "invalid" in stored and any(map(_list_lost_details, stored["invalid"][1])):
            lost += _OF_VALIDATION
        for name, data in stored.get("state", {}).items():
            try:
                state[name] = self._decoder.decode(data)
            except Unstorable:  # its class is not imported, or has changed
                lost.append(name)
        error = self._create(classes[0], stored, state)
        if "invalid" not in stored:  # a class that is written in C may have read-only attributes
            written = {**read_state(error), "args": error.args}
            lost += (name for name, value in state.items() if value is not None and written.get(name) is None)
        if not (lost or classes[1:]):
            is_exact = name_class(classes[0]) == stored["classes"][0]
            if is_exact and text_of(error).startswith(stored["text"]):
                return error
        return self._create(self._derive(classes, stored, lost), stored, state)

    def _create(self, kind: type[Exception], stored: Stored, state: dict[str, object]) -> Exception:
        error: Exception
        if "invalid" in stored and is_validation_error(kind):
            title, lines = stored["invalid"]
            decoded = [{key: self._decoder.decode(data) for key, data in line.items()} for line in lines]
            error = create_validation_error(kind, title, decoded, stored["text"])
        elif "group" in stored and (base := _group_base(kind)) is not None:
            error = base.__new__(kind, stored["group"][0], members := list(map(self.rebuild, stored["group"][1])))
            BaseException.__init__(error, stored["group"][0], members)
        else:
            builtin: Any = next(
                one for one in kind.__mro__ if isinstance(vars(one).get("__new__"), BuiltinFunctionType)
            )
            error = builtin.__new__(kind)
        for name, value in state.items():
            with suppress(AttributeError, TypeError):  # it is read-only
                write_attribute(error, name, value)
        if "cause" in stored:
            write_attribute(error, "__cause__", cause := self.rebuild(stored["cause"]))
            write_attribute(error, "__context__", cause if stored.get("is_context") else None)
        elif "context" in stored:
            write_attribute(error, "__context__", self.rebuild(stored["context"]))
        return error

    def _derive(self, classes: list[type[Exception]], stored: Stored, lost: list[str]) -> type[Exception]:
        """Return a subclass with the stored name and text, which fails the task if a lost attribute is read."""
        module, qualified_name = stored["classes"][0]
        fail = partial(self._fail, qualified_name)
        namespace = guard_exception(classes[0], lost, stored["text"], fail) if lost else {}
        if lost and "invalid" in stored and is_validation_error(classes[0]):
            namespace |= guard_validation_error(classes[0], list(map(_list_lost_details, stored["invalid"][1])), fail)
        if "invalid" in stored:
            namespace["__repr__"] = lambda error: stored["text"]
        namespace |= {"__module__": module, "__qualname__": qualified_name, STORED: stored}
        namespace["__str__"] = lambda error: stored["text"]
        if place := find_identity_test(qualified_name.rpartition(".")[2]):
            raise _Distinguishable(
                f"{place}() tests for the class {qualified_name} with `is`, but the replay of step {self._step!r}"
                " raises a subclass of it. Use `isinstance` or `==` instead"
            )
        metaclass: Any = type(classes[0])
        if name_class(classes[0]) == stored["classes"][0]:  # for `type(error) == X` and `handlers[type(error)]`
            equality = {"__eq__": lambda one, other: other is one or other is classes[0]}
            metaclass = type("Copy", (metaclass,), equality | {"__hash__": lambda one: hash(classes[0])})
        return metaclass(qualified_name.rpartition(".")[2], tuple(classes), namespace)  # type: ignore[no-any-return]

    def _fail(self, class_name: str, name: str) -> NoReturn:
        failure = Failed(
            f"the task has read the attribute {name!r} of the {class_name} that step {self._step!r} raised in an"
            " earlier attempt, but that attribute could not be stored, or may be private. Catch the exception inside"
            " the step, and return what you need from it",
            retry=False,
        )
        self._on_lost(failure)
        raise failure


def create_validation_error(kind: Any, title: str, lines: list[Stored], text: str) -> Any:
    """Return a pydantic `ValidationError` with these `errors()`. It hides the inputs if its message `text` did."""
    details, core = [], sys.modules["pydantic_core"]  # `kind` may be a subclass that guards `errors()`
    for line in lines:
        detail: Stored = {"input": None, **{key: line[key] for key in ("type", "loc", "input", "ctx") if key in line}}
        try:
            is_builtin = core.ValidationError.from_exception_data(title, [detail]).errors()[0]["msg"] == line["msg"]
        except (KeyError, TypeError):
            is_builtin = False
        if not is_builtin:
            detail["type"] = core.PydanticCustomError(line["type"], line["msg"], detail.pop("ctx", None))
        details.append(detail)
    return kind.from_exception_data(title, details, hide_input="input_value=" not in text)


def _list_lost_details(line: Stored) -> set[str]:
    return {"input", *line.get("lost", ())} - line.keys()


def _forwarded_names(error: Exception, value: object) -> list[str]:
    """Return the attributes of `value` that `error` may offer as its own, like the `read` of urllib's HTTPError."""
    if not hasattr(type(error), "__getattr__") or type(value).__module__ == "builtins":
        return []
    own = {*dir(type(error)), *vars(error)}
    return [name for name in dir(value) if not name.startswith("_") and name not in own]


def _name_classes(error: BaseException) -> list[list[str]]:
    return [name_class(kind) for kind in type(error).__mro__ if issubclass(kind, Exception)]


def _group_base(kind: type) -> Any:
    return next((one for one in kind.__mro__ if one.__name__ == "BaseExceptionGroup"), None)


def is_validation_error(kind: type) -> bool:
    """Return True for pydantic's `ValidationError`, which keeps its details where Python cannot set them."""
    core = sys.modules.get("pydantic_core")
    return issubclass(kind, getattr(core, "ValidationError", ()))


def text_of(error: BaseException) -> str:
    try:
        return _valid(str(error))
    except Exception:
        return f"<{type(error).__name__} without a printable message>"


def _valid(text: str) -> str:
    return text.encode(errors="replace").decode()
