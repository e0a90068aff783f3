"""Finds the variables that a step's function can read or change, also through the functions that it calls.

Of the program's own objects, only the attributes that the code names count. For `bot.chat`, that may be
`self.history` but not `self.started_at`. An object counts as a whole where the code passes it on.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from enum import Enum, auto
from functools import cached_property, partial
from types import (
    BuiltinMethodType,
    CodeType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
)
from typing import Any, NamedTuple

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.steps.captures.bytecode import Use, list_settings, list_uses
from zenmesh.agent.steps.captures.ownership import (
    SCALARS,
    ProcessObjects,
    find_credentials,
    is_credential,
    is_identifier,
    is_not_stored,
    read_cell,
    read_namespace,
)

_OWNER = "method's object"
_WRITE_ONLY = ("append", "extend", "add", "write")  # methods that add to a log without reading it


class Role(Enum):
    """What a replay requires of a variable."""

    CAPTURED = auto()  # it must be the same in every attempt, and the step must not change it
    ARGUMENT = auto()  # the step must not change it. The hash of the step's arguments has its value
    GLOBAL = auto()  # the step must not change it if the code around the step reads it


class Variable(NamedTuple):
    """A variable or an attribute. `read` returns its current value, even if it has been assigned since."""

    name: str
    read: Callable[[], object]
    role: Role
    root: Variable | None = None  # the global variable, or the object of the process, through which it was found
    place: object = None  # identifies a global variable, whose value may be replaced


def _read_global(label: str, owner: object, name: str, read: Callable[[], object]) -> Variable:
    root = Variable(label, read, Role.GLOBAL, place=(id(owner), name))
    return root._replace(root=root)


def _hold(name: str, value: object, role: Role) -> Variable:
    return Variable(name, lambda: value, role)


def _conceal(variable: Variable, name: str) -> Variable:
    """Return a variable that is named like a credential, as one that is None unless it holds an identifier."""
    return variable._replace(read=lambda: value if is_identifier(name, value := variable.read()) else None)


def _conceal_credentials(names: Mapping[str, Variable]) -> Mapping[str, Variable]:
    if not (credentials := find_credentials(tuple(names))):
        return names
    return {name: _conceal(one, name) if name in credentials else one for name, one in names.items()}


def _is_computed(member: object) -> bool:
    """Recognize a method, or another descriptor, such as the field of a named tuple."""
    return callable(member) or hasattr(type(member), "__get__")


def _is_field(kind: type, name: str) -> bool:
    return name in getattr(kind, "__dataclass_fields__", ()) or name in getattr(kind, "__pydantic_fields__", ())


class Finder:
    """Collects the variables of some code. Subclasses decide which functions and values count."""

    is_inside_step: bool

    def __init__(self, process: ProcessObjects, *, with_globals: bool = True) -> None:
        self.variables: list[Variable] = []
        self.functions: set[str] = set()  # the names of those that were passed or captured
        self._process = process
        self._with_globals = with_globals
        self._constants: set[object] = set()  # the `read` of each argument that cannot change
        self._seen: dict[object, object] = {}  # holding the objects keeps their IDs unique

    def visit_code(self, code: CodeType, namespace: dict[str, Any], names: Mapping[str, Variable]) -> None:
        """Follow the globals that `code` uses, and those of its other variables that are in `names`."""
        names = _conceal_credentials(names)
        for use in list_uses(code, with_nested=self.is_inside_step):
            if not use.is_global:
                if use.name in names:
                    self._follow(names[use.name], use)
            elif self._with_globals and use.name in namespace and not is_credential(use.name):
                self._follow(_read_global(use.name, namespace, use.name, partial(namespace.get, use.name)), use)

    def visit_call(
        self, callee: Variable, args: Sequence[Variable] = (), keywords: Mapping[str, Variable] | None = None
    ) -> None:
        """Follow a function, with the values that are passed to it."""
        function: Any = callee.read()
        kind, keywords = type(function), dict(keywords or {})
        role = Role.GLOBAL if callee.role is Role.GLOBAL else Role.CAPTURED

        def part(name: str, value: object) -> Variable:
            root = _hold(name, value, role) if role is Role.GLOBAL else None
            return Variable(name, lambda: value, role, root)

        if issubclass(kind, partial):
            bound = [part(f"argument {number}", one) for number, one in enumerate(function.args, 1)]
            keywords = {name: part(name, one) for name, one in function.keywords.items()} | keywords
            self.visit_call(part(callee.name, function.func), [*bound, *args], keywords)
        elif kind is MethodType:
            self.visit_call(part(callee.name, function.__func__), [part(_OWNER, function.__self__), *args], keywords)
        elif issubclass(kind, type):
            self._pass_on(args, keywords)
        elif (wrapped := read_namespace(function).get("__wrapped__")) is not None and self._is_new(function, args):
            self.visit_call(part(callee.name, wrapped), args, keywords)
            if kind is FunctionType and is_own_module(function.__globals__.get("__name__")):
                self._visit_wrapper(function, callee)
        elif kind is FunctionType and is_own_module(function.__globals__.get("__name__")):
            self._visit_function(function, callee, args, keywords)
        elif type(call := _find_in_class(kind, "__call__")) is FunctionType and is_own_module(call.__module__):
            self._visit_function(call, callee, [part("self", function), *args], keywords)
        else:  # a library's function may use all of its arguments, and of the object that it is bound to
            is_bound = kind in (BuiltinMethodType, MethodWrapperType) and type(function.__self__) is not ModuleType
            self._pass_on([part(_OWNER, function.__self__), *args] if is_bound else args, keywords)

    def _visit_function(
        self, function: FunctionType, callee: Variable, args: Sequence[Variable], keywords: Mapping[str, Variable]
    ) -> None:
        code = function.__code__
        if not self._is_new(code, args, function):
            return
        if callee.role is not Role.GLOBAL:
            self.functions |= _list_words(code) if code.co_name == "<lambda>" else {code.co_name}
        parameters = code.co_varnames[: code.co_argcount]
        names = {} if callee.role is Role.GLOBAL else self._read_closure(function)
        for name, one in zip(parameters, args, strict=False):  # `self.llm.calls` must not be shown as `self.calls`
            names[name] = one if name == "self" and "." in one.name else one._replace(name=name)
        named = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        names |= {name: one for name, one in keywords.items() if name in named}
        self.visit_code(code, function.__globals__, names)
        if args and "super" in code.co_names:
            self._visit_inherited(code.co_names, args[0])
        if keywords or len(args) > len(parameters):
            self._pass_on(args[len(parameters) :], {name: one for name, one in keywords.items() if name not in named})

    def _visit_wrapper(self, function: FunctionType, callee: Variable) -> None:
        """Follow what a decorator has captured, if the task itself has applied it."""
        if callee.role is not Role.GLOBAL and (inner := find_code(function)) is not None:
            self._process.add_globals(inner.__globals__)
            if not self._process.find_name(function):
                self.visit_code(function.__code__, function.__globals__, self._read_closure(function))

    def _visit_inherited(self, names: Sequence[str], owner: Variable) -> None:
        """Follow the methods that a call of `super()` may reach."""
        for base in type(owner.read()).__mro__[1:-1]:
            for name in names:
                if callable(method := vars(base).get(name)):
                    self.visit_call(_hold(name, method, owner.role), [owner])

    def _pass_on(self, args: Sequence[Variable], keywords: Mapping[str, Variable]) -> None:
        for one in (*args, *_conceal_credentials(keywords).values()):
            self._follow(one, Use(one.name, (), is_global=False, is_called=False))

    def _read_closure(self, function: FunctionType) -> dict[str, Variable]:
        code = function.__code__
        if not (function.__closure__ or function.__defaults__ or function.__kwdefaults__):
            return {}
        self._process.add_globals(function.__globals__)
        if "<locals>" not in code.co_qualname or self._process.find_name(function):
            return {}
        names: dict[str, Variable] = {}
        if function.__defaults__ or function.__kwdefaults__:
            last = zip(code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False)
            defaults = dict(last) | (function.__kwdefaults__ or {})
            names = {name: _hold(name, value, Role.CAPTURED) for name, value in defaults.items()}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if not self._process.find_name(cell):  # otherwise, it belongs to the function that created the agent
                names[name] = Variable(name, partial(read_cell, cell), Role.CAPTURED)
        return names

    def _is_new(self, subject: object, args: Sequence[Variable], function: object = None) -> bool:
        values = [subject, function, *(one.read() for one in args)]
        is_new = (key := tuple(map(id, values))) not in self._seen
        self._seen[key] = values
        return is_new

    def _follow(self, variable: Variable, use: Use) -> None:
        """Follow the attributes in an expression, as far as they belong to records or the program's objects."""
        value = variable.read()
        for number, name in enumerate(use.attributes):
            if variable.role is not Role.GLOBAL and self._is_of_process(value):
                self._add(variable)
                variable = variable._replace(role=Role.GLOBAL, root=variable)
            if is_not_stored(value):
                return
            if (inner := self._enter(variable, value, name, use)) is None:
                return
            if inner is variable:
                if self.is_inside_step or not _only_hands_over(value, use.attributes[number:], use.is_called):
                    self._add(variable)
                return
            variable, value = inner, inner.read()
        if type(value) in SCALARS or not callable(value):
            if self.is_inside_step or use.attributes or not _is_service(value):
                self._add(variable)
        elif self.is_inside_step or use.is_called:
            self._visit_callable(variable, value)

    def _visit_callable(self, variable: Variable, value: Any) -> None:
        if not isinstance(value, type) and self._is_new(None, [variable]):
            if variable.role is not Role.GLOBAL and self._is_of_process(value):
                variable = variable._replace(role=Role.GLOBAL, root=variable)
            self.visit_call(variable)

    def _enter(self, variable: Variable, owner: Any, name: str, use: Use) -> Variable | None:
        """Return the attribute `name`. Return `variable` if it counts as a whole, and None if nothing more counts."""
        kind, label = type(owner), f"{variable.name}.{name}"
        if issubclass(kind, ModuleType | type):
            if not is_own_module(owner.__module__ if issubclass(kind, type) else owner.__name__):
                return None
            if issubclass(kind, type):
                return _read_global(label, owner, name, partial(_find_in_class, owner, name))
            return _read_global(label, vars(owner), name, partial(vars(owner).get, name))
        if name == "input" and str(kind.__module__).startswith("zenmesh."):
            return Variable(label, partial(read_namespace(owner).get, name), Role.ARGUMENT)
        if not (is_own_module(kind.__module__) or _is_field(kind, name)) or issubclass(kind, BaseException | Enum):
            return variable
        member, namespace = _find_in_class(kind, name), read_namespace(owner)
        if name in find_credentials((*namespace, *getattr(kind, "__slots__", ()), name)):
            read = partial(getattr, owner, name, None) if type(member) is MemberDescriptorType else None
            return _conceal(variable._replace(name=label, read=read or partial(namespace.get, name)), name)
        if isinstance(member, property | cached_property):
            member, use = member.fget if isinstance(member, property) else member.func, use._replace(is_called=True)
        elif type(member) is MemberDescriptorType:
            return variable._replace(name=label, read=partial(getattr, owner, name, None))
        elif name in namespace or not (_is_computed(member) or hasattr(kind, "__getattr__")):
            return variable._replace(name=label, read=partial(namespace.get, name))
        if not (callable(member) and is_own_module(getattr(member, "__module__", None))):
            return variable
        if self.is_inside_step or use.is_called:
            is_bound = not isinstance(_look_up(kind, name), staticmethod | classmethod)
            self.visit_call(_hold(label, member, variable.role), [variable] if is_bound else [])
        return None

    def _is_of_process(self, value: object) -> bool:
        return type(value) not in SCALARS and bool(self._process.find_name(value))

    def _add(self, variable: Variable) -> None:
        if variable.read in self._constants:
            return
        value = variable.read()
        if (key := (variable.name, id(value), variable.role)) not in self._seen:
            self._seen[key] = value
            if self.is_inside_step and type(value) is ContextVar:  # its value belongs to the task, not the process
                variable = Variable(f"context variable {variable.name}", partial(value.get, None), Role.CAPTURED)
            self.variables.append(variable)


