"""Lists the user's hooks, which stand in a directory or, since git 2.54, in her config. Checks her programs."""

from __future__ import annotations

import os
from collections.abc import Container, Sequence
from pathlib import Path

from zenmesh.common.manifest import shown
from zenmesh.files.git import git
from zenmesh.files.git.command import changed_files, named_programs, refusal
from zenmesh.files.trees.errors import DirectoryError

OF_A_COMMIT = (
    "pre-commit",
    "prepare-commit-msg",
    "commit-msg",
    "post-commit",
    "post-index-change",
    "reference-transaction",
)


def hooks_directory(place: Path) -> Path:
    """Return the directory of her hooks. Git names it only while they are on."""
    return place / os.fsdecode(git.run(place, "rev-parse", "--git-path", "hooks", hooks=True).stdout[:-1])


def commit_hooks(place: Path) -> list[str]:
    """Name the hooks that a commit would run. Each name is safe to print."""
    directory = hooks_directory(place)
    files = [event for event in OF_A_COMMIT if os.access(directory / event, os.X_OK)]
    return [*files, *(shown(os.fsencode(name)) for name in configured_hooks(place, OF_A_COMMIT))]


def configured_hooks(place: Path, events: Sequence[str]) -> dict[str, str]:
    """Return the name and the command of each hook in the config that git would run at one of these events."""
    settings = [one for one in named_programs(place, git.environment()) if one.section == "hook"]
    commands = {one.name: one.value for one in settings if one.key == "command"}
    listed = set[str]()
    for event in {one.value for one in settings if one.key == "event"}.intersection(events):
        # An older git has no such command, and runs none of these hooks.
        rows = git.run(place, "-c", "help.autoCorrect=0", "hook", "list", "-z", event, codes=(0, 1, 129), hooks=True)
        listed.update(map(os.fsdecode, git.names(rows.stdout)))
    return {name: command for name, command in commands.items() if name in listed}


def check_programs(place: Path, sections: Container[str] = ("filter",)) -> None:
    """Raise DirectoryError if a program in these sections of her config may load a file with uncommitted changes.

    Such a filter is off, so a commit would have files that she has git encrypt or strip.
    """
    environment = git.environment()
    settings = [one for one in named_programs(place, environment) if one.section in sections]
    for setting, file in changed_files(place, settings, environment).items():
        raise DirectoryError(f"nothing was committed: {refusal(setting, file)}")
