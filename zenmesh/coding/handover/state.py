"""Pack and unpack a borrowed agent's history.

The history is the agent's home directory, which contains a transcript and the ACP adapter's record of the session ID.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from pkgutil import resolve_name
from typing import NamedTuple
from uuid import uuid4

from zenmesh.coding.handover.messages import Message, Role
from zenmesh.coding.handover.transcripts import Program, Reader, parsed
from zenmesh.coding.presets import MOVABLE, PRESETS, listed
from zenmesh.common.manifest import FILES, KIB, MIB, Entry, Kind, order
from zenmesh.errors import UsageError
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.paths import parents
from zenmesh.files.trees.store import Chunks, Contents, entries_of

RECORD = b".zenmesh-conversation.json"  # written by the lender's ACP adapter
MAX_HISTORY = 512 * MIB


class Handover(NamedTuple):
    """The messages that a new conversation starts with.

    The task is sent only to agents that use the given `preset`.
    """

    preset: str
    messages: Sequence[Message]


def program_of(preset: str, home: Path | None = None) -> Program:
    """Return the transcript reader and writer for a preset. Raises UsageError."""
    if preset not in MOVABLE:
        raise UsageError(f"conversations can only be transferred between {listed(MOVABLE, 'and')}, not {preset!r}")
    program: type[Program] = resolve_name(PRESETS[preset].transcripts)
    return program(home)


def pack(preset: str, messages: Sequence[tuple[str, str]], store: Chunks) -> bytes:
    """Store an agent home directory with a transcript of the `(role, text)` messages, and return the root hash."""
    id_, said = str(uuid4()), [Message(Role(role), text) for role, text in messages]
    name, transcript = program_of(preset).write(id_, said, Path("/"), at_lender=True)
    path = f"{_folder(preset)}/{name}".encode()
    contents = {path: transcript, RECORD: json.dumps({"session": id_, "turns": 1}).encode()}
    entries = [*(Entry(one, Kind.DIRECTORY) for one in parents(path)), *(Entry(one, Kind.FILE) for one in contents)]
    packer = Packer(store)
    for entry in sorted(entries, key=order):
        packer.add(entry, [contents[entry.path]] if entry.path in contents else None)
    return packer.finish()


def unpack(preset: str, root: bytes, store: Chunks, reader: Reader) -> list[Message]:
    """Read the conversation's messages from the agent history that a lender returned.

    The history is a copy of the agent's home directory, and `root` is its root hash in `store`. Raises UsageError or
    DirectoryError.
    """
    with tempfile.TemporaryDirectory() as scratch, as_directory_error("the lender's history"):
        program, contents = program_of(preset, Path(scratch, _folder(preset))), Contents(store)
        id_ = _session_in(root, store)
        for entry in _transcripts_in(root, store, f"{_folder(preset)}/".encode(), id_.encode()):
            path = Path(scratch, os.fsdecode(entry.path))  # manifest paths cannot escape, and no symlinks are created
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("xb") as file:
                file.writelines(contents.of(entry))
        for transcript in program.transcripts():
            if transcript.id == id_:
                return program.read(transcript, reader)
    raise UsageError(f"the lender's history contains no {program.title} transcript")


def _folder(preset: str) -> str:
    """Return the agent's data directory, relative to the home of a borrowed agent."""
    return PRESETS[preset].own.directory({}).removeprefix("~/")


def _session_in(root: bytes, store: Chunks) -> str:
    for entry in entries_of(root, store):
        if entry.path == RECORD and entry.kind in FILES and entry.size <= 256 * KIB:
            match parsed(b"".join(Contents(store).of(entry)).decode(errors="replace")):
                case {"session": str(id_)} if id_ and id_.isascii():
                    return id_
    raise UsageError("the lender's history does not contain a session ID")


def _transcripts_in(root: bytes, store: Chunks, folder: bytes, id_: bytes) -> Iterator[Entry]:
    room = MAX_HISTORY
    for entry in entries_of(root, store):
        name = os.path.basename(entry.path)
        if entry.kind in FILES and entry.path.startswith(folder) and id_ in name and name.endswith(b".jsonl"):
            if (room := room - max(entry.size, MIB)) < 0:
                raise UsageError(f"the lender's history exceeds the limit of {MAX_HISTORY // MIB} MiB")
            yield entry
