"""A node imports modules without their docstrings, and the modules behave as before."""

from importlib.machinery import SourceFileLoader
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


def test_only_docstrings_are_removed_and_cached_bytecode_keeps_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (path := tmp_path / "shapes.py").write_text(SOURCE)
    monkeypatch.setattr("sys.dont_write_bytecode", False)
    with monkeypatch.context() as patch:
        patch.setattr(SourceFileLoader, "get_code", SourceFileLoader.get_code)  # restores it afterwards
        omit_docstrings()
        names = load(path)
    shape = names["Shape"]
    assert [names["__doc__"], shape.__doc__, shape.area.__doc__] == [OMITTED] * 3
    assert [names["Label"].text, names["repeat"]()] == ["also a value"] * 2
    assert names["texts"] == [["first"], "second"]
    with pytest.raises(AssertionError, match="checked"):
        shape().area().send(None)
    assert load(path)["Shape"].area.__doc__ == "Of a method."
