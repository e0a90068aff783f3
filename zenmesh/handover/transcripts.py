"""Reads and writes the files of JSON lines in which coding agents keep a conversation."""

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

from zenmesh.common.manifest import MIB
from zenmesh.errors import UsageError
from zenmesh.handover.messages import Kept, Message
from zenmesh.presets import PRESETS

MAX_LINE = 64 * MIB  # a longer record holds images or a tool's output

Record = dict[str, Any]


class Transcript(NamedTuple):
    """The file of one conversation."""

    id: str
    path: Path


class Reader:
    """Reads transcripts line by line. `watch` gets each line, also those that hold no message."""

    def __init__(self, watch: Callable[[str], None] = lambda line: None) -> None:
        self.damaged = 0  # the number of lines that were skipped
        self.kept: list[Kept] = []  # the user's records that became no message
        self._watch = watch

    def records(self, path: Path) -> Iterator[Record]:
        """Yield the records of a file. Its program may still be writing the last line. Raises UsageError."""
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
            raise UsageError(f"{path} cannot be read: {getattr(error, 'strerror', None) or error}") from None


class Program(ABC):
    """The format and the place of one program's transcripts. `home` is the program's directory."""

    preset: ClassVar[str]
    resume: ClassVar[str]  # the command that takes a conversation's id

    def __init__(self, home: Path | None = None) -> None:
        self.title = PRESETS[self.preset].title
        self.home = home or Path(PRESETS[self.preset].own.directory(environ)).expanduser()

    @abstractmethod
    def transcripts(self) -> list[Transcript]:
        """List the conversations of all directories, the newest first."""

    @abstractmethod
    def begun_in(self, transcript: Transcript, directories: Collection[Path]) -> bool:
        """Return True if the user began this conversation in one of these directories."""

    @abstractmethod
    def read(self, transcript: Transcript, reader: Reader) -> list[Message]:
        """Return the messages, without those that the user has taken back. Raises UsageError."""

    @abstractmethod
    def write(
        self, id_: str, messages: Sequence[Message], directory: Path, *, at_lender: bool = False
    ) -> tuple[str, bytes]:
        """Return the path below `home`, and the content, of a new transcript."""

    def unknown_format(self, path: Path) -> UsageError:
        """Return the error for a transcript that this version cannot read."""
        return UsageError(f"{path.name} has a format that zenmesh does not know from {self.title}: update zenmesh")


def newest_first(paths: Iterable[Path]) -> list[Path]:
    """Sort regular files by the time of their last change."""
    times = {}
    for path in paths:
        with suppress(OSError):
            if path.is_file():
                times[path] = path.stat().st_mtime_ns
    return sorted(times, key=lambda path: (times[path], path), reverse=True)


def json_lines(records: Iterable[Record]) -> bytes:
    """Encode records. A program may search its lines as text, and find nothing in JSON with spaces."""
    return b"".join(json.dumps(record, separators=(",", ":")).encode() + b"\n" for record in records)


def timestamp() -> str:
    """Return the present time as the programs write it."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def parsed(line: str) -> Record | None:
    """Return the JSON object in a line, or None."""
    with suppress(ValueError, RecursionError):
        if isinstance(record := json.loads(line), dict):
            return record
    return None
