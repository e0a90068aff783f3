"""`lend --tool`: find the program that a name starts in the person's shell, and try it in the sandbox.

A version manager's shim needs the manager's settings and writes to its directory. So the manager is asked once, and
the pool gets the program that it chose.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from bootstrap.home.config import Config
from bootstrap.home.home import Home
from frontends.cli.lending.lend_program import ask_program
from frontends.cli.lending.lend_trial import MISSING, run_in_sandbox
from mesh.agents.sandbox.sandbox import is_below, wants_closed
from mesh.agents.sandbox.system import SYSTEM
from mesh.agents.sandbox.tools import interpreter_of, rustup_home
from mesh.protocol.agent_io import Pool
from wire.errors import UsageError

TRY_S = 30.0
_ASKS_VERSION = '"$0" --version || "$0" version || "$0" -version'
_TOKEN_FILES = ("credentials.toml", "credentials", ".npmrc", "etc/npmrc", ".pypirc", ".netrc", "settings.xml")


def find_tools(names: Iterable[str]) -> list[str]:
    """Return the paths of these programs, and of the interpreters that their `#!` lines name. Raises UsageError."""
    found: list[str] = []
    for name in names:
        found.append(program := _find(name))
        for word in interpreter_of(program)[:1]:
            if "/" not in word and shutil.which(word) and not is_below(Path(other := _find(word)), SYSTEM):
                found.append(other)
    return list(dict.fromkeys(found))


def _find(name: str) -> str:
    found = shutil.which(os.path.expanduser(name))
    if found is None:
        raise UsageError(f"--tool {name}: there is no such program on your PATH. Name its path, or install it")
    program = Path(found).absolute()
    if manager := _manager(program):
        program = Path(ask_program(manager, "which", program.name)[0])
        if not program.is_absolute() or not program.is_file():
            raise UsageError(f"--tool {name}: {manager} does not say where it is. Name its path")
    return str(program.parent.resolve() / program.name)  # fnm's directory link lasts only as long as the shell


def _manager(program: Path) -> str:
    """Return the version manager if `program` is its shim, else "". All these managers support `which NAME`."""
    real, rustup = program.resolve(), program.with_name("rustup")
    if program != rustup and rustup.exists() and real.samefile(rustup):
        return str(rustup)
    if real.name == "volta-shim":
        return str(real.with_name("volta"))
    if program.parent.name != "shims":
        return ""
    if real.name == "mise":
        return str(real)
    top = program.parent.parent  # ~/.pyenv, ~/.rbenv, ~/.asdf and their like
    name = top.name.lstrip(".")
    return shutil.which(name, path=f"{top / 'bin'}{os.pathsep}{os.environ.get('PATH', '')}") or ""


def try_tools(home: Home, config: Config, pool: Pool) -> Iterator[str]:
    """Ask each tool for its version in the sandbox, and yield warnings. Raises UsageError if one cannot start."""
    for tool in map(os.path.expanduser, pool.tools if wants_closed(pool) else ()):
        name = os.path.basename(tool)
        found = run_in_sandbox(home, config, pool, ("/bin/sh", "-c", 'command -v "$0"', name), TRY_S).output.strip()
        if found and os.path.realpath(found) != os.path.realpath(tool):
            yield f"in the sandbox, {name} is {found} and not {tool}: name the tool that should win first"
        ran = run_in_sandbox(home, config, pool, ("/bin/sh", "-c", _ASKS_VERSION, tool), TRY_S)
        if ran.status in (126, 127) or (ran.status and MISSING.search(ran.errors)):
            advice = "If it needs another program, add --tool NAME; if it needs more files, add --read PATH"
            raise UsageError(f"--tool {name} does not work in the sandbox: {ran.complaint}. {advice}")
        if ran.status != 0:
            yield f"{name} starts in the sandbox, but does not tell its version: {ran.complaint}"


def read_warnings(paths: Sequence[str]) -> Iterator[str]:
    """Warn of `--read` directories that hold tokens, or hold shims or a rustup that may fail in the sandbox."""
    for path in map(Path, paths):
        if any(os.path.exists(path / name) for name in ("rustup", "bin/rustup")) and not rustup_home(paths):
            yield f"--read {path}: rustup finds no toolchain in the sandbox. Use --tool cargo"
        elif path.name == "shims" or os.path.isdir(path / "shims"):
            yield f"--read {path}: shims may not work in the sandbox. --tool NAME finds the program behind one"
        for file in (path / name for name in _TOKEN_FILES if os.path.isfile(path / name)):
            yield f"--read {path}: borrowers can read {file}, which may hold a token. --tool NAME shows only code"
