"""Applies the user's settings file to a command, and asks on first use whether to send the user's personal files."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import warn
from frontends.cli.console import say
from frontends.cli.options import option
from wire.text import counted

if TYPE_CHECKING:
    from zenmesh.client.settings_file import UserSettings

NoSettingsOption = Annotated[
    bool, option("--no-settings", "Ignore your settings file, including its defaults and personal files.")
]


def offer_personal(settings: UserSettings | None, check: Callable[[], object] = lambda: None) -> None:
    """Ask the user which personal files may be sent, unless the settings file already specifies them.

    `check` is called first, to avoid prompting needlessly. It should raise an error if tasks cannot be submitted.
    """
    if settings is None or "personal" in settings.values:
        return
    from zenmesh.coding.personal.sending import Personal, shown, usual_places

    if not (found := list(usual_places())):
        return
    check()
    say("Your local coding agents have customizations that a borrowed agent can also use:")
    for number, (kind, path) in enumerate(found, 1):
        say(f"{number:>3}. {kind:<12}  {shown(path)}  ({counted(len(Personal({kind: path}).files), 'file')})")
    say("Any lender could read these files, including files that you add to these locations later.")
    say("Credentials, hooks and settings are never sent.")
    if (chosen := _ask(len(found))) is None:
        return
    named: dict[str, list[str]] = {}
    for kind, path in (found[number - 1] for number in chosen):
        named.setdefault(kind, []).append(shown(path))
    try:
        settings.remember(named)
    except OSError as error:
        warn(f"your answer applies only to this chat: failed to write {settings.path}: {error.strerror}")
    else:
        say(f"Saved your answer in {shown(settings.path)}, where you can change it.")


def _ask(count: int) -> list[int] | None:
    """Ask the user to select rows by number, and return those numbers. Return None at end of input."""
    while True:
        try:
            answer = input("Send them with your tasks? [y/N, or the numbers to send] ").strip().lower()
        except EOFError:
            return None
        if answer in ("y", "yes", "", "n", "no"):
            return list(range(1, count + 1)) if answer.startswith("y") else []
        numbers = sorted(set(map(int, re.findall("[0-9]+", answer)))) if re.fullmatch("[0-9, ]{1,99}", answer) else []
        if numbers and numbers[0] >= 1 and numbers[-1] <= count:
            return numbers
