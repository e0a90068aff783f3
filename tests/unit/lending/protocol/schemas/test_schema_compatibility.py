"""Which changes of a schema are compatible, and which inputs fit a schema. pydantic generates the schemas."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Annotated, Any, Literal

import pytest
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, create_model

from lending.protocol.schemas.compatibility import is_compatible
from lending.protocol.schemas.inputs import UNCHECKED, input_problems


def model(name: str = "Request", extra: Any = None, **fields: Any) -> Any:
    return create_model(name, __config__=ConfigDict(extra=extra), **fields)


def text(input: Any = Any, output: Any = Any, description: str = "") -> bytes:
    schemas = {"input": TypeAdapter(input).json_schema(), "output": TypeAdapter(output).json_schema()}
    return json.dumps({"description": description, **schemas}).encode()


class Tree(BaseModel):
    children: list[Tree] | None = None


class LabeledTree(BaseModel):
    children: list[LabeledTree] | None = None
    label: str = ""


@pytest.mark.parametrize(
    ("old", "new", "as_input", "as_result"),
    [
        (model(a=int), model("Other", a=Annotated[int, Field(description="Cents.")]), True, True),
        (model(a=int), model(a=int, b=(str, "")), True, True),
        (model(a=int), model(a=int, b=str), False, True),
        (model(a=int), model(a=(int, 0)), True, False),
        (model(a=(int, 0)), model(a=(int, 1)), False, True),
        (model(a=(int | None, None)), model(a=(int | None, 1)), False, True),
        (model(a=(int, 0)), model(b=(int, 0)), False, False),
        (model(title=(int, 0), b=int), model(b=int), False, False),
        (model(a=int), model(a=str), False, False),
        (model(a=int), model(a=int, extra="forbid"), False, True),
        (model(a=int, extra="forbid"), model(a=int, b=(int, 0), extra="forbid"), True, False),
        (list[model(a=int)], list[model(a=int, b=(int, 0))], True, True),
        (list[model(a=int)], list[model(b=int)], False, False),
        (model(a=int) | None, model(b=int) | None, False, False),
        (tuple[model(a=int)], tuple[model(a=str)], False, False),
        (dict[str, int], dict[str, str], False, False),
        (dict[str, str], model(a=(int, 0)), False, False),
        (dict[str, int], model(a=str, extra="forbid"), False, False),
        (model(a=(list[int], Field(default_factory=list))), model(a=(list[int], [1])), False, True),
        (Tree, LabeledTree, True, True),
        (int, int | None, True, False),
        (int, float, True, False),
        (int, Any, True, False),
        (str, datetime, False, True),
        (Literal["a"], Literal["a", "b"], True, False),
        (Annotated[int, Field(le=5)], Annotated[int, Field(le=9)], True, False),
        (int, Annotated[int, Field(ge=0)], False, True),
    ],
)
def test_compatible_changes(old, new, as_input, as_result):
    assert is_compatible(text(old), text(new, description="New.")) is as_input
    assert is_compatible(text(output=old), text(output=new)) is as_result


def test_unsupported_or_expensive_schemas_are_incompatible():
    def nested(leaf: str) -> bytes:
        levels = {str(n): {"anyOf": [{"$ref": f"#/$defs/{n + 1}"}] * 2} for n in range(40)}
        return json.dumps({"input": {"$ref": "#/$defs/0", "$defs": {**levels, "40": {"type": leaf}}}}).encode()

    assert not is_compatible(nested("string"), nested("integer"))
    assert not is_compatible(b'{"input": {"$ref": "#/a"}}', b'{"input": {"$ref": "#/b"}}')
    assert not is_compatible(text(int), b"")


@pytest.mark.parametrize(
    "annotation", [int, float, bool, str, datetime, list[int], Annotated[int, Field(le=5)] | None]
)
@pytest.mark.parametrize("value", [7, "7", 1, 0.5, "0.5", True, "yes", "x", None, ["1"], "2027-01-31T10:00:00Z"])
def test_an_input_is_judged_as_pydantic_judges_it(annotation, value):
    data, is_valid = json.dumps(value).encode(), True
    try:
        TypeAdapter(annotation).validate_json(data)
    except ValidationError:
        is_valid = False
    assert (not input_problems(text(annotation), data, raw=False)) is is_valid


def test_ignored_fields_and_unchecked_inputs_are_problems():
    schema = text(model(lines=list[model("Line", sku=str) | None], tags=(dict[str, int], {})))
    data = b'{"lines": [{"sku": "a", "dry\\u001b\\nrun": true}], "tags": {"x": 1}}'
    assert input_problems(schema, data, raw=False) == ["lines.0.dry\\x1b run would be ignored"]
    assert input_problems(schema, data, raw=True) == ["expected an object"]
    assert input_problems(schema, None, raw=False) == [UNCHECKED]
