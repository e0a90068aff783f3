"""Validate `.zenmeshignore` and `--exclude` patterns.

A mistyped pattern matches nothing, so the file that it was meant to exclude would be sent silently.
"""

from __future__ import annotations

import difflib
import os
import re
import unicodedata
from itertools import takewhile
from pathlib import Path

from zenmesh.files.git.ignoring import never_matches
from zenmesh.files.trees.paths import IGNORE_FILE

MISNAMED = f"looks like a misnamed ignore file: move its contents to a file named {IGNORE_FILE}, and delete it"

_ADDED_BY_EDITORS = re.compile(r"(?:\.(?:txt|text|rtf)|[.\s])+\Z")
_LIKENESS = 0.9  # one letter is wrong or missing, or two are swapped
_ESCAPE = re.compile(r"\\[ #!\[\]]")  # `\*` is an escape too, but `secrets\*` is far more often a Windows path
_BRACES = re.compile(r"\{[^{}]*,[^{}]*\}")


def is_misnamed(name: str) -> bool:
    """Return True if a file name looks like a typo for `.zenmeshignore`. Backups and examples do not count."""
    if name == IGNORE_FILE or not may_name_it(name):
        return False
    stem = _ADDED_BY_EDITORS.sub("", name.casefold()).strip()
    if IGNORE_FILE in stem:
        return stem == IGNORE_FILE
    return bool(difflib.get_close_matches(stem, [IGNORE_FILE], 1, _LIKENESS))


def may_name_it(text: str) -> bool:
    """Quickly check whether `text` might contain the name `.zenmeshignore` or a misspelling of that name."""
    return "zen" in (folded := text.casefold()) or "mesh" in folded


def flaw_in(text: str, directory: Path | None = None) -> str:
    """Return what is wrong with the text of an ignore file, or "" if it is valid.

    The result is a sentence fragment that follows the file's name in a message.
    """
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if flaw := _flaw_in_pattern(line.rstrip("\t")) or (
            directory and _shell_path(line.rstrip(), directory, directory)
        ):
            return f"line {number} contains {flaw}"
    return ""


def flaw_in_exclude(pattern: str, directory: Path | None) -> str:
    """Return the reason why an `--exclude` pattern cannot match anything in `directory`, or "" if it can.

    Unusual characters are allowed in `--exclude` patterns, although they are rejected in ignore files.
    """
    if pattern.startswith("#"):
        return "a leading #, which makes it a comment: write \\# instead"
    return (directory and _shell_path(pattern, directory, Path())) or _flaw_in_path(pattern)


def patterns_in(text: str) -> list[str]:
    """Return the patterns in an ignore file, with one variant for each encoding that file names may use."""
    return [one for line in text.splitlines() for one in _spellings(line.rstrip("\t"))]


def _spellings(line: str) -> list[str]:
    """Return an ignore pattern's variants for both Unicode forms of accented letters, and for non-UTF-8 locales."""
    forms = line, unicodedata.normalize("NFC", line), unicodedata.normalize("NFD", line)
    return list(dict.fromkeys([*forms, *(os.fsdecode(form.encode(errors="surrogateescape")) for form in forms)]))


def _shell_path(pattern: str, directory: Path, start: Path) -> str:
    """Detect an ignore pattern that was mistakenly written as a shell path, such as an absolute path.

    When resolved from `start`, such a path points to something in `directory`. As an ignore pattern, however, it does
    not match that file. Return a description of the mistake, or "" if there is none.
    """
    names = pattern.split("/")
    plain = list(takewhile(lambda name: not set(name) & set("*?[\0"), names))
    if not any(plain) or not any(names[1:]) or os.path.lexists(f"{directory}/{'/'.join(plain)}"):
        return ""  # without an inner slash, a pattern matches at any depth
    path = start / os.path.expanduser("/".join(plain))
    path, top = Path(os.path.realpath(path.parent), path.name), os.path.realpath(directory)
    if not (os.path.lexists(path) and path.is_relative_to(top)):
        return ""
    meant = "/".join((*path.relative_to(top).parts, *names[len(plain) :]))
    return meant and f"a path that is not relative to the pattern's base directory: write /{meant} instead"


def _flaw_in_path(pattern: str) -> str:
    names = pattern.removeprefix("!").removeprefix("./").removeprefix("/").removesuffix("/").split("/")
    if ".." in names:
        return "a path with .., which matches nothing: patterns apply only within their directory"
    if len(names) > 1 and {"", "."}.intersection(names):
        return "a path with // or /., which matches nothing: remove the extra characters"
    if _BRACES.search(pattern):
        return (
            "a list in braces, which would be matched literally: write one pattern per name, or [{] for a literal"
            " brace"
        )
    return ""


def _flaw_in_pattern(line: str) -> str:
    if "\ufffd" in line:
        return "a replacement character (U+FFFD), left by a conversion from another encoding: retype the name"
    if hidden := next((one for one in line if not one.isprintable()), ""):
        name = unicodedata.name(hidden, "control character").lower()
        return f"a {name} (U+{ord(hidden):04X}): remove it, or write ? if it is part of a file name"
    if "\\" in (plain := _ESCAPE.sub("_", line).rstrip(" ")):
        return "a backslash: separate directories with /, and write [*] for a literal asterisk"
    if plain.startswith(" "):
        return "a leading space, which would be treated as part of the name: remove it"
    if " #" in plain:
        return "a trailing comment, which would be treated as part of the name: move it to its own line"
    if plain[0] in "\"'“‘„" and plain[-1] in "\"'”’“":
        return "quotes, which would be treated as part of the name: remove them"
    if flaw := _flaw_in_path(plain):
        return flaw
    return (why := never_matches(line)) and f"a pattern that matches nothing: {why}"