class StepFinder(Finder):
    """Collects what a step's function can reach."""

    is_inside_step = True

    def visit_step(self, function: object, args: Sequence[object], uncompared: Sequence[object]) -> None:
        """Follow a step's function and arguments. `uncompared` are objects that the arguments' hash omits."""
        others = set(map(id, uncompared))
        passed = [
            _hold(f"argument {number}", one, Role.CAPTURED if id(one) in others else Role.ARGUMENT)
            for number, one in enumerate(args, 1)
        ]
        self._constants = {one.read for one in passed if type(one.read()) in SCALARS}
        self.visit_call(_hold("the function", function, Role.CAPTURED), passed)
        if nested := [one for one in uncompared if not any(one is other for other in args)]:
            self._add(_hold("arguments' objects", nested, Role.CAPTURED))

    def visit_code(self, code: CodeType, namespace: dict[str, Any], names: Mapping[str, Variable]) -> None:
        """Also watch the environment variables that `code` names. Importing a library may set others."""
        super().visit_code(code, namespace, names)
        for name in sorted(list_settings(code)):
            self._add(Variable(f"environment variable {name}", partial(_read_setting, name), Role.ARGUMENT))

    def visit_stored(self, name: str, function: object) -> None:
        """Follow a function that is part of a variable's data, as in a dictionary of tools."""
        self._visit_callable(_hold(name, function, Role.CAPTURED), function)


