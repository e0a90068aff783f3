"""Write a borrower's personal files in the formats that an agent expects. The borrower is not trusted."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from zenmesh.coding.personal import front_matter
from zenmesh.coding.personal.places import INSTRUCTIONS
from zenmesh.coding.personal.rules import MAX_BYTES, MAX_DEPTH, MAX_FILES, SKILL, FileSkipped, admit
from zenmesh.coding.presets.preset import Places
from zenmesh.common.manifest import FILES, Kind
from zenmesh.files.trees.errors import Report, Tell, as_directory_error, left_out
from zenmesh.files.trees.store import Caps, Chunks, Contents, entries_of


def write(root: bytes, store: Chunks, directory: Path, places: Places, tell: Tell) -> None:
    """Write a borrower's personal files from `root` to a new directory, skipping files that are not allowed.

    Raises DirectoryError.
    """
    instructions = []
    with Report(tell) as report, as_directory_error("the personal files"):
        directory.mkdir()
        admitted = list(_admitted(root, store, report))
        skills = {path.parts[1] for path, _, _ in admitted if path.parts[0] == "skills"}
        for path, data, is_program in admitted:
            if path.parts[0] == "instructions":
                instructions.append(data.strip())
                continue
            if path.parts[0] == "subagents":
                path, data = _subagent(path, data, places)
            elif path.parts[0] == "commands" and not places.commands:
                path, data = _command_as_skill(path, data)
                if path.parts[1] in skills:
                    continue
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_bytes(data)
            (directory / path).chmod(0o755 if is_program else 0o644)
        if instructions:
            (directory / INSTRUCTIONS).write_bytes(b"\n\n".join(instructions) + b"\n")


def _admitted(root: bytes, store: Chunks, report: Report) -> Iterator[tuple[PurePosixPath, bytes, bool]]:
    contents = Contents(store)
    for entry in entries_of(root, store, Caps(entries=MAX_FILES * MAX_DEPTH, size=MAX_BYTES)):
        path = PurePosixPath(os.fsdecode(entry.path))
        try:
            if entry.kind in FILES:
                yield path, admit(path, b"".join(contents.of(entry))).data, entry.kind is Kind.PROGRAM
            elif entry.kind is not Kind.DIRECTORY:
                raise FileSkipped("is a symlink")
        except FileSkipped as why:
            report(entry.path, left_out(f"(a personal file) {why}"))


def _subagent(path: PurePosixPath, data: bytes, places: Places) -> tuple[PurePosixPath, bytes]:
    fields, body = front_matter.split(data.decode())
    fields["name"] = _slug(fields["name"])
    allowed, limit = fields.pop("tools", "").replace(",", " ").split(), {}
    if allowed and places.subagent_limit:
        limit = places.subagent_limit(allowed)
    elif allowed and not {"Edit", "Write"}.intersection(allowed):
        body = f"Do not modify any files.\n\n{body}"
    settings = {**fields, **places.subagent_fields, **limit}
    if places.subagent_toml:
        settings[places.subagent_toml] = body
        lines = (f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in settings.items())
        return path.with_suffix(".toml"), "".join(lines).encode()
    return path, front_matter.join(settings, body).encode()


def _command_as_skill(path: PurePosixPath, data: bytes) -> tuple[PurePosixPath, bytes]:
    fields, body = front_matter.split(data.decode())
    name = _slug("-".join(path.with_suffix("").parts[1:]))
    about = f"Use only when the user asks for the command {name}. {fields['description']}"
    body = body.replace("$ARGUMENTS", "(the arguments that the user typed after the command)")
    return PurePosixPath("skills", name, SKILL), front_matter.join(
        {"name": name, "description": about}, body
    ).encode()


def _slug(name: str) -> str:
    """Convert `name` to a form that every supported coding agent accepts."""
    return re.sub(r"[^a-z0-9_]+", "-", name.lower())[:64].strip("-") or "unnamed"
