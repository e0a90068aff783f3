"""Applies the user's settings file to a command, and offers him once to send his personal files."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated, cast

import typer

from frontends.cli.asking import warn
from frontends.cli.console import say
from wire.text import counted

if TYPE_CHECKING:
    from zenmesh import TaskOptions
    from zenmesh._settings import Derived
    from zenmesh.personal.settings_file import UserSettings

NoSettingsOption = Annotated[
    bool, typer.Option("--no-settings", help="Ignore your settings file: no defaults, no personal files.")
]


def run_by_agent() -> bool:
    """Return True if an agent runs this command. It must read no settings file: its HOME may be the lender's."""
    return bool(os.environ.get("ZENMESH_SOCKET"))


def user_settings(*, ignored: bool = False) -> UserSettings | None:
    """Read the settings file, unless an agent runs this command. Raises UsageError."""
    from bootstrap.system.directories import settings_file
    from zenmesh.personal.settings_file import UserSettings

    if ignored or run_by_agent():
        return None
    return UserSettings(settings_file(), warn)


def with_defaults(
    settings: UserSettings | None, types: Sequence[str], options: TaskOptions, turn: Derived | None
) -> tuple[list[str], TaskOptions]:
    """Return the types and options of a command, with the user's defaults for those that it does not name."""
    if settings is None:
        return list(types), options
    defaults = {name: value for name, value in settings.defaults(types, turn).items() if not options.get(name)}
    if not types and turn is None and "type" in settings.values:
        types = [settings.values["type"]]
    return list(types), cast("TaskOptions", {**options, **defaults})


def offer_personal(settings: UserSettings | None, check: Callable[[], object] = lambda: None) -> None:
    """Ask on the terminal which personal files may travel, unless the settings say so already.

    `check` runs before the question, and raises an error if no task could be sent anyway.
    """
    if settings is None or "personal" in settings.values:
        return
    from zenmesh.personal.sending import Personal, shown, usual_places

    if not (found := list(usual_places())):
        return
    check()
    say("Your own coding agents have a set-up that a borrowed agent can use too:")
    for number, (kind, path) in enumerate(found, 1):
        say(f"{number:>3}. {kind:<12}  {shown(path)}  ({counted(len(Personal({kind: path}).files), 'file')})")
    say("Each lender could read these files, and those that you add there later.")
    say("Credentials, hooks and settings stay here.")
    if (chosen := _ask(len(found))) is None:
        return
    named: dict[str, list[str]] = {}
    for kind, path in (found[number - 1] for number in chosen):
        named.setdefault(kind, []).append(shown(path))
    try:
        settings.remember(named)
    except OSError as error:
        warn(f"your answer holds only for this chat: {settings.path} cannot be written: {error.strerror}")
    else:
        say(f"Your answer is in {shown(settings.path)}, where you can change it.")


def _ask(count: int) -> list[int] | None:
    """Return the numbers of the chosen rows, or None if the input ends."""
    while True:
        try:
            answer = input("Send them with your tasks? [y/N, or their numbers] ").strip().lower()
        except EOFError:
            return None
        if answer in ("y", "yes", "", "n", "no"):
            return list(range(1, count + 1)) if answer.startswith("y") else []
        numbers = sorted(set(map(int, re.findall("[0-9]+", answer)))) if re.fullmatch("[0-9, ]{1,99}", answer) else []
        if numbers and numbers[0] >= 1 and numbers[-1] <= count:
            return numbers
