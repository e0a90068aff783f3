"""Every command, option, operation, setting and Python name that a release has documented still exists."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import subprocess
import sys
from contextlib import suppress
from functools import cache, reduce
from pathlib import Path
from pkgutil import resolve_name

import pytest
from typer.main import get_command

import lending.protocol.application  # noqa: F401  it registers the operations on tasks
from bootstrap.home.config import FIELDS, POOL_FIELDS
from frontends.cli.main import build
from mesh.api.routes import OPERATIONS
from tests.code.sources import ROOT

pytestmark = pytest.mark.long


def documented(kind: str) -> dict[str, list[str]]:
    """Return the snapshot's names of one kind, each with its members."""
    text = Path(__file__).with_name("documented_names.txt").read_text()
    return {name: members.split() for name, members in re.findall(rf"(?m)^{kind} (.+?):(.*)", text)}


@cache
def command_line():
    return get_command(build())


def options_of(command: str) -> list[str]:
    found = reduce(lambda group, word: group.commands[word], command.split(), command_line())
    return [option for one in found.params for option in (*one.opts, *one.secondary_opts)]


def attributes_of(name: str) -> list[str]:
    """Return the attributes of a class, including those that its instances set."""
    cls = resolve_name(name)
    found = dir(cls)
    for base in cls.__mro__:
        found += inspect.get_annotations(base)
        with suppress(OSError, TypeError):  # a built-in or generated class has no source
            found += re.findall(r"self\.(\w+)(?:: [^=\n]+)? = ", inspect.getsource(base))
    return found


def definitions_of(adapter: str) -> list[str]:
    """Return the functions and classes of an adapter. It cannot be imported without its framework."""
    tree = ast.parse((ROOT / f"zenmesh/contrib/{adapter}.py").read_text())
    return [node.name for node in tree.body if hasattr(node, "name")]


MEMBERS = {
    "command": options_of,
    "operation": lambda name: [field.name for field in dataclasses.fields(OPERATIONS[name])],
    "settings": {"node": FIELDS, "pool": POOL_FIELDS}.get,
    "class": attributes_of,
    "function": lambda name: inspect.signature(resolve_name(name)).parameters,
    "adapter": definitions_of,
}


@pytest.mark.parametrize("kind", MEMBERS)
def test_documented_names_exist(kind: str) -> None:
    assert documented(kind)
    missing = {name: set(members) - {"*", *MEMBERS[kind](name)} for name, members in documented(kind).items()}
    assert {name: members for name, members in missing.items() if members} == {}


def test_a_star_import_provides_the_documented_classes() -> None:
    for module, _, name in (one.rpartition(".") for one in documented("class")):
        assert name in getattr(resolve_name(module), "__all__", [name]), module


def test_positional_parameters_keep_their_order() -> None:
    for name, members in documented("function").items():
        expected = members[: members.index("*")] if "*" in members else members
        parameters = inspect.signature(resolve_name(name)).parameters.values()
        positional = [one.name for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD and one.name != "self"]
        assert positional[: len(expected)] == expected, name


def test_the_decorator_that_errors_recommend_needs_no_other_import() -> None:
    subprocess.run([sys.executable, "-c", "import zenmesh; zenmesh.contrib.not_stored"], check=True)
