"""Finds the files that a closed sandbox must expose to run a program that is not in the system directories.

A pool specifies each tool by its path. The other required files are inferred from the surrounding directories,
without running any program:

- If a program is in the `bin` directory of a dedicated installation, such as a Rust toolchain, a pyenv Python or an
  nvm Node.js, the installation's code directories are exposed too. Its `etc`, its rc files and its parent directories
  stay hidden, because package managers store tokens there.
- A venv's `activate` scripts also stay hidden, because people add API keys to them.
- If a program is in a shared directory, such as ~/.local/bin or ~/.cargo/bin, only the program itself is exposed.
- The same rules apply to a symlink's target, a script's interpreter and a venv's Python.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from lending.sandbox.sandbox import is_below
from lending.sandbox.system import SYSTEM
from zenmesh.common.directories import user_home

_MARKS = (  # paths that identify an installation whose directory name has no version
    "lib/rustlib", "lib/python*/os.py", "pyvenv.cfg", "conda-meta", "include/node", "src/runtime", "lib/modules",
    "Cellar",
)  # fmt: skip
_VERSION = re.compile(r"\d+\.\d+")
_CODE = (
    "bin", "lib", "lib64", "libexec", "include", "share",
    "pyvenv.cfg",
    "ssl/cacert.pem", "ssl/cert.pem", "*-linux-gnu", "compiler_compat",  # conda
    "conf/security", "conf/*.properties", "jmods", "jre", "release",  # Java
    "boot", "conf/logging",  # Maven
    "Cellar", "opt",  # Homebrew
)  # fmt: skip
_GO = ("VERSION", "api", "go.env", "misc", "pkg", "src")
_ACTIVATES = re.compile(r"activate|^\.env", re.IGNORECASE)  # also `postactivate` of virtualenvwrapper
_LINKS = Path("/run/tools")
_FIRST_LINE = re.compile(rb"#![ \t]*(?:\S*/env[ \t]+(?:-S[ \t]+)?)?([^\r\n\0]+)")
_VENV_HOME = re.compile(r"^home *= *(/.*)$", re.MULTILINE)


@dataclass(slots=True)
class ToolMounts:
    """The mounts that tools need in the sandbox. `links` maps each symlink to create to its target."""

    readable: list[str] = field(default_factory=list)
    links: dict[Path, Path] = field(default_factory=dict)
    path: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    # The installations and individual files in `readable`, for display to the user.
    places: list[str] = field(default_factory=list)


def needs_of(tools: Iterable[str], readable: Iterable[str] = ()) -> ToolMounts:
    """Return the mounts that the sandbox needs to run `tools`.

    If several tools provide a program with the same name, the tool that is listed first takes precedence.
    """
    needs = ToolMounts()
    seen: set[Path] = set()
    of_system: list[Path] = []  # their directories come last, or all of the system would shadow later tools
    for tool in map(Path, tools):
        _add(tool, needs, seen)
        if str(tool.parent) in os.defpath.split(os.pathsep):
            of_system.append(tool)
        else:
            shadowed = {_LINKS / one.name: one for one in of_system if (tool.parent / one.name).exists()}
            needs.links |= shadowed
            needs.path += [str(_LINKS), str(tool.parent)] if shadowed else [str(tool.parent)]
        if (tool.parent / "java").exists() and (tool.parent.parent / "release").exists():
            needs.variables.setdefault("JAVA_HOME", str(tool.parent.parent))
    if home := rustup_home(readable):  # rustup would look in the agent's home
        needs.variables["RUSTUP_HOME"] = home
    needs.places = list(dict.fromkeys(needs.places))
    return needs


def is_environment(directory: str | Path) -> bool:
    """Return True for a venv or conda environment, which may contain a project's private packages."""
    return any(os.path.exists(Path(directory, mark)) for mark in ("pyvenv.cfg", "conda-meta"))


def activation_scripts(readable: Iterable[str]) -> Iterator[Path]:
    """Yield the activation scripts and `.env` files of each directory in `readable` that is a venv's `bin`."""
    for directory in map(Path, readable):
        if directory.name == "bin" and os.path.exists(directory.with_name("pyvenv.cfg")):
            with suppress(OSError):
                yield from (directory / name for name in os.listdir(directory) if _ACTIVATES.search(name))


def rustup_home(paths: Iterable[str]) -> str:
    """Return the first of `paths` that is a rustup home directory, or ""."""
    marks = ("toolchains", "settings.toml")
    return next((path for path in paths if all(os.path.exists(f"{path}/{mark}") for mark in marks)), "")


def interpreter_of(program: str | Path) -> list[str]:
    """Return the interpreter and arguments from a script's `#!` line, without `env`."""
    try:
        with open(program, "rb") as file:
            line = _FIRST_LINE.match(file.read(256))
    except OSError:
        return []
    return os.fsdecode(line[1]).split() if line else []


def _add(program: Path, needs: ToolMounts, seen: set[Path]) -> None:
    if program in seen or not program.exists():
        return
    seen.add(program)
    if not is_below(program, SYSTEM):
        if parts := list(_installation(program)):
            needs.readable += map(str, parts)
            needs.places.append(str(parts[0] if parts[0].name == "node_modules" else parts[0].parent))
        elif program.is_symlink():  # keep it a link, because programs find their files through its target
            needs.links[program] = program.resolve()
        else:
            needs.readable.append(str(program))
            needs.places.append(str(program))
    for other in _leads_to(program):
        _add(other, needs, seen)


def _leads_to(program: Path) -> Iterator[Path]:
    if program.is_symlink():
        yield Path(os.path.normpath(program.parent / program.readlink()))
    yield program.resolve()
    yield from (Path(word) for word in interpreter_of(program)[:1] if os.path.isabs(word))
    with suppress(OSError, UnicodeDecodeError):
        if home := _VENV_HOME.search((program.parent.parent / "pyvenv.cfg").read_text()):
            yield Path(home[1].strip(), "python3")
        # If the interpreter's path is long, uv and pip start it through an `sh` script.
        yield program.parent / "python"


def _installation(program: Path) -> Iterator[Path]:
    """Yield the paths that the sandbox must expose from the installation that contains `program`.

    Nothing is yielded if the program is in a shared directory such as ~/.local/bin.
    """
    if packages := [folder for folder in program.parents if folder.name == "node_modules"]:
        yield packages[-1]
        return
    top = program.parent.parent
    if program.parent.name not in ("bin", "condabin") or top.name == ".local" or is_below(user_home(), [top]):
        return
    if _VERSION.search(top.name) or any(any(top.glob(mark)) for mark in _MARKS):
        yield program.parent
        for pattern in (*_CODE, *(_GO if (top / "src/runtime").is_dir() else ())):
            yield from sorted(top.glob(pattern))
