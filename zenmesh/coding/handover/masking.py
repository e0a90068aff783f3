"""Mask secrets in messages, since an agent may repeat what it has read and a user may paste one.

A value counts as a secret in three cases: it appears in a secrets file that is not sent, it is assigned to a name
such as API_KEY anywhere in the transcript, or it matches a well-known token format.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from zenmesh.common.directories import user_home
from zenmesh.common.manifest import MIB
from zenmesh.files.borrower.secret_files import TOKEN, looks_secret
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.git import git
from zenmesh.files.git.rules import Rules
from zenmesh.files.trees.errors import as_directory_error

PART = 12  # substrings of a random value are also masked if they are at least this long
_SHORT = 8  # a shorter value is masked only as a whole word

_KINDS = "key|token|secret|passw(?:or)?d|pass|pwd|credential"
_SECRET_NAME = re.compile(f"{_KINDS}|pin|salt|auth", re.IGNORECASE)
_ORDINARY = re.compile(r"true|false|none|null|\$\{?[A-Z_]+\}?", re.IGNORECASE)
_SETTING = re.compile(
    r"""^[ \t#]*(?:export +)?([\w.-]+) *[=:] *(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|(.*?)(?: +#.*)?\s*$)""", re.MULTILINE
)
# Files that mix keys with ordinary settings, in any syntax. In these, only values with secret-like names count.
_WITH_KEYS = re.compile(
    rb"(.*[._-])?(secrets?|credentials?|local|service[_-]?account)"
    rb"(([._-].*)?\.(json|ya?ml|toml|ini|txt|py|php|exs))?"
    rb"|(.*[._-])?(api)?(key|token|password)(\.txt)?"
    rb"|.*\.(key|tfvars(\.json)?)|(application.*|gradle|local|secrets)\.properties"
    rb"|\.(npmrc|pypirc|netrc|dev\.vars|my\.cnf|pg_service\.conf|s3cfg)|\.?pgpass(\.conf)?"
    rb"|(wp-)?config\.php|local\w*\.py"
    rb"|(appsettings|application|auth|config|database|settings|token)([._-].*)?\.(json|ya?ml|toml|ini)",
    re.IGNORECASE,
)
_IN_HOME = (".pgpass", ".netrc")  # `add_seen` cannot recognize their lines
_NAMED = re.compile(
    rf"""(?<![\w-])([\w-]{{0,60}}(?:{_KINDS}|salt)s?(?:[_-][\w-]{{0,60}})?)"""
    r"""(?:["']?\]? *(?:=>|[=:])|["'],|(?<=password) )"""
    r""" *(?:"((?:[^"\\\n]|\\.)*)"|'([^'\n]*)'|([^\s"'(\[{<]+)(?!\S))""",
    re.IGNORECASE,
)
# The entire content of a file such as master.key, unless it is JSON.
_ALONE = re.compile(rf"\A[!-~]{{{_SHORT},}}\Z(?<![\]}}])")
_PGPASS = re.compile(r"^(?!#)(?:(?:\\.|[^:\\\n])*:){4}([^\r\n]{4,})", re.MULTILINE)  # after host:port:database:user:
# The next three also run on JSON lines, where quotes and newlines are backslash-escaped.
_ASSIGNED = re.compile(
    rf"""(?:{_KINDS})[\\"']{{0,4}} {{0,20}}[=:] {{0,20}}[\\"']{{0,4}}([\w+/=.~!@#%^&*-]{{8,500}}+)(?![(\[])""",
    re.ASCII,
)
_IN_HEADER = re.compile(r"""(?:bearer|authorization[\\"': ]{1,8}(?:basic|token)) ([\w+/=.~-]{16,500}+)""", re.ASCII)
_IN_PROSE = re.compile(
    r"""(?:passw(?:or)?d(?: is)?|(?:key|token|secret) is) [`"']?([\w+/=.~!@#%^&*-]{6,500}+)""", re.ASCII
)
_KEY = re.compile(
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY[A-Z ]{0,20}-----((?:[^-]+|-(?!----))*)(-----END [A-Z ]*-----)?"
)
_IN_URL = re.compile(r"://[^\s/:@]{0,100}:([^\s/@]{3,200})@")
_WORD = re.compile(rf"[\w+/=-]{{{PART},}}", re.ASCII)
_SMALL_LETTERS = bytes.maketrans(bytes(range(65, 91)), bytes(range(97, 123)))


