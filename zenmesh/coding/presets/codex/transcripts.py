"""Read and write Codex transcripts: `sessions/YEAR/MONTH/DAY/rollout-TIME-ID.jsonl`.

A file contains both the model's input and the events that the user saw. Messages are read from the events, because
the model's input does not distinguish prompts from injected instructions. A fork or an edited prompt starts a new
file, which refers to the preceding part of an older file.
"""

from __future__ import annotations

import re
import time
import tomllib
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from uuid import uuid4

from zenmesh.coding.handover.messages import (
    FORM,
    IMAGE,
    TAKEN_BACK,
    Message,
    OmittedEntry,
    Role,
    kept_of,
    messages_of,
    texts_of,
)
from zenmesh.coding.handover.transcripts import (
    Program,
    Reader,
    Record,
    Transcript,
    json_lines,
    newest_first,
    timestamp,
)
from zenmesh.errors import UsageError

_NAME = re.compile(r"rollout-[\dT-]{19}-(?P<id>[0-9a-f-]{36})(_(?P<part>[0-9a-f-]{36}))?\.jsonl(\.zst)?")
# Editors and the app put open files and the selection before a heading. Without a known heading, keep all text.
_CONTEXT = re.compile(r".*## My request(?: for \w+)?:|\s*# Context from my IDE.*|", re.DOTALL)
_SYSTEM_CONFIG = Path("/etc/codex/config.toml")
_MAX_FILES = 500  # per conversation


class Codex(Program):
    """The transcript format of Codex."""

    preset = "codex"
    resume = "codex resume"

    def transcripts(self) -> list[Transcript]:
        found: dict[str, Transcript] = {}
        for path in newest_first(self.home.glob("sessions/**/rollout-*")):
            if name := _NAME.fullmatch(path.name):
                found.setdefault(name["id"], Transcript(name["id"], path))
        return list(found.values())

    def begun_in(self, transcript: Transcript, directories: Collection[Path]) -> bool:
        match next(Reader().records(transcript.path), None):
            case {"payload": {"parent_thread_id": str()} | {"source": {"subagent": _}}}:
                return False
            case {"payload": {"cwd": str(directory)}}:
                return Path(directory) in directories
        return False

    def read(self, transcript: Transcript, reader: Reader) -> list[Message]:
        found: list[Message] = []
        prompts: list[int] = []  # where each prompt begins in `found`
        has_prompts = has_answers = False
        for record in self._records(transcript.path, reader):
            match record.get("type"), record.get("payload"):
                case "event_msg", (
                    {"type": "user_message", "message": content}
                    | {"type": "item_completed", "item": {"type": "UserMessage", "content": content}}
                ):
                    has_prompts = True
                    prompts.append(len(found))
                    found += _prompt(record["payload"], content, reader)
                case "event_msg", (
                    {"type": "agent_message", "message": content}
                    | {"type": "item_completed", "item": {"type": "AgentMessage", "content": content}}
                    | {"type": "item_completed", "item": {"type": "Plan", "text": content}}
                ):
                    found += messages_of(Role.ASSISTANT, texts_of(content))
                case "event_msg", {"type": "thread_rolled_back", "num_turns": int(count)} if count > 0 and prompts:
                    gone = found[prompts[-count:][0] :]
                    reader.kept += [OmittedEntry(TAKEN_BACK, text) for role, text in gone if role is Role.USER]
                    del found[prompts[-count:][0] :], prompts[-count:]
                case "compacted", {"message": str(summary)}:
                    found += messages_of(Role.SUMMARY, [summary])
                case "response_item", {"type": "function_call", "name": "request_user_input"}:
                    reader.kept.append(OmittedEntry(FORM))
                case "response_item", {"role": "assistant"}:
                    has_answers = True
        if has_answers and not has_prompts:
            raise self.unknown_format(transcript.path)
        return found

    def _records(self, path: Path, reader: Reader) -> Iterator[Record]:
        """Yield a conversation's records from all of its files, oldest first."""
        parts: list[tuple[Path, int | None]] = [(path, None)]  # each file, and the ordinal to stop before
        while base := self._base_of(parts[-1][0]):
            if len(parts) == _MAX_FILES:
                raise self.unknown_format(path)
            parts.append(base)
        for file, end in reversed(parts):
            yield from takewhile(partial(_is_before, end), reader.records(file))

    def _base_of(self, path: Path) -> tuple[Path, int] | None:
        """Return the older transcript file that `path` continues, and the position at which `path` branches off."""
        match next(Reader().records(path), None):
            case {"payload": {"history_base": {"thread_id": str(id_), "end_ordinal_exclusive": int(end)}}}:
                for other in (*self.home.glob("sessions/**/rollout-*"), *self.home.glob("archived_sessions/*")):
                    if (name := _NAME.fullmatch(other.name)) and (name["part"] or name["id"]) == id_:
                        return other, end
                raise UsageError(f"{path.name} continues an earlier conversation whose file no longer exists")
            case {"type": "session_meta", "payload": dict(meta)} if meta.get("history_base") is None:
                if meta.get("history_mode", "legacy") in ("legacy", "paginated"):
                    return None
        raise self.unknown_format(path)

    def write(
        self, id_: str, messages: Sequence[Message], directory: Path, *, at_lender: bool = False
    ) -> tuple[str, bytes]:
        now = timestamp()
        meta = {"id": id_, "session_id": id_, "timestamp": now, "cwd": str(directory), "history_mode": "paginated"}
        meta |= {"originator": "zenmesh", "cli_version": "0.0.0", "source": "cli"}
        meta["model_provider"] = "zenmesh" if at_lender else self._provider()  # must match for Codex to resume
        parts = [("session_meta", meta), *(part for turn in _turns(messages) for part in _turn_records(id_, turn))]
        records = (
            {"timestamp": now, "ordinal": ordinal, "type": kind, "payload": payload}
            for ordinal, (kind, payload) in enumerate(parts)
        )
        return time.strftime(f"sessions/%Y/%m/%d/rollout-%Y-%m-%dT%H-%M-%S-{id_}.jsonl"), json_lines(records)

    def _provider(self) -> str:
        """Return the model provider that the user's Codex configuration selects for new conversations."""
        for path in (self.home / "config.toml", _SYSTEM_CONFIG):
            with suppress(OSError, ValueError):
                config = tomllib.loads(path.read_text(encoding="utf-8"))
                match config.get("profiles"), config.get("profile"):
                    case dict(profiles), str(name) if isinstance(profiles.get(name), dict):
                        config |= profiles[name]
                if isinstance(provider := config.get("model_provider"), str):
                    return provider
        return "openai"


