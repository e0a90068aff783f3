"""Each command that `project`, `lend` and `doctor` advise is accepted as it is printed."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from frontends.cli.lending.lend_program import find_preset
from lending.gateway.mirrors.names import PYPI, pypi_files
from tests.docs.test_commands_in_docs import all_commands
from tests.support.commands import command, machine
from tests.support.documents import ROOT
from wire.errors import UsageError
from zenmesh.coding.presets import PRESETS

pytestmark = pytest.mark.long

SOURCES = (
    *("frontends/coding/cli/project/*.py", "frontends/cli/lending/lend*.py", "frontends/cli/maintenance/doctor*.py"),
    *("lending/sandbox/**/*.py", "lending/gateway/*.py", "zenmesh/coding/images/*.py", "bootstrap/daemon/pools.py"),
    "frontends/coding/cli/lend_project.py",
)
ADVICE = re.compile(r"`zenmesh ([^`]+)`")


def texts_in(node: ast.AST) -> Iterator[str]:
    """Yield the strings of a module without its docstrings. Each value that is filled in becomes 1."""
    match node:
        case ast.Constant(str(text)):
            yield text
        case ast.JoinedStr(parts):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "1" for part in parts)
        case ast.Expr(ast.Constant()):
            pass
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts_in(child)


def test_every_command_suggested_in_messages_parses():
    modules = [ast.parse(file.read_text()) for pattern in SOURCES for file in ROOT.glob(pattern)]
    lines = {line for module in modules for text in texts_in(module) for line in ADVICE.findall(text)}
    assert len(lines) > 20
    for line in lines:
        words, parser = shlex.split(re.sub(r"\bN\b", "1", line)), all_commands()
        while words and words[0] in getattr(parser, "commands", ()):
            parser = parser.commands[words.pop(0)]
        assert not words or not hasattr(parser, "commands"), line
        if words:  # else the message only names the command
            parser.make_context(line, words)


@pytest.mark.sandbox
def test_lend_accepts_options_suggested_by_init_and_keeps_existing_ones(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    monkeypatch.setattr("frontends.cli.lending.lend_change.missing_programs", str)
    monkeypatch.chdir(tmp_path)
    Path("requirements.txt").touch()
    Path(".devcontainer.json").write_text(json.dumps({"image": "localhost:5000/dev/python:3"}))
    assert command("lend", "x", "--allow-host", "old.test", "--", "sh").code == 0
    (line,) = ADVICE.findall(command("project", "init", "--image", "--dry-run").err)
    assert command(*shlex.split(line.replace("TYPE", "x"))).code == 0
    (pool,) = home.config().agents
    assert pool.allow_hosts == ("old.test", PYPI, pypi_files())
    assert pool.images == ("localhost:5000/dev/python",)


@pytest.mark.sandbox
@pytest.mark.long
def test_lend_uses_the_users_index_once_its_host_is_allowed(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    monkeypatch.setenv("UV_DEFAULT_INDEX", "https://me:secret@mirror.test/simple/")
    assert "your package index" in command("lend", "x", "--allow-host", PYPI, "--", "sh").err
    assert home.config().agents[0].indexes == ()
    command("lend", "x", "--add-host", "mirror.test")
    assert home.config().agents[0].indexes == ("pypi=https://mirror.test/simple/",)
    command("lend", "x", "--index", "")
    command("lend", "x", "--add-host", "other.test")
    assert home.config().agents[0].indexes == ()


def test_npm_placeholder_is_reported_as_such(tmp_path, monkeypatch):
    (tmp_path / "opencode").write_text("echo the install script has not run\n")
    (tmp_path / "opencode").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UsageError, match="--allow-scripts=opencode-ai"):
        find_preset(PRESETS["opencode"])
