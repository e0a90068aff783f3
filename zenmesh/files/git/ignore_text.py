"""Finds the slips in a `.zenmeshignore` or an `--exclude` that would let a file leave without a word."""

from __future__ import annotations

import difflib
import os
import re
import unicodedata
from itertools import takewhile
from pathlib import Path

from zenmesh.files.git.ignoring import never_matches
from zenmesh.files.trees.paths import IGNORE_FILE

MISNAMED = f"is not read: put its lines into a file named {IGNORE_FILE}, and remove it"

_ADDED_BY_EDITORS = re.compile(r"(?:\.(?:txt|text|rtf)|[.\s])+\Z")
_LIKENESS = 0.9  # one letter is wrong or missing, or two are swapped
_ESCAPE = re.compile(r"\\[ #!\[\]]")  # `\*` is an escape too, but `secrets\*` is far more often a Windows path
_BRACES = re.compile(r"\{[^{}]*,[^{}]*\}")
_SAVE_IT = "save the file as UTF-8"


def is_misnamed(name: str) -> bool:
    """Return True if a file's name looks like a slip for `.zenmeshignore`. A backup or an example does not."""
    if name == IGNORE_FILE or not may_name_it(name):
        return False
    stem = _ADDED_BY_EDITORS.sub("", name.casefold()).strip()
    if IGNORE_FILE in stem:
        return stem == IGNORE_FILE
    return bool(difflib.get_close_matches(stem, [IGNORE_FILE], 1, _LIKENESS))


def may_name_it(text: str) -> bool:
    """Return False if no name in `text` is `.zenmeshignore` or a slip for it. This is quick."""
    return "zen" in (folded := text.casefold()) or "mesh" in folded


def flaw_in(text: str, directory: Path | None = None) -> str:
    """Return why the meaning of a decoded file is not certain, as the rest of a sentence, or ""."""
    if "\0" in text:
        return f"has NUL bytes, as UTF-16 without a byte order mark does: {_SAVE_IT}"
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if flaw := _flaw_in_pattern(line.rstrip("\t")) or (
            directory and _shell_path(line.rstrip(), directory, directory)
        ):
            return f"has in line {number} {flaw}"
    return ""


def flaw_in_exclude(pattern: str, directory: Path | None) -> str:
    """Return what keeps an `--exclude` for `directory` from matching, or "". Any character may be meant."""
    if pattern.startswith("#"):
        return "a # at its start, which makes it a comment: write \\#"
    return (directory and _shell_path(pattern, directory, Path())) or _flaw_in_path(pattern)


def patterns_in(text: str) -> list[str]:
    """Return the lines of a file, each in all the spellings that a file's name may have."""
    return [one for line in text.splitlines() for one in _spellings(line.rstrip("\t"))]


def _spellings(line: str) -> list[str]:
    """A disk may have either Unicode form of an accent, and a locale may not read names as UTF-8."""
    forms = line, unicodedata.normalize("NFC", line), unicodedata.normalize("NFD", line)
    return list(dict.fromkeys([*forms, *(os.fsdecode(form.encode(errors="surrogateescape")) for form in forms)]))


def _shell_path(pattern: str, directory: Path, start: Path) -> str:
    """Recognise a path that leads from `start` to something in `directory`, but means nothing there as a pattern."""
    names = pattern.split("/")
    plain = list(takewhile(lambda name: not set(name) & set("*?[\0"), names))
    if not any(plain) or not any(names[1:]) or os.path.lexists(f"{directory}/{'/'.join(plain)}"):
        return ""  # without an inner slash, a pattern matches at any depth
    path = start / os.path.expanduser("/".join(plain))
    path, top = Path(os.path.realpath(path.parent), path.name), os.path.realpath(directory)
    if not (os.path.lexists(path) and path.is_relative_to(top)):
        return ""
    meant = "/".join((*path.relative_to(top).parts, *names[len(plain) :]))
    return meant and f"a path that does not begin in the directory for which it holds: write /{meant}"


def _flaw_in_path(pattern: str) -> str:
    names = pattern.removeprefix("!").removeprefix("./").removeprefix("/").removesuffix("/").split("/")
    if ".." in names:
        return "a path with .., which matches nothing: a pattern holds only below its directory"
    if len(names) > 1 and {"", "."}.intersection(names):
        return "a path with // or /., which matches nothing: leave that out"
    if _BRACES.search(pattern):
        return "a list in braces, which would be a part of the name: write a pattern for each, or [{] for a brace"
    return ""


def _flaw_in_pattern(line: str) -> str:
    if any(one == "\ufffd" or "\udc80" <= one <= "\udcff" for one in line):
        return f"bytes that are not valid UTF-8: {_SAVE_IT}"
    if hidden := next((one for one in line if not one.isprintable()), ""):
        name = unicodedata.name(hidden, "control character").lower()
        return f"a {name} (U+{ord(hidden):04X}): remove it, or write ? if a file's name has it"
    if "\\" in (plain := _ESCAPE.sub("_", line).rstrip(" ")):
        return "a backslash: separate directories with /, and write [*] for a star in a name"
    if plain.startswith(" "):
        return "a space before the pattern, which would be a part of the name: remove it"
    if " #" in plain:
        return "a comment after the pattern, which would be a part of the name: give it a line of its own"
    if plain[0] in "\"'“‘„" and plain[-1] in "\"'”’“":
        return "quotes, which would be a part of the name: remove them"
    if flaw := _flaw_in_path(plain):
        return flaw
    return (why := never_matches(line)) and f"a pattern that matches nothing: {why}"