def _prompt(event: Record, content: object, reader: Reader) -> list[Message]:
    """Return the text that the user typed in a prompt, and record the prompt's other parts as not transferred."""
    typed = []
    for text in texts_of(content):
        typed.append(words := _CONTEXT.sub("", text, count=1))
        reader.kept += [OmittedEntry("an editor's context", text.removesuffix(words))] * (words != text) + kept_of(
            words
        )
    images = (event.get(name) for name in ("images", "local_images"))
    reader.kept += [OmittedEntry(IMAGE) for listed in images if isinstance(listed, list) for _ in listed]
    reader.kept += [one for one in kept_of(content) if not one.text]
    return messages_of(Role.USER, typed)


def _is_before(end: int | None, record: Record) -> bool:
    return end is None or (isinstance(ordinal := record.get("ordinal"), int) and ordinal < end)


def _turns(messages: Sequence[Message]) -> list[list[Message]]:
    turns: list[list[Message]] = []
    for message in messages:
        if message.role is Role.USER or not turns:
            turns.append([])
        turns[-1].append(message)
    return turns


def _turn_records(thread: str, messages: Sequence[Message]) -> Iterator[tuple[str, Record]]:
    """Yield two transcript records per message: the model's input, and the event that Codex displays."""
    turn = str(uuid4())
    yield "event_msg", {"type": "task_started", "turn_id": turn}
    for role, text in messages:
        author, block, item, shown = (
            ("user", "input_text", "UserMessage", "text")
            if role is Role.USER
            else ("assistant", "output_text", "AgentMessage", "Text")
        )
        yield "response_item", {"type": "message", "role": author, "content": [{"type": block, "text": text}]}
        event = {"type": item, "id": str(uuid4()), "content": [{"type": shown, "text": text}]}
        yield "event_msg", {"type": "item_completed", "thread_id": thread, "turn_id": turn, "item": event}
    yield "event_msg", {"type": "task_complete", "turn_id": turn}
