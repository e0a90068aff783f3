"""Find a user's personal files, and read and pack those that the user has selected."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from zenmesh.client.target import StrPath
from zenmesh.coding.personal import front_matter
from zenmesh.coding.personal.rules import MAX_BYTES, MAX_FILES, SKILL, FileSkipped, admit, check_place, text_of
from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import OwnFiles
from zenmesh.common.manifest import MIB, Entry, Kind, order
from zenmesh.common.settings import PERSONAL_KINDS
from zenmesh.errors import UsageError
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.store import Chunks

Named = Mapping[str, StrPath | Sequence[StrPath]]  # files and directories, by kind

_OF_ALL_AGENTS = OwnFiles(default="~/.agents", places={"skills": ("skills",)})
_USUAL = (*(preset.own for preset in PRESETS.values()), _OF_ALL_AGENTS)
_CACHES = ("node_modules", "__pycache__", "venv", ".venv", ".git", ".DS_Store")
_GROUPS = 4  # levels of directories that are searched for skills
_IMPORT = re.compile(rb"^@(\S+\.md)[ \t]*$", re.MULTILINE)


class File(NamedTuple):
    """A personal file, sanitized for sending."""

    source: Path
    data: bytes
    is_program: bool


class Personal:
    """The personal files to send, read from the paths in `named`. Raises UsageError.

    The `remarks` attribute lists messages about files that were skipped or modified.
    """

    def __init__(self, named: Named) -> None:
        self.files: dict[PurePosixPath, File] = {}
        self.remarks: list[str] = []
        self._size = 0
        if unknown := sorted(named.keys() - set(PERSONAL_KINDS)):
            raise UsageError(
                f"unknown kind of personal file {unknown[0]!r}; valid kinds are {', '.join(PERSONAL_KINDS)}"
            )
        for kind, paths in named.items():
            for path in [paths] if isinstance(paths, str | os.PathLike) else paths:
                self._take(kind, Path(os.path.abspath(os.path.expanduser(path))))

    def pack(self, store: Chunks) -> bytes:
        """Store the files and return their root hash.

        Timestamps are omitted, so identical contents produce the same hash.
        """
        kinds = {path: Kind.PROGRAM if file.is_program else Kind.FILE for path, file in self.files.items()}
        kinds |= {above: Kind.DIRECTORY for path in self.files for above in path.parents[:-1]}
        packer = Packer(store)
        for entry in sorted((Entry(bytes(path), kind) for path, kind in kinds.items()), key=order):
            file = self.files.get(PurePosixPath(os.fsdecode(entry.path)))
            packer.add(entry, None if file is None else [file.data])
        return packer.finish()

    def _take(self, kind: str, named: Path) -> None:
        if not os.path.exists(named):
            self._remark(named, "does not exist")
        elif kind == "skills":
            self._take_skills(named.parent if named.name == SKILL else named)
        elif not os.path.isdir(named):
            self._take_text(kind, named, Path(named.name))
        else:
            for path in self._below(named):
                if path.suffix in (".md", ".toml") and not path.name.startswith("."):
                    self._take_text(kind, path, path.relative_to(named))

    def _take_skills(self, named: Path) -> None:
        if not os.path.isdir(named):
            self._remark(named, f"is not a directory that contains {SKILL}: skipped")
        elif os.path.isfile(named / SKILL):
            self._take_skill(named)
        else:
            self._take_group(named, _GROUPS)

    def _take_group(self, group: Path, depth: int) -> None:
        """Add all skills found in the directory `group`.

        Subdirectories are searched up to `depth` levels deep, because some agents also load skills from
        subdirectories.
        """
        for path in self._inside(group):
            if path.name.startswith("."):
                continue
            if os.path.isfile(path / SKILL):
                self._take_skill(path)
            elif depth and os.path.isdir(path) and not path.is_symlink():
                self._take_group(path, depth - 1)
            elif path.is_symlink() and not os.path.isfile(path):
                self._remark(path, f"is a symlink that does not point to a directory containing {SKILL}: skipped")
            elif path.name.casefold() == SKILL.casefold():
                self._remark(path, f"is not named {SKILL}: skipped")

    def _take_skill(self, skill: Path) -> None:
        place = PurePosixPath("skills", skill.name)
        if self._add(skill / SKILL, place / SKILL):
            for path in self._below(skill):
                if path != skill / SKILL:
                    self._add(path, place / path.relative_to(skill))

    def _take_text(self, kind: str, path: Path, name: Path) -> None:
        if kind == "instructions":  # the number keeps their order
            name = Path(f"{sum(place.parts[0] == kind for place in self.files):04}-{name.name}")
        if path.suffix == ".toml" and _toml_bodies(kind):
            name = name.with_suffix(".md")
        self._add(path, PurePosixPath(kind, name if kind == "commands" else name.name))

    def _add(self, source: Path, place: PurePosixPath) -> bool:
        """Add a file. Return False if it is skipped."""
        try:
            check_place(place)
            data, is_program = _read(source)
            if source.suffix != place.suffix:
                data = _from_toml(data, _toml_bodies(place.parts[0]))
            data, dropped = admit(place, data)
            if place.parts[0] == "instructions" and self._has_instructions(data):
                return False
            if (first := self.files.get(place)) is not None:
                if first.data == data:
                    return False
                raise FileSkipped(f"has the same name as {shown(first.source)}")
        except FileSkipped as why:
            self._remark(source, f"{why}: skipped")
            return False
        self.files[place], self._size = File(source, data, is_program), self._size + len(data)
        if len(self.files) > MAX_FILES or self._size > MAX_BYTES:
            limit = f"{MAX_FILES} files or {MAX_BYTES // MIB} MiB"
            raise UsageError(
                f"adding {shown(source)} exceeds the limit of {limit} for personal files: select fewer files"
            )
        if dropped:
            self._remark(source, f"is sent without these front matter keys: {', '.join(dropped)}")
        for imported in _IMPORT.findall(data) if place.parts[0] == "instructions" else ():
            self._remark(
                source, f"imports {imported.decode()}, which is sent only if you also list it as a personal file"
            )
        return True

    def _has_instructions(self, data: bytes) -> bool:
        """Return True if an instructions file with the contents `data` would add nothing new.

        This is the case if the file is empty or duplicates one that has already been added. Duplicates are common,
        because many users share one instructions file between several agents.
        """
        known = (file.data for place, file in self.files.items() if place.parts[0] == "instructions")
        return not data.strip() or data in known

    def _below(self, directory: Path) -> Iterator[Path]:
        """Yield the files under a directory, without entering hidden directories or following directory symlinks."""
        for path in self._inside(directory):
            if not os.path.isdir(path):
                yield path
            elif path.is_symlink() or path.name.startswith("."):
                self._remark(path, "is a hidden directory or a symlink to a directory: skipped")
            else:
                yield from self._below(path)

    def _inside(self, directory: Path) -> list[Path]:
        try:
            return sorted(path for path in directory.iterdir() if path.name not in _CACHES)
        except OSError as error:
            self._remark(directory, f"cannot be read ({error.strerror}): skipped")
            return []

    def _remark(self, path: Path, what: str) -> None:
        self.remarks.append(f"{shown(path)} {what}")


def usual_places() -> Iterator[tuple[str, Path]]:
    """Yield the kind and path of each standard location that contains personal files for a known coding agent."""
    for own in _USUAL:
        top = Path(os.path.expanduser(own.directory(os.environ)))
        for kind, names in own.places.items():
            for path in (top / name for name in names):
                with suppress(UsageError):  # too large
                    if Personal({kind: path}).files:
                        yield kind, path


def shown(path: Path) -> str:
    """Format a path for display, abbreviating the user's home directory to `~`."""
    home = os.path.expanduser("~")
    return f"~/{path.relative_to(home)}" if path.is_relative_to(home) else str(path)


