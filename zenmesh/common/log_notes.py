"""The notes that a lender's node adds to a run's log and live output. They have no codes, so their form is fixed."""

from __future__ import annotations

from zenmesh.codes import Code, Coded

NOTE_TAG = "[zenmesh] "  # begins such a line
LEFT_OUT = ": left out"  # ends a note about files that were not sent
IGNORED_FILES = "new files that git ignores ("  # begins one of those notes


def note_in(line: str) -> Coded | None:
    """Return the note in a line of a run's log or live output, or None if the lender's node has not written it."""
    if not line.startswith(NOTE_TAG):
        return None
    text = line.removeprefix(NOTE_TAG)
    if text.startswith(IGNORED_FILES) and text.endswith(f"){LEFT_OUT}"):
        return Coded(Code.IGNORED_FILES, text)
    return Coded(Code.LEFT_OUT if text.endswith(LEFT_OUT) else "", text)
