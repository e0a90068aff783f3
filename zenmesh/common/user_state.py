"""Small files that the client keeps in the user's state directory, and that expire."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from zenmesh.common.directories import state_directory as state_directory

KEPT_S = 90 * 24 * 3600  # longer than any task keeps its files


def name_of(directory: Path) -> bytes:
    """Return the hash of a directory's real path, as stored in `Root.origin`."""
    return sha256(os.fsencode(directory)).digest()[:16]


def write_note(place: Path, data: bytes) -> None:
    """Atomically write `data` to the file `place`, and delete expired files in its directory. Errors are ignored."""
    import tempfile

    with suppress(OSError):
        place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        handle, temporary = tempfile.mkstemp(dir=place.parent)
        try:
            with open(handle, "wb") as file:
                file.write(data)
            os.replace(temporary, place)
        finally:
            Path(temporary).unlink(missing_ok=True)
        remove_old(place.parent.iterdir())


def remove_old(notes: Iterable[Path]) -> None:
    """Remove the files in `notes` that are older than `KEPT_S`, skipping any that cannot be removed."""
    with suppress(OSError):  # `notes` may still be listing a directory
        for note in notes:
            with suppress(OSError):
                if note.stat().st_mtime < time.time() - KEPT_S:
                    note.unlink()
