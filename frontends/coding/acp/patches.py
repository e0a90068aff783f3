"""Previews the agent's changes as diffs, and applies them once the user gives permission."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from pathlib import Path

from acp import schema

from frontends.coding.acp import markdown
from frontends.coding.acp.editor import Content, Editor, text_content
from frontends.coding.acp.paths import local_path
from wire.text import counted
from zenmesh import Task, ZenmeshError
from zenmesh.client.async_client import in_thread
from zenmesh.coding.conversation.preview import previewed
from zenmesh.common.manifest import KIB, MIB, Kind
from zenmesh.files import Change
from zenmesh.files.git.unreadable import Form, form_of
from zenmesh.files.git.visible import decoded, visible, visible_lines
from zenmesh.files.trees.blobs import Blob, Edit

MAX_FILE = 512 * KIB  # maximum size of a file version to show, in bytes
MAX_SHOWN = 8 * MIB
MAX_FILES = 200  # maximum number of files shown as diffs
MAX_NAMED = 5000  # maximum number of additional files listed by name

_KINDS = {Kind.FILE: "a regular file", Kind.PROGRAM: "executable"}


@dataclass(frozen=True, slots=True)
class Review:
    """A preview of the changes that applying a task's result would make to the user's current files."""

    changes: list[Change]
    conflicts: dict[str, str]
    diffs: list[Content]
    warnings: Sequence[str] = ()  # about files that the diffs cannot show plainly


def review_of(work: Task, directory: Path, paths: Sequence[str] = ()) -> Review:
    """Preview the changes that applying a task's result would make, with as many diffs as the size limits allow.

    Raises ZenmeshError.
    """
    diffs, room = list[Content](), MAX_SHOWN
    with previewed(work, directory, paths) as preview:
        for path, (old, new) in list(preview.writes.items())[:MAX_FILES]:
            size = max(blob.size if blob else 0 for blob in (old, new))
            fits = size <= min(MAX_FILE, room)
            diffs += _diff(directory, os.fsdecode(path), old, new, fits=fits)
            room -= 2 * size * fits
    if rest := list(preview.writes)[MAX_FILES:]:
        names = ", ".join(_code(os.fsdecode(path)) for path in rest[:MAX_NAMED]) + " …" * (len(rest) > MAX_NAMED)
        diffs.append(
            text_content(
                f"{len(rest):,} more files are not shown: {names}. To see them, run `zenmesh task diff {work.id}`"
            )
        )
    return Review(preview.changes, preview.conflicts, diffs, preview.warnings)


def _diff(directory: Path, name: str, old: Blob | None, new: Blob | None, *, fits: bool) -> list[Content]:
    def remark(text: str) -> list[Content]:
        return [text_content(f"{_code(name)} {text}")]

    if new is not None and new.kind is Kind.LINK:
        return remark(f"becomes a symlink to {_code(decoded(new.read()))}")
    parts: list[Content] = []
    if new and new.kind is not (old.kind if old else Kind.FILE):
        parts = remark(f"changes mode or type: it becomes {_KINDS[new.kind]}" if old else "is executable")
    if form_of(os.fsencode(name), Edit(old, old, new)) in (Form.MEDIA, Form.BINARY):
        return [*remark("is binary" if new else "is deleted"), *parts]
    if not fits:
        return [*remark("is too large to show" if new else "is deleted"), *parts]
    versions = [decoded(blob.read() if blob else b"").split("\n") for blob in (old, new)]
    crlf = all(line.endswith("\r") for lines in versions for line in lines[:-1])
    old_text, new_text = ("\n".join(visible_lines(lines, crlf)) for lines in versions)
    if (path := local_path(directory, name)) is None:
        return [*parts, *remark(f"becomes:\n{markdown.block(new_text)}" if new else "is deleted")]
    return [schema.FileEditToolCallContent(path=path, old_text=old_text if old else None, new_text=new_text), *parts]


def _code(name: str) -> str:
    return markdown.code(visible(name))


async def offer(
    editor: Editor, work: Task, directory: Path, *, ask: bool = True, markers: bool = False, paths: Sequence[str] = ()
) -> bool:
    """Show the agent's changes and, if `ask` is true, offer to apply them. Return False if there are no changes."""
    review = await in_thread(lambda: review_of(work, directory, paths))
    if not review.changes:
        return False
    files = counted(len(review.changes), "file")
    editor.note(f"The agent's changes to {files}:\n\n{listed(review.changes)}")
    for warning in review.warnings:
        editor.note(f"Warning: {markdown.code(warning)}")
    if review.conflicts:
        causes = [f"- {_code(path)}: {why}" for path, why in review.conflicts.items()][:MAX_FILES]
        editor.note("\n".join(["These changes conflict with your edits:", "", *causes]))
    if not ask or (review.conflicts and not markers):
        editor.start_call(f"Changes to {files}", "edit", "completed", content=review.diffs or None)
        if ask:
            editor.note(
                "No changes were applied. Use `/apply --conflicts` to write conflict markers, or ask the agent to"
                " redo its changes."
            )
        return True
    button = "Apply with conflict markers" if review.conflicts else "Apply"
    call, chosen = await editor.permission(f"Apply changes to {files}", "edit", [button], "Not now", review.diffs)
    if chosen is None:
        editor.note(
            "No changes were applied. The agent's work is saved: continue the conversation, or use `/apply` or"
            " `/branch` later."
        )
        return True
    applying = asyncio.ensure_future(
        in_thread(lambda: work.apply(directory, conflicts=bool(review.conflicts), paths=paths, lacking=True))
    )
    try:
        await asyncio.wait([applying])
    finally:  # the apply continues after a cancel, so always report its outcome
        await _report_outcome(editor, call, applying)
    return True


async def _report_outcome(editor: Editor, call: str, applying: Awaitable[list[Change]]) -> None:
    try:
        done = await applying
    except ZenmeshError:
        editor.change_call(call, "failed")
        raise
    editor.change_call(call, "completed")
    marked = [one for one in done if one.status == "conflict"]
    resolve = f" Resolve these conflicts:\n\n{listed(marked)}" if marked else ""
    editor.note(f"Applied changes to {counted(len(done), 'file')}. Use `/undo` to revert.{resolve}")


def listed(changes: Sequence[Change]) -> str:
    """Format changes as a Markdown list."""
    lines = [
        f"- {one.status} {f'{_code(one.old_path)} to ' if one.old_path else ''}{_code(one.path)}"
        for one in changes[:MAX_FILES]
    ]
    return "\n".join(lines + [f"- and {len(changes) - MAX_FILES:,} more"] * (len(changes) > MAX_FILES))
