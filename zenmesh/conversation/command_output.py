"""Makes an attachment of the output of a command that the user has run herself."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from zenmesh.handover.masking import Secrets, without_places

KEPT = 1 << 20  # bytes at the end of an output that are searched for secrets
SENT = 50_000  # bytes at its end that are sent; a summary and its errors come last

_TERMINAL_CODE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[\x00-\x08\x0e-\x1f]")


class Attachment(NamedTuple):
    """The text that would leave, and what it lacks of the output."""

    text: str
    masked: int
    is_cut: bool


def attachment_of(command: str, output: bytes, ending: str, directory: Path) -> Attachment:
    """Return a command with its output and its `ending`, without secrets. Raises DirectoryError.

    The secrets are masked before the cut, which could otherwise leave a part of one.
    """
    text = _TERMINAL_CODE.sub("", output.decode(errors="replace"))
    lines = [line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n")]  # a progress bar redraws its line
    text = "\n".join(lines).rstrip()
    secrets = Secrets()
    secrets.add_files(directory)
    secrets.add_seen(f"{command}\n{text}")
    data = without_places(secrets.mask(text), directory).encode()
    is_cut = len(data) > SENT or len(output) >= KEPT
    parts = [f"$ {without_places(secrets.mask(command), directory)}"]
    if is_cut:
        parts.append("[the beginning of the output is left out]")
    parts += [data[-SENT:].decode(errors="ignore"), f"[{ending}]"]
    return Attachment("\n".join(parts) + "\n", secrets.masked.total(), is_cut)
