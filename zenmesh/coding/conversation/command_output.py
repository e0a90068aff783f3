"""Turn the output of a shell command that the user ran into an attachment."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from zenmesh.coding.handover.masking import Secrets, without_places

KEPT = 1 << 20  # this many trailing bytes of output are scanned for secrets
SENT = 50_000  # this many trailing bytes are sent, since summaries and errors come last

_TERMINAL_CODE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[\x00-\x08\x0e-\x1f]")


class Attachment(NamedTuple):
    """The text to send, the number of secrets masked in it, and whether it was truncated."""

    text: str
    masked: int
    is_cut: bool


def attachment_of(command: str, output: bytes, ending: str, directory: Path) -> Attachment:
    """Format a command, its output and its exit status (`ending`), with secrets masked. Raises DirectoryError.

    Secrets are masked before the output is truncated. Otherwise, truncation could cut a secret in two and leave part
    of it unmasked.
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
        parts.append("[earlier output omitted]")
    parts += [data[-SENT:].decode(errors="ignore"), f"[{ending}]"]
    return Attachment("\n".join(parts) + "\n", secrets.masked.total(), is_cut)
