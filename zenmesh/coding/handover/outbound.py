"""Find a conversation with the user's local coding agent, and prepare its messages for sending to a lender."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from zenmesh.coding.handover.masking import Secrets, without_places
from zenmesh.coding.handover.messages import CUT, Message, OmittedEntry, Role, newest, note
from zenmesh.coding.handover.state import Handover, program_of
from zenmesh.coding.handover.transcripts import Program, Reader, Transcript
from zenmesh.errors import UsageError

_LISTED = 5  # maximum number of conversations listed in an error
_NOTE = (
    "This conversation started on the user's machine and continues here with a copy of the files. Only its messages"
    " were transferred. Tool calls and their results are omitted, so read files again. Secrets appear as [masked:"
    " NAME]."
)


@dataclass(frozen=True)
class Outbound:
    """A local conversation, prepared for sending to a lender. Returned by `prepare`.

    `messages` lists the `(role, text)` pairs that would be sent, with secrets masked.
    """

    program: Program
    transcript: Transcript
    messages: list[Message]
    older: int  # the number of messages that did not fit
    damaged: int  # the number of lines that could not be read
    masked: Mapping[str, int]  # how often each secret was masked, by its label
    kept: Sequence[OmittedEntry] = ()  # user entries that are not sent, each with its masked first line

    def handover(self, preset: str) -> Handover:
        """Return the value for the `handover` option of `Client.submit`.

        `preset` is the coding agent that will continue the conversation: "claude" or "codex".
        """
        missing = f" Its first {self.older} messages were omitted." if self.older else ""
        return Handover(preset, [note(_NOTE + missing), *self.messages])


def prepare(
    preset: str, directory: Path, id_: str = "", exclude: Sequence[str] = (), include: Sequence[str] = ()
) -> Outbound:
    """Read a conversation from your local coding agent and mask its secrets, without sending anything.

    `preset` is "claude" or "codex". `id_` is a conversation ID or ID prefix, and defaults to the latest conversation
    in the repository `directory`. Pass the same `exclude` and `include` patterns as for the task, so that secrets
    from files that are not sent are masked.

    Raises `UsageError` if no matching conversation is found, and `DirectoryError` if the repository cannot be read.
    """
    program, directory, secrets = program_of(preset), directory.resolve(), Secrets()
    secrets.add_files(directory, exclude, include)
    for transcript in [_named(program, id_, directory)] if id_ else _begun_here(program, directory):
        messages, older = newest(program.read(transcript, reader := Reader(secrets.add_seen)))
        if messages:
            masked = [Message(role, without_places(secrets.mask(text), directory)) for role, text in messages]
            counts = secrets.masked.copy()
            cut = [OmittedEntry("the middle of a long message", text) for _, text in messages if CUT in text]
            kept = [
                OmittedEntry(kind, secrets.mask(text.strip().partition("\n")[0]))
                for kind, text in (*reader.kept, *cut)
            ]
            return Outbound(program, transcript, masked, older, reader.damaged, counts, kept)
    if id_:
        raise UsageError(f"{program.title} conversation {id_} has no messages")
    advice = f"use `--from {preset}:ID` to select one from another directory"
    raise UsageError(f"no {program.title} conversation for {directory} found in {program.home}: {advice}")


def first_prompt(messages: Sequence[Message]) -> str:
    """Return the beginning of the first prompt, as one line."""
    text = " ".join(next((text for role, text in messages if role is Role.USER), "").split())
    return text if len(text) <= 60 else f"{text[:59]}…"


def _begun_here(program: Program, directory: Path) -> Iterator[Transcript]:
    """Yield the local agent's conversations for the repository `directory`, newest first.

    This includes conversations that were started in the repository's root, in the current directory, or in any
    directory between the two.
    """
    here = Path.cwd()
    places = {directory, *(place for place in (here, *here.parents) if place.is_relative_to(directory))}
    return (transcript for transcript in program.transcripts() if program.begun_in(transcript, places))


def _named(program: Program, id_: str, directory: Path) -> Transcript:
    found = [transcript for transcript in program.transcripts() if transcript.id.startswith(id_)]
    if len({transcript.id for transcript in found}) == 1:
        return found[0]
    others = islice(found or _begun_here(program, directory), _LISTED)
    rows = "; ".join(f'{one.id} "{first_prompt(program.read(one, Reader()))}"' for one in others)
    problem = f"{program.title} has {'several conversations' if found else 'no conversation'} with ID {id_}"
    raise UsageError(f"{problem}. Most recent{'' if found else ' in this directory'}: {rows}" if rows else problem)