def _read(path: Path) -> tuple[bytes, bool]:
    """Return a file's contents and whether it is executable. Raises FileSkipped."""
    real = Path(os.path.realpath(path))
    # Symlinks into a dotfiles repository are common. Any other symlink could disguise a secret with a harmless name.
    if path.is_symlink() and (real.suffix != ".md" or real.name.startswith(".")):
        raise FileSkipped("is a symlink that does not point to a Markdown file")
    try:
        if not real.is_file():
            raise FileSkipped("is not a regular file")
        with real.open("rb") as file:
            return file.read(MAX_BYTES + 1), bool(os.fstat(file.fileno()).st_mode & 0o100)
    except OSError as error:
        raise FileSkipped(f"cannot be read ({error.strerror})") from None


def _toml_bodies(kind: str) -> list[str]:
    """Return the TOML keys under which agents store the body of this kind of file."""
    return [own.toml_bodies[kind] for own in _USUAL if kind in own.toml_bodies]


def _from_toml(data: bytes, bodies: Sequence[str]) -> bytes:
    """Convert a sub-agent or a command from TOML to Markdown. Raises FileSkipped."""
    try:
        table = tomllib.loads(text_of(data))
    except (ValueError, RecursionError) as error:
        raise FileSkipped(f"is not valid TOML ({error})") from None
    body = next((key for key in bodies if key in table), bodies[0])
    if not isinstance(text := table.pop(body, None), str):
        raise FileSkipped(f"has no {body} key")
    fields = {key: value if isinstance(value, str) else "" for key, value in table.items() if key.isidentifier()}
    return front_matter.join(fields, text.replace("{{args}}", "$ARGUMENTS")).encode()
