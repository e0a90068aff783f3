"""Converts the content blocks of an editor's prompt into text and attachments.

- A mentioned file that is sent with the repository is referred to by name only.
- Any other mentioned file is attached only if the user agrees. The user may not have meant to mention it, because
  some editors add the open file to every prompt.
- Text that the editor embeds is included in the prompt, because it may be a selection or contain unsaved edits.
"""

from __future__ import annotations

import base64
import mimetypes
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote, urlsplit

from acp import schema

from frontends.coding.acp import markdown
from frontends.coding.acp.editor import Editor
from frontends.coding.acp.paths import inside
from zenmesh import UsageError
from zenmesh.client.async_client import in_thread
from zenmesh.coding.conversation.mentions import private_files
from zenmesh.files.trees.errors import as_directory_error

MAX_INLINE = 16_000  # characters of resources to inline in the prompt; the rest are attached


@dataclass(slots=True)
class Prompt:
    """A prompt for the agent. Each attachment is either a path or a (name, contents) pair."""

    words: list[str] = field(default_factory=list)
    context: list[str] = field(default_factory=list)
    files: list[Path | tuple[str, bytes]] = field(default_factory=list)

    @property
    def text(self) -> str:
        return "\n\n".join([_joined(self.words).strip(), *self.context]).strip() or "See the attached files."

    def attachments(self, scratch: Path) -> list[Path]:
        """Return the paths of the attachments. In-memory attachments are first written to the directory `scratch`."""
        paths = []
        for number, file in enumerate(self.files):
            paths.append(file if isinstance(file, Path) else scratch / str(number) / file[0])
            if not isinstance(file, Path):
                with as_directory_error(file[0]):
                    paths[-1].parent.mkdir()
                    paths[-1].write_bytes(file[1])
        return paths


async def read(editor: Editor, blocks: Sequence[object], directory: Path, sent: str | None) -> Prompt:
    """Build a prompt from the editor's content blocks. Raises ZenmeshError.

    `sent` is the root hash of the files that were sent with the previous turn.
    """
    prompt, files = Prompt(), {path for block in blocks if (path := _file_of(_uri_of(block))) and _sends(block, path)}
    private = await in_thread(lambda: private_files(files, directory, sent)) if files else set()
    refused = {path for path in sorted(private) if not await _may_send(editor, path)}
    for block in blocks:
        path = _file_of(uri := _uri_of(block))
        if path in refused:
            continue
        name = _name(uri, path, directory)
        match block:
            case schema.TextContentBlock():
                prompt.words.append(block.text)
            case schema.ImageContentBlock():
                suffix = mimetypes.guess_extension(block.mime_type) or ""
                prompt.files.append((f"image-{len(prompt.files) + 1}{suffix}", _decoded(block.data)))
            case schema.ResourceContentBlock():
                prompt.words.append(f"`{name}`")
                prompt.files += [path] if path in private and _sends(block, path) else []
            case schema.EmbeddedResourceContentBlock(resource=resource):
                prompt.words.append(f"`{name}`")
                _embed(prompt, name, path.name if path else "context.txt", resource)
            case _:
                raise UsageError("audio is not supported: the agent only accepts text, images and files")
    if not ("".join(prompt.words).strip() or prompt.files):
        raise UsageError("the message is empty")
    return prompt


def _embed(
    prompt: Prompt, name: str, file: str, resource: schema.TextResourceContents | schema.BlobResourceContents
) -> None:
    if isinstance(resource, schema.BlobResourceContents):
        prompt.files.append((file, _decoded(resource.blob)))
    elif sum(map(len, prompt.context)) + len(resource.text) > MAX_INLINE:
        prompt.files.append((file, resource.text.encode(errors="replace")))
    else:
        text = resource.text.replace("\r\n", "\n").removesuffix("\n")
        prompt.context.append(f"`{name}` in the editor:\n{markdown.block(text)}")


async def _may_send(editor: Editor, path: Path) -> bool:
    title = f"Send {path} to the lender? It is not among the files sent with the repository"
    return await editor.choose(title, "other", ["Send"], "Don't send") is not None


def _sends(block: object, path: Path) -> bool:
    """Return True if there is content to send for a `path` that the prompt mentions.

    A file always has content. A directory has content only if the editor has embedded text for it in `block`.
    """
    return isinstance(block, schema.EmbeddedResourceContentBlock) or not os.path.isdir(path)


def _uri_of(block: object) -> str:
    if isinstance(block, schema.EmbeddedResourceContentBlock):
        return block.resource.uri
    return block.uri if isinstance(block, schema.ResourceContentBlock) else ""


def _file_of(uri: str) -> Path | None:
    """Return the path of a `file:` URI, or None for other URIs. Plain paths, which some editors send, also work."""
    if not uri.lower().startswith(("file:", "/")):
        return None
    try:
        path = uri if uri.startswith("/") else unquote(urlsplit(uri).path, errors="surrogateescape")
    except ValueError:
        path = ""
    if "\0" in path or not path.startswith("/"):
        raise UsageError(f"{uri} is not a valid file URI")
    return Path(path)


def _name(uri: str, path: Path | None, directory: Path) -> str:
    """Return a display name for a resource. The name does not reveal the user's absolute paths to the lender."""
    if path is None:
        return uri if uri.startswith(("http://", "https://")) else "context"
    lines = uri.partition("#")[2] if not uri.startswith("/") else ""
    return (inside(directory, path) or path.name) + f"#{lines}" * bool(lines)


def _decoded(data: str) -> bytes:
    try:
        return base64.b64decode(data)
    except ValueError:
        raise UsageError("the editor sent a file that is not valid base64") from None


def _joined(words: Sequence[str]) -> str:
    """Join the text blocks of a prompt. A newline is inserted where no space or punctuation separates two blocks."""
    text = ""
    for word in words:
        text += "\n" * bool(text and word and not text[-1].isspace() and word[0] not in " \t\n.,;:!?)") + word
    return text
