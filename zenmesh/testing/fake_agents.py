"""The functions that replace other agents in `run_worker(agents=...)`."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, get_type_hints

from zenmesh.agent.common.introspection import find_definition, read_signature
from zenmesh.agent.conversion.round_trip import Encoded, Use, encode
from zenmesh.agent.conversion.typed_json import json_schema
from zenmesh.agent.errors import Failed
from zenmesh.agent.typed_function import read_input

Fake = Callable[[Any], object]


def check_fakes(agents: Mapping[str, Fake]) -> None:
    """Raise TypeError if a value is not a plain function of the input, for example because it is the real worker."""
    for type_, fake in agents.items():
        if not _is_fake(fake):
            raise TypeError(
                f"agents[{type_!r}] must be a synchronous function that takes only the input. To call a real worker"
                " that is synchronous, pass `lambda value: run_worker(worker, value).result`. To test async workers"
                " together, use the `federation` fixture"
            )


def _is_fake(fake: Fake) -> bool:
    if not callable(fake) or inspect.iscoroutinefunction(fake):
        return False
    try:
        read_signature(fake, follow_wrapped=False).bind(None)
    except ValueError:  # some built-in functions have no signature
        return True
    except TypeError:
        return False
    return True


def call_fake(fake: Fake, data: object, hints: str) -> Encoded:
    """Call a fake agent with its input, validated like that of a typed agent, and return its result as JSON data."""
    return encode(fake(read_input(data, hints, _input_type(fake))), Use.RESULT)


def describe_fake(agents: Mapping[str, Fake], type_: str) -> dict[str, Any]:
    """Return the description and the input schema that a real agent with this function's signature would publish."""
    if type_ not in agents:
        raise Failed(f"there is no agent {type_!r}: pass a function for it in `agents`")
    fake = agents[type_]
    return {"description": inspect.getdoc(fake) or "", "input": json_schema(_input_type(fake)) or None}


def _input_type(fake: Fake) -> Any:
    try:
        parameter = next(iter(read_signature(fake).parameters.values()))
    except (ValueError, StopIteration):  # some built-in functions have no signature
        return Any
    if parameter.annotation is parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"input": parameter.annotation})
    return get_type_hints(holder, getattr(find_definition(fake), "__globals__", {}), include_extras=True)["input"]
