"""Tab completion for commands, /attach paths, and partial file names after an @."""

from __future__ import annotations

import heapq
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document

from frontends.coding.chat.commands import COMMANDS, EXITS
from frontends.text.controls import replace_control_chars
from zenmesh import ZenmeshError
from zenmesh.coding.personal.sending import Named, Personal
from zenmesh.coding.presets import PRESETS
from zenmesh.files.git import git

FRESH_S = 5  # how long a file list is cached
MATCHES = 50

_OF_PROJECT = {
    "commands": [folder for preset in PRESETS.values() for folder in preset.project.commands],
    "skills": [folder for preset in PRESETS.values() for folder in preset.project.skills],
}


class Completions(Completer):
    """Completes slash commands and file paths.

    `directory` is the chat's directory. `here` is a function that returns the agent's working directory.
    """

    def __init__(
        self, directory: Path, here: Callable[[], Path] | None = None, personal: Named | None = None
    ) -> None:
        self._directory, self._here, self._personal = directory, here or (lambda: directory), personal or {}
        self._nearby = PathCompleter(get_paths=lambda: [str(self._here())], expanduser=True)
        self._anywhere = PathCompleter(expanduser=True)
        self._own_commands = lru_cache(1)(self._read_commands)

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        text, word = document.text_before_cursor, document.get_word_before_cursor(WORD=True)
        period = time.monotonic() // FRESH_S
        if text.startswith("/attach "):
            yield from _paths(self._anywhere, text.removeprefix("/attach "), complete_event)
        # These take paths relative to the repository root.
        elif word.startswith("@") and text.startswith(("/apply ", "/diff ")):
            yield from _matches(_files(self._directory, period), word[1:], "")
        elif word.startswith("@"):
            part = word[1:]
            for found in _paths(self._nearby, part, complete_event):
                whole = Completion(f'"{part}{found.text}"', -len(part), found.display)
                yield whole if " " in found.text else found
            yield from _matches(_files(self._here(), period), part, part) if part else ()
        elif text == word and text.startswith("/"):
            helps = {**{name: one.help for name, one in COMMANDS.items()}, EXITS[0]: "exit the chat"}
            for name in dict.fromkeys((*helps, *self._own_commands(period))):
                if name.startswith(text):
                    yield Completion(name, -len(text), display_meta=helps.get(name, "agent command"))

    def _read_commands(self, _period: float) -> list[str]:
        """Return the slash commands and skills defined in the repository and in the user's personal files."""
        found = []
        places = {self._directory, self._here()}
        project = {kind: [top / one for top in places for one in folders] for kind, folders in _OF_PROJECT.items()}
        for named in (project, self._personal):
            with suppress(ZenmeshError):  # too large
                for kind, *parts in (path.parts for path in Personal(named).files):
                    if kind in _OF_PROJECT:
                        found.append(parts[0] if kind == "skills" else ":".join(parts).removesuffix(".md"))
        return sorted({f"/{name}" for name in found})


def _paths(completer: Completer, beginning: str, event: CompleteEvent) -> Iterator[Completion]:
    for found in completer.get_completions(Document(beginning), event):
        name = replace_control_chars(found.display_text)
        yield Completion(
            replace_control_chars(found.text) + "/" * name.endswith("/"), found.start_position, display=name
        )


def _matches(files: list[str], part: str, listed: str) -> Iterator[Completion]:
    """Yield completions for the paths in `files` that contain the text `part`, ignoring case.

    Matches in the file name rank above matches in a directory name. If the prefix `listed` is not empty, paths that
    start with that prefix are skipped.
    """
    wanted = part.lower()
    found = (path for path in files if wanted in path.lower() and not (listed and path.startswith(listed)))
    for path in heapq.nsmallest(MATCHES, found, lambda one: (wanted not in os.path.basename(one).lower(), len(one))):
        yield Completion(replace_control_chars(f'"{path}"' if " " in path else path), -len(part))


@lru_cache(1)
def _files(directory: Path, _period: float) -> list[str]:
    """Return all files in the repository, as paths relative to `directory`."""
    with suppress(ZenmeshError, OSError):
        listed = git.run(directory, "ls-files", "-z", "--cached", "--others", "--exclude-standard", ":/").stdout
        return [name.decode(errors="replace") for name in git.names(listed)]
    return []
