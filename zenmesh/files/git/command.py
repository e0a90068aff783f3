"""Build the command line for every git process that zenmesh starts outside a sandbox.

A user's working tree contains files that an agent wrote, and the user's git config could make git execute them.
Hooks, the file system monitor, and diff and merge drivers are therefore disabled. Filters remain enabled, because a
commit made without Git LFS or git-crypt would be wrong. A filter is disabled only while a file that it may load has
uncommitted changes. If an authentication program may load such a file, git commands that need the program are
refused.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zenmesh.common.manifest import shown
from zenmesh.files.git.loading import Loaded, files_within, loaded_by, runs_installed_module
from zenmesh.files.trees.errors import DirectoryError

_ALWAYS = {"core.fsmonitor": "", "log.showSignature": "false", "maintenance.auto": "false"}
_NO_HOOKS = {"core.hooksPath": os.devnull}
_TEXT_MERGE = "git merge-file --marker-size=%L %A %O %B"
_NAMED_PROGRAMS = (
    r"^(hook\..+\.(event|command)|filter\..+\.(clean|smudge|process)|merge\..+\.driver"
    r"|gpg\..*(program|defaultkeycommand)|credential\..*helper|core\.(sshcommand|askpass|gitproxy)"
    r"|core\.alternaterefscommand|remote\..+\.(uploadpack|receivepack)|lfs\.customtransfer\..+\.(path|args))$"
)
_OF_A_LOGIN = ("gpg", "credential", "core", "remote", "lfs")  # a push may be signed
_WITH_LOGIN = ("credential", "fetch", "lfs", "ls-remote", "push")
_WITH_DIFF_DRIVERS = ("diff", "log", "show")
# These commands may run `git status` in a submodule, which has its own config.
_INTO_SUBMODULES = ("commit", "diff", "diff-index", "status", "switch")
_SUBMODULE = "160000 "
_OF_ONE_CALL = ("GIT_INDEX_FILE", "GIT_LITERAL_PATHSPECS")  # they would change what counts as uncommitted
# As zenmesh calls them, these commands write no refs or index and convert no files, so they run no other programs.
_ONLY_READING = frozenset(
    "check-attr check-ignore check-ref-format config diff-tree for-each-ref log ls-files ls-tree merge-base rev-list "  # noqa: SIM905
    "rev-parse show show-ref var".split()
)
_WILDCARD = re.compile(r"[*?[\\]")


class Setting(NamedTuple):
    """One git config entry, such as `filter.lfs.clean`. `file` is empty if it does not come from a file."""

    section: str
    name: str
    key: str
    value: str
    file: str


def git_command(
    directory: Path, arguments: Sequence[str], environment: Mapping[str, str], *, hooks: bool = False
) -> list[str]:
    """Return the command that runs git in `directory`. Raises DirectoryError or OSError.

    If `hooks` is true, all of the user's hooks and filters stay enabled. Set it only with the user's consent.
    """
    if hooks:
        return _command(directory, _ALWAYS, arguments)
    settings, words = _ALWAYS | _NO_HOOKS, list(arguments)
    at = _position_of_command(words)
    if words[at] in _WITH_DIFF_DRIVERS:
        words[at + 1 : at + 1] = "--no-ext-diff", "--no-textconv"
    reads_objects = words[at] == "cat-file" and "--filters" not in words
    if not (reads_objects or words[at] in _ONLY_READING):
        usual = {name: value for name, value in environment.items() if name not in _OF_ONE_CALL}
        settings |= _named_programs_off(directory, words[at:], usual)
    return _command(directory, settings, words)


def scratch_command(directory: Path, arguments: Sequence[str]) -> list[str]:
    """Return the command line that runs git in a scratch directory, where the user's git config does not apply."""
    return _command(directory, _ALWAYS | _NO_HOOKS, arguments)


def named_programs(directory: Path, environment: Mapping[str, str], pattern: str = _NAMED_PROGRAMS) -> list[Setting]:
    """Return the config entries that define hooks, filters, merge drivers, and signing or authentication programs."""
    rows = _read(directory, {}, ["config", "-z", "--show-origin", "--get-regexp", pattern], environment)
    fields, found = rows.split("\0")[:-1], []
    for origin, row in zip(fields[::2], fields[1::2], strict=True):
        variable, _, value = row.partition("\n")
        section, _, rest = variable.partition(".")
        name, _, key = rest.rpartition(".")
        file = origin.removeprefix("file:") if origin.startswith("file:") else ""
        found.append(Setting(section, name, key, value, file))
    return found


def changed_files(directory: Path, settings: Sequence[Setting], environment: Mapping[str, str]) -> dict[Setting, str]:
    """Find the git `settings` whose programs may load a file that has uncommitted changes.

    Return a mapping from each such setting to the file's path.
    """
    if not settings or not (top := _top_of(directory, environment)):
        return {}
    return _changed_below(top, top, settings, environment)


def check_login(directory: Path, environment: Mapping[str, str]) -> None:
    """Raise DirectoryError if one of git's authentication programs may load a file with uncommitted changes.

    Unlike a hook or filter, such a program cannot be disabled for one command.
    """
    settings = [one for one in named_programs(directory, environment) if one.section in _OF_A_LOGIN]
    for setting, file in changed_files(directory, settings, environment).items():
        raise DirectoryError(refusal(setting, file))


def refusal(setting: Setting, file: str) -> str:
    """Return an error message saying that `setting` may cause git to run `file`, which has uncommitted changes."""
    variable = shown(os.fsencode(".".join(filter(None, setting[:3]))))
    return (
        f"the git setting {variable} may cause git to run {shown(os.fsencode(file))}, which has uncommitted changes."
        " Review the changes, then commit or restore that file with git"
    )


