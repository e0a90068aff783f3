"""Add the borrower's attached files to a prompt.

Each file is copied into the agent's home, where the agent can read it in all later turns. Images and short text files
are sent inline to the model, as are PDFs if the agent supports them.
"""

from __future__ import annotations

import base64
import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from acp import schema

from lending.coding.acp.process import TurnFailed
from zenmesh.coding.presets import declared_by, dialect_of
from zenmesh.coding.presets.preset import Ability

MAX_TEXT = 100_000  # the largest text file that is sent inline, in bytes
MAX_INLINE = 5 << 20  # the largest image or PDF that is sent inline, in bytes; vendors reject larger ones
_CI_LOG = ".ci.log"  # from `pr fix`, whose prompt already has the end of the log
_PDF = "application/pdf"
_TYPES = {
    rb"\x89PNG": "image/png",
    rb"\xff\xd8\xff": "image/jpeg",
    rb"GIF8[79]a": "image/gif",
    rb"RIFF....WEBP": "image/webp",
    rb"%PDF-": _PDF,
}

Block = schema.TextContentBlock | schema.ImageContentBlock | schema.EmbeddedResourceContentBlock


def text_block(text: str) -> Block:
    return schema.TextContentBlock(type="text", text=text)


def blocks_of(directories: Iterable[str], home: str, accepts: schema.PromptCapabilities, preset: str) -> list[Block]:
    """Return prompt blocks for the attached files in `directories`. Raises TurnFailed.

    The directory names are relative to the directory that contains the task socket.
    """
    beside = Path(os.environ.get("ZENMESH_SOCKET", "")).parent
    blocks: list[Block] = []
    for file in (file for name in directories for file in sorted((beside / name).iterdir()) if file.is_file()):
        copy = Path(home, "attachments", file.parent.name[:8], file.name)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
        blocks += _blocks(copy, accepts, preset)
    return blocks


def _blocks(file: Path, accepts: schema.PromptCapabilities, preset: str) -> list[Block]:
    with file.open("rb") as stream:
        data = stream.read(MAX_INLINE + 1)
    type_ = next((type_ for magic, type_ in _TYPES.items() if re.match(magic, data, re.DOTALL)), "")
    named = f"The user has attached the file {file}"
    is_image, fits = type_.startswith("image/"), len(data) <= MAX_INLINE
    if is_image and not (accepts.image and Ability.IMAGES in declared_by(preset)):
        raise TurnFailed(f"cannot attach {file.name}: this agent does not support images")
    if is_image and not fits:
        raise TurnFailed(f"the image {file.name} exceeds the limit of {MAX_INLINE >> 20} MiB")
    if is_image or (type_ and fits and dialect_of(preset).pdf == "image"):
        image = schema.ImageContentBlock(type="image", mime_type=type_, data=base64.b64encode(data).decode())
        return [text_block(f"{named}:"), image]
    if type_ and fits and accepts.embedded_context and dialect_of(preset).pdf == "resource":
        blob = schema.BlobResourceContents(uri=file.as_uri(), mime_type=_PDF, blob=base64.b64encode(data).decode())
        return [text_block(f"{named}:"), schema.EmbeddedResourceContentBlock(type="resource", resource=blob)]
    if not type_ and len(data) <= MAX_TEXT and b"\0" not in data and not file.name.endswith(_CI_LOG):
        with suppress(UnicodeDecodeError):
            return [text_block(f"{named}:\n<attached_file>\n{data.decode()}\n</attached_file>")]
    return [text_block(f"{named}. Read it with your tools.")]
