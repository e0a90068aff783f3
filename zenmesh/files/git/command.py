"""Builds the command line of every git that zenmesh starts outside of a sandbox.

A user's working tree has files that an agent wrote, and her settings can make git start them. So hooks, the file
system monitor, and the drivers for diffs and merges are off. Her filters stay on, since a commit without Git LFS or
git-crypt would be wrong. A filter is off only while a file that it names has uncommitted changes. A program
that logs in is refused then.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zenmesh._manifest import shown
from zenmesh.files.trees.errors import DirectoryError

_ALWAYS = {"core.fsmonitor": "", "log.showSignature": "false", "maintenance.auto": "false"}
_NO_HOOKS = {"core.hooksPath": os.devnull}
_TEXT_MERGE = "git merge-file --marker-size=%L %A %O %B"
_NAMED_PROGRAMS = (
    r"^(hook\..+\.(event|command)|filter\..+\.(clean|smudge|process)|merge\..+\.driver"
    r"|gpg\..*(program|defaultkeycommand)|credential\..*helper|core\.(sshcommand|askpass))$"
)
_OF_A_LOGIN = ("credential", "core")  # the sections of the last three
_WITH_LOGIN = ("credential", "fetch", "lfs", "ls-remote", "push")
_WITH_DIFF_DRIVERS = ("diff", "log", "show")
# As zenmesh calls them, these commands write no ref and no index, and convert no file. So they start no program.
_ONLY_READING = frozenset(
    "check-attr check-ignore check-ref-format config diff-tree for-each-ref log ls-files ls-tree merge-base rev-list "  # noqa: SIM905
    "rev-parse show show-ref var".split()
)
_VARIABLE = re.compile(r"\$\{?\w+\}?")
_SHELL_WORD = re.compile(r"""[^\s"'`;|&()<>=!]+""")
_QUOTED = re.compile(r""""([^"]+)"|'([^']+)'""")
_PYTHON_MODULE = re.compile(r"\s-m\s*([\w.]+)")


class Setting(NamedTuple):
    """One line of git's config, such as `filter.lfs.clean`. `file` is empty if it stands in no file."""

    section: str
    name: str
    key: str
    value: str
    file: str


def git_command(
    directory: Path, arguments: Sequence[str], environment: Mapping[str, str], *, hooks: bool = False
) -> list[str]:
    """Return the command that runs git in `directory`. Raises DirectoryError and OSError.

    `hooks` leaves all her hooks and filters on. It needs her consent.
    """
    if hooks:
        return _command(directory, _ALWAYS, arguments)
    settings, words = _ALWAYS | _NO_HOOKS, list(arguments)
    at = _position_of_command(words)
    if words[at] in _WITH_DIFF_DRIVERS:
        words[at + 1 : at + 1] = "--no-ext-diff", "--no-textconv"
    reads_objects = words[at] == "cat-file" and "--filters" not in words
    if not (reads_objects or words[at] in _ONLY_READING):
        settings |= _named_programs_off(directory, words[at], environment)
    return _command(directory, settings, words)


def scratch_command(directory: Path, arguments: Sequence[str]) -> list[str]:
    """Return the command for a scratch directory, where git reads no settings of the user."""
    return _command(directory, _ALWAYS | _NO_HOOKS, arguments)


def named_programs(directory: Path, environment: Mapping[str, str]) -> list[Setting]:
    """Return the settings that define hooks, filters, merge drivers, and programs that sign or log in."""
    rows = _read(directory, {}, ["config", "-z", "--show-origin", "--get-regexp", _NAMED_PROGRAMS], environment)
    fields, found = rows.split("\0")[:-1], []
    for origin, row in zip(fields[::2], fields[1::2], strict=True):
        variable, _, value = row.partition("\n")
        section, _, rest = variable.partition(".")
        name, _, key = rest.rpartition(".")
        file = origin.removeprefix("file:") if origin.startswith("file:") else ""
        found.append(Setting(section, name, key, value, file))
    return found


