"""Read and write the JSON Lines files in which coding agents store their conversations."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from io import BufferedReader
from os import environ
from pathlib import Path
from typing import IO, Any, ClassVar, NamedTuple

import zstandard

from zenmesh.coding.handover.messages import Message, OmittedEntry
from zenmesh.coding.presets import PRESETS
from zenmesh.common.manifest import MIB
from zenmesh.errors import UsageError

MAX_LINE = 64 * MIB  # longer records contain images or tool output

Record = dict[str, Any]


class Transcript(NamedTuple):
    """The transcript file of one conversation."""

    id: str
    path: Path


class Reader:
    """Reads transcripts line by line.

    The `watch` callback receives every line, including lines that contain no message.
    """

    def __init__(self, watch: Callable[[str], None] = lambda line: None) -> None:
        self.damaged = 0  # the number of lines that were skipped
        self.kept: list[OmittedEntry] = []  # user entries that were not converted to messages
        self._watch = watch

    def records(self, path: Path) -> Iterator[Record]:
        """Yield a file's records, tolerating a last line that is still being written. Raises UsageError."""
        try:
            with ExitStack() as stack:
                file: IO[bytes] = stack.enter_context(path.open("rb"))
                if path.suffix == ".zst":
                    plain: Any = zstandard.ZstdDecompressor().stream_reader(file, read_across_frames=True)
                    file = BufferedReader(plain)
                while line := file.readline(MAX_LINE):
                    self._watch(text := line.decode(errors="replace"))
                    if (record := parsed(text)) is not None:
                        yield record
                    elif line.endswith(b"\n") and line.strip():
                        self.damaged += 1
        except (OSError, zstandard.ZstdError) as error:
            raise UsageError(f"cannot read {path}: {getattr(error, 'strerror', None) or error}") from None


class Program(ABC):
    """The format and location of one coding agent's transcripts. `home` is the agent's data directory."""

    preset: ClassVar[str]
    resume: ClassVar[str]  # the command that resumes a conversation, given its ID

    def __init__(self, home: Path | None = None) -> None:
        self.title = PRESETS[self.preset].title
        self.home = home or Path(PRESETS[self.preset].own.directory(environ)).expanduser()

    @abstractmethod
    def transcripts(self) -> list[Transcript]:
        """List the conversations from all directories, newest first."""

    @abstractmethod
    def begun_in(self, transcript: Transcript, directories: Collection[Path]) -> bool:
        """Return True if the user started this conversation in one of these directories."""

    @abstractmethod
    def read(self, transcript: Transcript, reader: Reader) -> list[Message]:
        """Return the transcript's messages, except those that the user has rewound. Raises UsageError."""

    @abstractmethod
    def write(
        self, id_: str, messages: Sequence[Message], directory: Path, *, at_lender: bool = False
    ) -> tuple[str, bytes]:
        """Build a new transcript, and return its path relative to `home` and its content."""

    def unknown_format(self, path: Path) -> UsageError:
        """Return the error for a transcript that this version cannot read."""
        return UsageError(f"{path.name} uses an unsupported {self.title} transcript format: upgrade zenmesh")


def newest_first(paths: Iterable[Path]) -> list[Path]:
    """Return the regular files among `paths`, most recently modified first."""
    times = {}
    for path in paths:
        with suppress(OSError):
            if path.is_file():
                times[path] = path.stat().st_mtime_ns
    return sorted(times, key=lambda path: (times[path], path), reverse=True)


def json_lines(records: Iterable[Record]) -> bytes:
    """Encode records as compact JSON Lines.

    Agents may search a transcript's raw text, and extra spaces would make those searches fail.
    """
    return b"".join(json.dumps(record, separators=(",", ":")).encode() + b"\n" for record in records)


def timestamp() -> str:
    """Return the current time in the format that transcripts use."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def parsed(line: str) -> Record | None:
    """Return the JSON object in a line, or None."""
    with suppress(ValueError, RecursionError):
        if isinstance(record := json.loads(line), dict):
            return record
    return None