class GlobalsFinder(Finder):
    """Collects the globals that the code around steps reads. It follows only the functions that this code calls."""

    is_inside_step = False


def has_no_data(function: object, args: Sequence[object]) -> bool:
    """Recognize a step such as `time.time` without inspecting it."""
    is_builtin = type(function) is BuiltinMethodType and type(function.__self__) is ModuleType
    return (is_builtin or type(function) is type) and SCALARS.issuperset(map(type, args))


def find_code(function: Any) -> FunctionType | None:
    """Return the function behind decorators, `partial` and bound methods."""
    while True:
        function = inspect.unwrap(function) if callable(function) else None
        if isinstance(function, partial | MethodType):
            function = function.func if isinstance(function, partial) else function.__func__
        elif function is None or isinstance(function, FunctionType):
            return function
        elif not isinstance(function := _find_in_class(type(function), "__call__"), FunctionType):
            return None


def _read_setting(name: str) -> list[str | None]:
    return [os.environ.get(name)]  # a bare string would be hashed as the name of the variable that has it


def _list_words(code: CodeType) -> set[str]:
    """Return the names and strings in a lambda. Unlike its bytecode, they do not depend on the Python version."""
    words = {*code.co_names, *(one for one in code.co_consts if type(one) is str and "<" not in one)}
    return words.union(*(_list_words(one) for one in code.co_consts if type(one) is CodeType))


def _look_up(kind: type, name: str) -> Any:
    return next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), None)


def _find_in_class(kind: type, name: str) -> Any:
    member = _look_up(kind, name)
    return member.__func__ if isinstance(member, staticmethod | classmethod) else member


def _only_hands_over(owner: object, attributes: tuple[str, ...], is_called: bool) -> bool:
    """Return whether an expression uses a method without reading its object, as `LOG.append` does."""
    return callable(_find_in_class(type(owner), attributes[0])) and (not is_called or attributes[0] in _WRITE_ONLY)


def _is_service(value: object) -> bool:
    """Return True for an instance of the program's own class that is not a record or container, such as a client."""
    kind = type(value)
    is_record = hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields__")
    return is_own_module(kind.__module__) and not (is_record or issubclass(kind, list | dict | set))