def changed_files(directory: Path, settings: Sequence[Setting], environment: Mapping[str, str]) -> dict[Setting, str]:
    """Return each setting that names a file with uncommitted changes, and that file."""
    if not settings or not (top := _read(directory, {}, ["rev-parse", "--show-toplevel"], environment)[:-1]):
        return {}
    changed = {}
    status = "--no-optional-locks", "--literal-pathspecs", "status", "-z", "--untracked-files=all", "--"
    for setting in settings:
        paths = sorted(_files_named_by(setting, Path(top)))
        if not paths:
            continue
        all_off = _ALWAYS | _NO_HOOKS | _filters_off(named_programs(directory, environment))
        if rows := _read(Path(top), all_off, [*status, *paths], environment):
            changed[setting] = rows.split("\0")[0][3:]
    return changed


def refusal(setting: Setting, file: str) -> str:
    """Say that a program would run a changed file, and how she goes on."""
    variable = shown(os.fsencode(".".join(filter(None, setting[:3]))))
    return (
        f"git's {variable} would run the uncommitted changes to {shown(os.fsencode(file))}. "
        "Read them, and commit that file with git or restore it"
    )


def _named_programs_off(directory: Path, command: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that switch her programs off. A login cannot be, so that raises DirectoryError."""
    found = named_programs(directory, environment)
    sections = ("filter", *_OF_A_LOGIN) if command in _WITH_LOGIN else ("filter",)
    changed = changed_files(directory, [one for one in found if one.section in sections], environment)
    for setting, file in changed.items():
        if setting.section in _OF_A_LOGIN:
            raise DirectoryError(refusal(setting, file))
    # Git 2.54 has no switch for all hooks, and none for all hooks of an event.
    hooks = {f"hook.{one.name}.enabled": "false" for one in found if one.section == "hook"}
    drivers = {f"merge.{one.name}.driver": _TEXT_MERGE for one in found if one.section == "merge"}
    return hooks | drivers | _filters_off(changed)


def _filters_off(settings: Iterable[Setting]) -> dict[str, str]:
    names = [setting.name for setting in settings if setting.section == "filter"]
    return {f"filter.{name}.{key}": "" for name in names for key in ("clean", "smudge", "process", "required")}


def _files_named_by(setting: Setting, top: Path) -> set[str]:
    """Return the files of the working tree that a command names, and the one in which the command stands."""
    text = _VARIABLE.sub(" ", setting.value)
    words = [setting.file, *_SHELL_WORD.findall(text), *map("".join, _QUOTED.findall(text))]
    for module in _PYTHON_MODULE.findall(text):  # Python looks for it in the working tree first
        stem = module.replace(".", "/")
        words += f"{stem}.py", f"{stem}/__init__.py", f"{stem}/__main__.py"
    places = [top / os.path.expanduser(word) for word in words]
    places += [top / word.lstrip("/") for word in words]  # as in "$PWD/clean.sh"
    files = {
        Path(way(place)) for place in places if os.path.isfile(place) for way in (os.path.abspath, os.path.realpath)
    }
    inner = (file for file in files if file.is_relative_to(top) and not file.is_relative_to(top / ".git"))
    return {str(file.relative_to(top)) for file in inner}


def _position_of_command(words: Sequence[str]) -> int:
    at = 0
    while words[at].startswith("-") and at + 1 < len(words):
        at += 2 if words[at] == "-c" else 1
    return at


def _read(
    directory: Path, settings: Mapping[str, str], arguments: Sequence[str], environment: Mapping[str, str]
) -> str:
    """Return what git prints. If it fails here, the command that follows fails too, and says why."""
    command = _command(directory, settings, arguments)
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, env=environment, check=False)
    return os.fsdecode(done.stdout)


def _command(directory: Path, settings: Mapping[str, str], arguments: Sequence[str]) -> list[str]:
    options: list[str] = []
    for variable, value in settings.items():
        if "=" in variable:
            raise DirectoryError(f"git cannot switch {shown(os.fsencode(variable))} off: take the = out of its name")
        options += "-c", f"{variable}={value}"
    return ["git", "-C", str(directory), *options, *arguments]
