"""A test that is marked `covered_by` names tests that exist, and that CI never skips."""

import ast

import pytest

from tests.code.sources import Source, modules


def markers(nodes):
    """Return the names of the markers in `nodes`, without those that apply to single cases."""
    for node in nodes:
        match node:
            case ast.List(elts=each) | ast.Tuple(elts=each):
                yield from markers(each)
            case ast.Call(func=marker):
                yield from markers([marker])
            case ast.Attribute(attr=name):
                yield name


def always_run(source):
    body = source.tree.body
    shared = [
        node.value for node in body if isinstance(node, ast.Assign) and ast.unparse(node.targets) == "pytestmark"
    ]
    for node in body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            names = set(markers([*shared, *node.decorator_list]))
            if "soak" not in names and ("covered_by" not in names or "smoke" in names):
                yield f"{source.path}::{node.name}"


def faults(sources):
    by_path = {source.path: source for source in sources}
    for source in sources:
        for node in ast.walk(source.tree) if "covered_by" in source.text else ():
            if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "covered_by":
                for test in [ast.literal_eval(argument) for argument in node.args] or ["nothing"]:
                    other = by_path.get(test.partition("::")[0])
                    if other is None or test not in always_run(other):
                        yield f"{source.path}:{node.lineno}: {test}"


def test_named_tests_always_run():
    assert list(faults(modules("tests"))) == []


@pytest.mark.parametrize(
    ("other", "found"),
    [
        ("def test_b(): ...", False),
        ("@mark.parametrize('x', [1, param(2, marks=mark.soak)])\ndef test_b(x): ...", False),
        ("def test_renamed(): ...", True),
        ("@mark.soak\ndef test_b(): ...", True),
        ("pytestmark = [mark.long, mark.soak]\ndef test_b(): ...", True),
        ("@mark.covered_by('b.py::test_c')\ndef test_b(): ...\ndef test_c(): ...", True),
    ],
)
def test_missing_or_optional_test_is_found(other, found):
    sources = [Source("a.py", "@mark.covered_by('b.py::test_b')\ndef test_a(): ..."), Source("b.py", other)]
    assert list(faults(sources)) == ["a.py:1: b.py::test_b"] * found
