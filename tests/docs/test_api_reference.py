"""The API reference and the published schemas match the types of the operations."""

from __future__ import annotations

import json
import re

import jsonschema
import pytest

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from mesh.api.routes import OPERATIONS
from tests.support.api_page import inherit
from tests.support.api_reference import ROOT, api_objects, generated, other_objects
from zenmesh.results import RESULTS


def test_every_operation_has_a_typed_result() -> None:
    assert sorted(RESULTS) == sorted(OPERATIONS)


def test_every_object_and_field_has_a_description() -> None:
    missing = []
    for schema in api_objects():
        parts = {"": schema} | {f".{field}": rule for field, rule in schema["properties"].items()}
        missing += [schema["title"] + name for name, part in parts.items() if not part.get("description")]
    assert not missing, (
        f"no description for {', '.join(missing)}. Add a docstring to the class, or on the line below the field. "
        "Explain its purpose, its unit and what null means. Then run: python -m tests.support.api_reference"
    )


def test_every_field_of_a_command_or_web_operation_has_a_description() -> None:
    missing = {
        f"{schema['title']}.{field}"
        for schema in other_objects()
        for field, rule in schema["properties"].items()
        if rule.get("description", "") in ("", "any JSON value")
    }
    assert not missing, (
        f"no description for {', '.join(sorted(missing))}. Add a docstring on the line below the field, or write "
        '`field=(TYPE, "Description.")` in command_results.py. Then run: python -m tests.support.api_reference'
    )


def test_the_python_reference_covers_the_stable_names() -> None:
    stability = (ROOT / "docs/reference/stability.md").read_text()
    modules = re.findall(r"^\| `(zenmesh\.[\w.]+)` \|", stability, re.MULTILINE)
    listed = re.findall(r"^::: (\S+)", (ROOT / "docs/reference/python-api.md").read_text(), re.MULTILINE)
    covered = {*listed, *(name.rpartition(".")[0] for name in listed)}
    missing = sorted({*modules, *(f"zenmesh.{name}" for name in zenmesh.__all__)} - covered)
    assert not missing, f"add `::: NAME` lines for {missing} to docs/reference/python-api.md"


@pytest.mark.matrix
@pytest.mark.parametrize("name", sorted(path.name for path in (ROOT / "bootstrap/schemas").iterdir()))
def test_a_published_schema_is_a_valid_json_schema(name: str) -> None:
    jsonschema.Draft202012Validator.check_schema(json.loads((ROOT / "bootstrap/schemas" / name).read_text()))


def test_the_generated_files_are_current() -> None:
    stale = [path.name for path, text in generated().items() if not path.exists() or path.read_text() != text]
    assert not stale, "run: python -m tests.support.api_reference"
    assert set((ROOT / "bootstrap/schemas").iterdir()) <= set(generated()), "no schema is written by hand"


def test_a_table_that_extends_another_names_every_difference() -> None:
    base = dict.fromkeys("abcdef", "string")
    tables = inherit({"Base": base, "Other": dict.fromkeys("abcd", "string") | {"e": "integer", "g": "string"}})
    assert tables["Base"] == ("", base)
    assert tables["Other"] == ("the fields of Base except `e`, `f`", {"e": "integer", "g": "string"})
