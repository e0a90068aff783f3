"""A node imports modules without their docstrings, and the modules behave as before."""

from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

from mesh.runtime.docstrings import OMITTED, omit_docstrings

SOURCE = '''
"""Of the module."""

class Shape:
    """Of a class."""

    async def area(self):
        """Of a method."""
        assert self is None, "checked"

class Label:
    """also a value"""

    text = "also a value"

def repeat():
    """also a value"""
    return "also a value"

texts = [list("first" for _ in "a"), (lambda: "second")()]
'''


def load(path: Path) -> dict:
    names = {"__name__": "shapes"}
    exec(SourceFileLoader("shapes", str(path)).get_code("shapes"), names)
    return names


def restore_loader_afterwards(patch: pytest.MonkeyPatch) -> None:
    for name in ("get_code", "exec_module"):
        patch.setattr(SourceFileLoader, name, getattr(SourceFileLoader, name))


@pytest.mark.parametrize(("name", "kept"), [("mesh.shapes", {}), ("library.shapes", {"by": int})])
def test_only_the_functions_of_listed_packages_lose_their_annotations(tmp_path, monkeypatch, name, kept):
    (path := tmp_path / "shapes.py").write_text("class Shape:\n    size: int\n    def grow(self, by: int): ...\n")
    restore_loader_afterwards(monkeypatch)
    omit_docstrings()
    spec = spec_from_file_location(name, path)
    spec.loader.exec_module(module := module_from_spec(spec))
    assert (module.Shape.__annotations__, module.Shape.grow.__annotations__) == ({"size": int}, kept)


def test_only_docstrings_are_removed_and_cached_bytecode_keeps_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (path := tmp_path / "shapes.py").write_text(SOURCE)
    monkeypatch.setattr("sys.dont_write_bytecode", False)
    with monkeypatch.context() as patch:
        restore_loader_afterwards(patch)
        omit_docstrings()
        names = load(path)
    shape = names["Shape"]
    assert [names["__doc__"], shape.__doc__, shape.area.__doc__] == [OMITTED] * 3
    assert [names["Label"].text, names["repeat"]()] == ["also a value"] * 2
    assert names["texts"] == [["first"], "second"]
    with pytest.raises(AssertionError, match="checked"):
        shape().area().send(None)
    assert load(path)["Shape"].area.__doc__ == "Of a method."