class Secrets:
    """A set of secret values to mask, each with a label that describes what was removed."""

    def __init__(self) -> None:
        self.masked: Counter[str] = Counter()  # by label
        self._labels: dict[str, str] = {}  # by value
        self._parts: dict[str, str] = {}  # the label of each part of a random value

    def add_files(self, directory: Path, exclude: Sequence[str] = (), include: Sequence[str] = ()) -> None:
        """Add the secrets found in files that will not be sent with the task. Raises DirectoryError.

        This reads files that typically contain secrets, both in `directory` and in the user's home directory.
        """
        with as_directory_error(directory):
            survey = DirectoryScan(directory, repo=True, note=False)
            paths = list(_secret_files(directory))
            refused = survey.rules.joined(Rules(tuple(exclude), tuple(include))).refused(paths)
        listed = survey.known.tracked | survey.known.untracked
        for path in paths:
            if path in refused or not (include or path in listed):
                self._add_file(directory / os.fsdecode(path))
        for file in filter(os.path.isfile, (user_home() / name for name in _IN_HOME)):
            self._add_file(file)

    def add_untracked_files(self, directory: Path) -> None:
        """Add the values from untracked secrets files, even if they were sent with a task."""
        if paths := set(_secret_files(directory)):
            tracked = git.names(git.run(directory, "ls-files", "-z", codes=(0, 128)).stdout)
            for path in sorted(paths.difference(tracked)):
                self._add_file(directory / os.fsdecode(path))

    def add_seen(self, line: str) -> None:
        """Add the values that look like secrets in a line of a transcript.

        This catches secrets from files that have since been deleted, or that are outside the repository.
        """
        data = line.encode(errors="replace")
        small = data.translate(_SMALL_LETTERS).decode("latin-1")  # IGNORECASE is slow
        for found in (*_ASSIGNED.finditer(small), *_IN_HEADER.finditer(small), *_IN_PROSE.finditer(small)):
            if _is_random(value := data[found.start(1) : found.end(1)].decode().rstrip(".")):
                self._add(value, "a key or password")
        for body, _ in _KEY.findall(line):
            for row in filter(_is_random, re.findall(r"[A-Za-z0-9+/]{40,}", body.replace("\\n", " "))):
                self._add(row, "a private key")

    def mask(self, text: str) -> str:
        """Replace each secret with its label."""
        spans = [(*found.span(), "a private key") for found in _KEY.finditer(text) if found[2]]
        for value, label in self._labels.items():
            if value in text:
                pattern = re.escape(value) if len(value) >= _SHORT else rf"(?<!\w){re.escape(value)}(?!\w)"
                spans += [(*found.span(), label) for found in re.finditer(pattern, text)]
        for word in _WORD.finditer(text):
            spans += [(*word.span(), self._parts[part]) for part in _parts(word[0]) if part in self._parts][:1]
        spans += [(*found.span(), "a token") for found in TOKEN.finditer(text)]
        spans += [(*found.span(1), "a password") for found in _IN_URL.finditer(text)]
        pieces, done = [], 0
        for start, end, label in sorted(spans, key=lambda span: span[0]):
            if start >= done:
                pieces += [text[done:start], f"[masked: {label}]"]
                self.masked[label] += 1
            done = max(done, end)
        return "".join([*pieces, text[done:]])

    def _add_file(self, path: Path) -> None:
        with suppress(OSError), path.open("rb") as file:
            # Without NUL and invalid bytes, an ASCII secret is found whatever the file's encoding.
            text = file.read(MIB).replace(b"\0", b"").decode("utf-8-sig", "ignore")
            if looks_secret(os.fsencode(path.name), 0, bytes):
                self._add_settings(text)
            elif "pgpass" in path.name:
                for password in _PGPASS.findall(text):
                    for form in (password, re.sub(r"\\(.)", r"\1", password)):
                        self._add(form, f"a password from {path.name}")
            else:
                self._add_keys(text, path.name)

    def _add_keys(self, text: str, file: str) -> None:
        for name, *forms in _NAMED.findall(text):
            if len(value := "".join(forms)) >= 4 and not _ORDINARY.fullmatch(value):
                self._add(value, name)
        for value in (*_IN_URL.findall(text), *_ALONE.findall(text.strip())):
            self._add(value, f"a secret from {file}")
        self.add_seen(text)

    def _add_settings(self, text: str) -> None:
        for name, *forms in _SETTING.findall(text):
            for value in map(str.strip, re.split(r"\n|\\n", "".join(forms))):
                is_word = value.isalpha() and value.islower()  # such as "development"
                is_secret = len(value) >= 4 if _SECRET_NAME.search(name) else len(value) >= _SHORT and not is_word
                if is_secret and not _ORDINARY.fullmatch(value):
                    self._add(value, name)
                for password in _IN_URL.findall(value):
                    self._add(password, f"the password in {name}")

    def _add(self, value: str, label: str) -> None:
        if value not in self._labels:
            self._labels[value] = label
            for word in filter(_is_random, _WORD.findall(value)):
                self._parts |= {part: self._parts.get(part, label) for part in _parts(word)}


def _secret_files(directory: Path) -> Iterator[bytes]:
    top = os.fsencode(directory)
    for parent, folders, names in os.walk(top):
        folders[:] = set(folders) - {b".git", b"node_modules", b"site-packages"}
        paths = (os.path.join(parent, name) for name in names if _has_secrets(parent[len(top) :], name))
        yield from (os.path.relpath(path, top) for path in paths if os.path.isfile(path))


def _has_secrets(folder: bytes, name: bytes) -> bool:
    """Return True if a file's name or location suggests that it contains secrets.

    Config files under `vendor/` do not count, because they contain only example values.
    """
    has_keys = bool(_WITH_KEYS.fullmatch(name)) or folder.endswith((b"/secrets", b"/.secrets"))
    return looks_secret(name, 0, bytes) or (has_keys and b"/vendor/" not in folder)


def _is_random(value: str) -> bool:
    return any(map(str.isdigit, value)) and any(map(str.isalpha, value))


def _parts(word: str) -> Iterator[str]:
    return (word[at : at + PART] for at in range(len(word) - PART + 1))


def without_places(text: str, directory: Path) -> str:
    """Rewrite the absolute paths in `text` to be relative to the repository or to `~`.

    Absolute paths would reveal the username, and are invalid on the lender.
    """
    for place, short in ((directory, "."), (user_home(), "~")):
        if place.name:
            text = re.sub(rf"(?<![\w.~-]){re.escape(str(place))}(?![\w-]|\.\w)", short, text)
    return text
