"""Finds the hooks and other programs that the user's git runs outside the sandbox.

zenmesh trusts such a program only if the user committed or checked out its files with git. zenmesh therefore never
moves HEAD to a commit that changes those files. `check_programs` enforces this for commits, and
`checkout_check.py` for checkouts.
"""

from __future__ import annotations

import os
from collections.abc import Container, Iterable, Sequence
from pathlib import Path

from zenmesh.common.manifest import shown
from zenmesh.files.git import git
from zenmesh.files.git.command import Setting, changed_files, named_programs, refusal
from zenmesh.files.git.loading import Loaded, files_within, loaded_by
from zenmesh.files.trees.errors import DirectoryError

OF_A_COMMIT = (
    "pre-commit",
    "prepare-commit-msg",
    "commit-msg",
    "post-commit",
    "post-index-change",
    "reference-transaction",
)
# The config sections whose programs zenmesh's git runs. Hooks and merge drivers are disabled.
ENABLED_PROGRAMS = ("filter", "gpg", "credential", "core", "remote", "lfs")
_INCLUDES = r"^include(if\..+)?\.path$"


def hooks_directory(place: Path) -> Path:
    """Return the repository's hooks directory.

    zenmesh normally disables hooks by overriding `core.hooksPath`. This query runs without that override, so that git
    reports the real directory.
    """
    return place / os.fsdecode(git.run(place, "rev-parse", "--git-path", "hooks", hooks=True).stdout[:-1])


def commit_hooks(place: Path) -> list[str]:
    """Return the names of the hooks that a commit would run, escaped so that they are safe to print."""
    directory = hooks_directory(place)
    files = [event for event in OF_A_COMMIT if os.access(directory / event, os.X_OK)]
    return [*files, *(shown(os.fsencode(name)) for name in configured_hooks(place, OF_A_COMMIT))]


def configured_hooks(place: Path, events: Sequence[str]) -> dict[str, str]:
    """Return the name and command of each hook in the config (git 2.54 and later) that runs on one of `events`."""
    settings = [one for one in named_programs(place, git.environment()) if one.section == "hook"]
    commands = {one.name: one.value for one in settings if one.key == "command"}
    listed = set[str]()
    for event in {one.value for one in settings if one.key == "event"}.intersection(events):
        # An older git has no such command, and runs none of these hooks.
        rows = git.run(place, "-c", "help.autoCorrect=0", "hook", "list", "-z", event, codes=(0, 1, 129), hooks=True)
        listed.update(map(os.fsdecode, git.names(rows.stdout)))
    return {name: command for name, command in commands.items() if name in listed}


def check_programs(place: Path, sections: Container[str] = ("filter",), outcome: str = "committed") -> None:
    """Raise DirectoryError if a program in the git config `sections` may load a file with uncommitted changes.

    An agent may have written those changes, so the program is not safe to run. Skipping it is not safe either:
    without its filter, a commit could contain data that should have been encrypted or stripped.
    """
    environment = git.environment()
    settings = [one for one in named_programs(place, environment) if one.section in sections]
    for setting, file in changed_files(place, settings, environment).items():
        raise DirectoryError(f"nothing was {outcome}: {refusal(setting, file)}")


def changed_program(top: Path, paths: Iterable[bytes]) -> str:
    """Describe the first file in `paths` that a program in the git config may load. Return "" if there is none."""
    environment = git.environment()
    incoming = {top / os.fsdecode(path) for path in paths}
    loads: dict[Setting, Loaded] = {}
    for setting in named_programs(top, environment):
        if setting.section in ENABLED_PROGRAMS:
            loads[setting] = loaded_by(setting.value, top, top, environment.get("PATH", os.defpath), incoming)
            loads[setting].files |= files_within(top, [top / setting.file])
    for setting in named_programs(top, environment, _INCLUDES):  # an included file can define any program
        included = (top / setting.file).parent / os.path.expanduser(setting.value)
        loads[setting] = Loaded(files_within(top, [included], incoming))
    for setting, loaded in loads.items():
        for file in sorted(loaded.among(incoming)):
            variable = shown(os.fsencode(".".join(filter(None, setting[:3]))))
            return f"{shown(os.fsencode(file.relative_to(top)))}, which git's {variable} may run outside the sandbox"
    return ""
