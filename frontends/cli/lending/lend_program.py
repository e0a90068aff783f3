"""Locate the program to be lent, and the paths that it needs to read in a closed sandbox.

The node may run with a different PATH and working directory than the user's shell, so all paths are made absolute.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bootstrap.system.agents import installed_command
from lending.sandbox.processes import obstacle, script_of
from lending.sandbox.sandbox import is_below
from lending.sandbox.system import SYSTEM
from lending.sandbox.tool_search import ask_program
from lending.sandbox.tools import interpreter_of
from wire.errors import UsageError
from zenmesh.coding.presets.preset import Preset
from zenmesh.common.directories import absolute_path

_PYTHON = re.compile(r"(python|pypy)[\d.]*")
# Scripts that make an interpreter print its real paths, because PATH may resolve to a pyenv, asdf or Volta shim.
_ASK_PYTHON = """
import site, sys
venv = [sys.prefix + name for name in ("/bin", "/pyvenv.cfg") if sys.prefix != sys.base_prefix]
print(sys.executable, *venv, sys.base_prefix + "/lib", *site.getsitepackages(), sep="\\n")
"""


@dataclass(frozen=True, slots=True)
class Found:
    """A command with absolute paths, and the non-system paths that its sandbox must expose."""

    command: list[str]
    readable: list[str]


def find_preset(preset: Preset) -> Found:
    """Locate the coding agent for a preset.

    Raises UsageError if a required program is missing. The error message explains how to install the program.
    """
    if installed := installed_command(preset):
        return find_command(installed)
    program = shutil.which(preset.command[0])
    if program is None or interpreter_of(program)[:1] == ["node"]:
        version = ask_program("node", "--version")[0] if shutil.which("node") else ""
        if int(re.sub(r"\D", "", version.partition(".")[0]) or 0) < preset.node:
            have = f"{version} is installed" if version else "it is not installed"
            raise UsageError(
                f"{preset.command[0]} requires Node.js {preset.node} or newer, but {have}. Install it (with nvm:"
                f" `nvm install --lts`), then run {_install(preset)}. Alternatively, add --install to download both"
            )
    if program is None:
        raise UsageError(
            f"{preset.command[0]} is not installed or not on PATH: run {_install(preset)}, or add --install"
        )
    if _is_placeholder(program):
        raise UsageError(
            f"{program} is only a placeholder, because npm has not run its install script: "
            f"run {_install(preset, f'--allow-scripts={preset.package}')}, or add --install"
        )
    return find_command(preset.command)


def _is_placeholder(program: str) -> bool:
    """Return True if the program is a text file without a #! line, which cannot be executed."""
    with suppress(OSError), open(program, "rb") as file:
        beginning = file.read(1024)
        return not beginning.startswith(b"#!") and b"\0" not in beginning
    return False


def _install(preset: Preset, *options: str) -> str:
    return f"`npm install -g {' '.join([*options, preset.package])}@{preset.version}`"


def find_command(given: Sequence[str], *, scripts: Path | None = None) -> Found:
    """Resolve a command's program and script to absolute paths. Raises UsageError.

    The script is looked up first in the current directory, and then in the directory given by `scripts`. If `scripts`
    is None, the lookup is skipped. Use this when the borrower will send the script.
    """
    command = list(given)
    if scripts and (place := script_of(command)) is not None:
        kept = scripts / command[place]
        command[place] = absolute_path(
            str(kept) if kept.exists() and not os.path.exists(given[place]) else given[place]
        )
        if not os.path.exists(command[place]):
            raise UsageError(
                f"file not found: {given[place]}. If this file will be provided by the borrower, add --runs-code"
            )
    if problem := obstacle(*command):
        raise UsageError(problem)
    command[0] = os.path.abspath(shutil.which(command[0]) or command[0])
    needs = []
    if not _is_runtime(command[0]) and (interpreter := interpreter_of(command[0])):
        command[0] = os.path.realpath(command[0])
        needs += _package_of(command[0])
        command = [shutil.which(interpreter[0]) or interpreter[0], *interpreter[1:], *command]
    elif (place := script_of(command)) and os.path.isabs(command[place]):
        needs += _package_of(command[place])
    command[0], *installed = _installation(command[0])
    known = (*SYSTEM, *([str(scripts)] if scripts else []))
    paths = sorted({Path(path) for path in (*needs, *installed) if os.path.exists(path)})
    return Found(
        command, [str(path) for path in paths if not (is_below(path, known) or is_below(path.parent, paths))]
    )


def _is_runtime(program: str) -> bool:
    return os.path.basename(program) == "node" or _PYTHON.fullmatch(os.path.basename(program)) is not None


def _package_of(script: str) -> list[str]:
    """Return the paths that a script needs: the script itself and its `node_modules` directories.

    The directory that contains the script is not included, because it may contain private files.
    """
    path = Path(script)
    around = [folder for folder in path.parents if folder.name == "node_modules"]
    beside = [folder / "node_modules" for folder in path.parents if path.suffix in (".js", ".mjs", ".cjs", ".ts")]
    return [script, *map(str, around or beside)]


def _installation(program: str) -> list[str]:
    """Return the resolved path of a program, followed by the other paths of its installation that it needs."""
    name, needs = os.path.basename(program), []
    if _PYTHON.fullmatch(name):
        program, *needs = ask_program(program, "-I", "-c", _ASK_PYTHON)
    elif name == "node":
        program = ask_program(program, "-p", "process.execPath")[0]
        needs = [os.path.dirname(program), os.path.normpath(f"{program}/../../lib")]  # with npm and npx
    real = Path(os.path.realpath(program))
    if not is_below(Path(program), (*SYSTEM, *needs)):
        if real.name != os.path.basename(program) and is_below(real, SYSTEM):
            # BusyBox and Nix's coreutils dispatch on the symlink's name, so keep the symlink.
            return [program, *needs]
        program = str(real)
    link = program
    while os.path.islink(link):  # every symlink in the chain must exist in the sandbox
        link = os.path.normpath(os.path.join(os.path.dirname(link), os.readlink(link)))
        needs.append(link)
    return [program, str(real), *needs]
