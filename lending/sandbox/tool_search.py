"""Resolves a command name to the program that the user's shell would run.

A version manager's shim does not work in the sandbox, because the shim reads the manager's settings and writes to the
manager's directory. The manager is therefore queried once, and the pool uses the program that the manager selects.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from lending.sandbox.sandbox import is_below
from lending.sandbox.system import SYSTEM
from lending.sandbox.tools import interpreter_of
from wire.errors import UsageError

ASK_S = 30.0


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
        raise UsageError(f"--tool {name}: not found on your PATH. Specify its path, or install it")
    program = Path(found).absolute()
    if manager := _manager(program):
        program = Path(ask_program(manager, "which", program.name)[0])
        if not program.is_absolute() or not program.is_file():
            raise UsageError(f"--tool {name}: {manager} could not locate it. Specify its path")
    return str(program.parent.resolve() / program.name)  # fnm's directory link lasts only as long as the shell


def _manager(program: Path) -> str:
    """Return the version manager's path if `program` is a shim, or "". Each such manager supports `which NAME`."""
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


def ask_program(*command: str) -> list[str]:
    """Run a program, and return the lines that it prints. Raises UsageError."""
    try:
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASK_S)
    except OSError as error:
        raise UsageError(f"failed to run {command[0]}: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise UsageError(f"{command[0]} timed out") from None
    if ran.returncode or not ran.stdout.strip():
        raise UsageError(f"{command[0]} failed: {ran.stderr.decode(errors='replace').strip()[-300:]}")
    return os.fsdecode(ran.stdout).splitlines()