def _named_programs_off(directory: Path, words: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return git config overrides that disable the user's hooks, merge drivers and unsafe filters.

    Git also applies these overrides in submodules.
    """
    if words[0] in _WITH_LOGIN:
        check_login(directory, environment)
    found = {directory: named_programs(directory, environment)}
    top = None
    if words[0] in _INTO_SUBMODULES and "--ignore-submodules" not in words:
        top = _top_of(directory, environment)
        found |= {one: named_programs(one, environment) for one in _submodules_of(top, environment)}
    off: dict[str, str] = {}
    changed: list[Setting] = []
    for place, settings in found.items():
        # Git 2.54 has no option to disable all hooks, or all hooks for one event.
        off |= {f"hook.{one.name}.enabled": "false" for one in settings if one.section == "hook"}
        off |= {f"merge.{one.name}.driver": _TEXT_MERGE for one in settings if one.section == "merge"}
        filters = [one for one in settings if one.section == "filter"]
        if filters and (own := _top_of(place, environment)):
            off |= _with_safe_path(filters, own)
            changed += _changed_below(top or own, own, filters, environment)
    return off | _filters_off(changed)


def _with_safe_path(filters: Iterable[Setting], top: Path) -> dict[str, str]:
    """Prevent a git filter that runs an installed Python module from importing working-tree files.

    For example, a `json.py` in the working tree must not shadow the standard library's module.
    """
    last = {f"filter.{one.name}.{one.key}": one.value for one in filters}
    return {
        variable: f"export PYTHONSAFEPATH=1; {command}"
        for variable, command in last.items()
        if runs_installed_module(command, top)
    }


def _filters_off(settings: Iterable[Setting]) -> dict[str, str]:
    names = [setting.name for setting in settings if setting.section == "filter"]
    return {f"filter.{name}.{key}": "" for name in names for key in ("clean", "smudge", "process", "required")}


def _changed_below(
    top: Path, start: Path, settings: Iterable[Setting], environment: Mapping[str, str]
) -> dict[Setting, str]:
    """Find the git settings whose programs may load a file with uncommitted changes, and map each one to that file.

    The programs are assumed to run in the directory `start`, which is the repository root `top` or one of its
    submodules.
    """
    changed = {}
    for setting in settings:
        loaded = loaded_by(setting.value, start, top, environment.get("PATH", os.defpath))
        loaded.files |= files_within(top, [start / setting.file])
        if file := _first_changed(loaded, top, environment):
            changed[setting] = str(file.relative_to(top))
    return changed


def _first_changed(loaded: Loaded, top: Path, environment: Mapping[str, str]) -> Path | None:
    """Return the first file in `loaded` that has uncommitted changes.

    Each file's status is read from the repository or submodule that contains it.
    """
    patterns = defaultdict[Path, list[str]](list)
    wanted = [(file.parent, _escaped(file.name)) for file in loaded.files]
    wanted += [(directory, f"**/*{suffix}") for directory, suffix in loaded.kinds]
    for directory, name in sorted(wanted):
        holders = (one for one in (directory, *directory.parents) if one == top or os.path.lexists(one / ".git"))
        holder = next(holders)
        patterns[holder].append(":(glob)" + "/".join([*map(_escaped, directory.relative_to(holder).parts), name]))
    status = "--no-optional-locks", "status", "--porcelain", "-z", "--untracked-files=all", "--ignore-submodules"
    for holder, names in patterns.items():
        all_off = _ALWAYS | _NO_HOOKS | _filters_off(named_programs(holder, environment))
        if rows := _read(holder, all_off, [*status, "--", *names], environment):
            return holder / rows.partition("\0")[0][3:]
    return None


def _escaped(name: str) -> str:
    return _WILDCARD.sub(r"\\\g<0>", name)


def _top_of(directory: Path, environment: Mapping[str, str]) -> Path | None:
    top = _read(directory, {}, ["rev-parse", "--show-toplevel"], environment)[:-1]
    return Path(top) if top else None


def _submodules_of(top: Path | None, environment: Mapping[str, str]) -> list[Path]:
    """Return the submodules that are checked out, recursively."""
    if top is None or not (top / ".gitmodules").exists():
        return []
    rows = _read(top, _ALWAYS, ["ls-files", "-z", "--stage"], environment).split("\0")
    places = [top / row.partition("\t")[2] for row in rows if row.startswith(_SUBMODULE)]
    places = [place for place in places if not place.is_symlink() and (place / ".git").exists()]
    return [found for place in places for found in (place, *_submodules_of(place, environment))]


def _position_of_command(words: Sequence[str]) -> int:
    at = 0
    while words[at].startswith("-") and at + 1 < len(words):
        at += 2 if words[at] == "-c" else 1
    return at


def _read(
    directory: Path, settings: Mapping[str, str], arguments: Sequence[str], environment: Mapping[str, str]
) -> str:
    """Run git and return its output.

    Errors are ignored, because the git command that the caller runs next will also fail and report the problem.
    """
    command = _command(directory, settings, arguments)
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, env=environment, check=False)
    return os.fsdecode(done.stdout)


def _command(directory: Path, settings: Mapping[str, str], arguments: Sequence[str]) -> list[str]:
    options: list[str] = []
    for variable, value in settings.items():
        if "=" in variable:
            raise DirectoryError(
                f"cannot disable the git setting {shown(os.fsencode(variable))}: remove the = from its name"
            )
        options += "-c", f"{variable}={value}"
    return ["git", "-C", str(directory), *options, *arguments]
