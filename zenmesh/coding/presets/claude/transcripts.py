"""Read and write Claude Code transcripts: `projects/DIRECTORY/ID.jsonl`.

The records form a tree, because editing a prompt starts a new branch in the same file. The conversation is the path
from the newest record to the root.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from pathlib import Path
from uuid import uuid4

from zenmesh.coding.handover.messages import (
    FORM,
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
from zenmesh.coding.presets.preset import SESSION_TITLE

_LONGEST_NAME = 200  # longer directory names are truncated and suffixed with a hash
_NODES = ("user", "assistant", "attachment", "system")
_REPLY = re.compile(r"(The user|User) (has )?answered|Your questions have been answered|The user doesn't want.*said")
_SKILL = re.compile(r"<command-message>[^<]*</command-message>\s*<command-name>([^<]*)</command-name>\s*")


class Claude(Program):
    """The transcript format of Claude Code."""

    preset = "claude"
    resume = "claude --resume"

    def transcripts(self) -> list[Transcript]:
        paths = newest_first(self.home.glob("projects/*/*.jsonl"))
        return [Transcript(path.stem, path) for path in paths if not path.stem.startswith("agent-")]

    def begun_in(self, transcript: Transcript, directories: Collection[Path]) -> bool:
        name = transcript.path.parent.name[:_LONGEST_NAME]
        if not (alike := [str(one) for one in directories if _folder(one) == name]):
            return False
        named = (record["cwd"] for record in Reader().records(transcript.path) if "cwd" in record)
        return next(named, alike[0]) in alike  # shop/api and shop-api share one folder

    def read(self, transcript: Transcript, reader: Reader) -> list[Message]:
        nodes: dict[str, tuple[object, list[Message]]] = {}  # the parent and the messages of each record
        at: object = None
        for record in reader.records(transcript.path):
            match record:
                case {"isSidechain": True}:  # a sub-agent's
                    pass
                case {"type": "last-prompt", "explicit": True, "leafUuid": leaf}:  # a rewind
                    at = leaf
                case {"type": kind, "uuid": str(id_), "parentUuid": parent}:
                    nodes[id_] = parent or record.get("logicalParentUuid"), self._messages(record, transcript, reader)
                    at = id_ if kind in _NODES else at
                case {"type": str(kind)} if kind not in ("user", "assistant"):
                    pass
                case _:
                    raise self.unknown_format(transcript.path)
        if reader.damaged and not nodes:
            raise self.unknown_format(transcript.path)
        found: list[Message] = []
        while isinstance(at, str) and at in nodes:
            at, messages = nodes.pop(at)  # popping guards against cycles
            found += reversed(messages)
        why = "a prompt that precedes a missing section of the transcript" if at else TAKEN_BACK
        reader.kept += [
            OmittedEntry(why, text) for _, rest in nodes.values() for role, text in rest if role is Role.USER
        ]
        return found[::-1]

    def _messages(self, record: Record, transcript: Transcript, reader: Reader) -> list[Message]:
        match record:
            case {"isApiErrorMessage": True} | {"message": {"model": "<synthetic>"}}:
                return []
            case {"type": "user", "isCompactSummary": True, "message": {"content": content}}:
                return messages_of(Role.SUMMARY, texts_of(content))
            case {"type": "user", "message": {"content": str() | list() as content}}:
                return _prompt(record, content, reader)
            case {"type": "assistant", "message": {"content": str() | list() as content}}:
                return messages_of(Role.ASSISTANT, [*texts_of(content), *_plans(content)])
            case {"type": "user" | "assistant"}:
                raise self.unknown_format(transcript.path)
            case {"attachment": {"type": "queued_command", "commandMode": "prompt", "prompt": content} as queued}:
                return _prompt(queued, content, reader)  # typed while the agent worked
        return []

    def write(
        self, id_: str, messages: Sequence[Message], directory: Path, *, at_lender: bool = False
    ) -> tuple[str, bytes]:
        records: list[Record] = []
        common = {"timestamp": timestamp(), "cwd": str(directory), "sessionId": id_}
        for role, text in messages:
            kind, uuid = "user" if role is Role.USER else "assistant", str(uuid4())
            message: Record = {"role": kind, "content": [{"type": "text", "text": text}]}
            if kind == "assistant":
                usage = {"input_tokens": 0, "output_tokens": 0}
                message |= {"id": f"msg_{uuid4().hex}", "type": "message", "stop_reason": "end_turn", "usage": usage}
            node = {"parentUuid": records[-1]["uuid"] if records else None, "isSidechain": False, "type": kind}
            records.append(node | {"message": message, "uuid": uuid} | common)
        if at_lender:  # otherwise it would ask the model for a title
            records.append({"type": "custom-title", "customTitle": SESSION_TITLE, "sessionId": id_})
        return f"projects/{_folder(directory)}/{id_}.jsonl", json_lines(records)


def _folder(directory: Path) -> str:
    return re.sub("[^a-zA-Z0-9]", lambda found: "--" if found[0] > "\uffff" else "-", str(directory))[:_LONGEST_NAME]


def _prompt(record: Record, content: object, reader: Reader) -> list[Message]:
    """Return the text that the user typed in a transcript record.

    Tool results and notifications also have the user role, and must be filtered out.
    """
    origin = record.get("origin") or {"kind": "human"}
    if record.get("isMeta") or not isinstance(origin, dict) or origin.get("kind") != "human":
        return []
    if results := [block.get("content") for block in _blocks(content) if block.get("type") == "tool_result"]:
        replies = (text for result in results for text in texts_of(result) if _REPLY.match(text))
        reader.kept += [OmittedEntry(FORM, text) for text in (*replies, *texts_of(content))]
        return []
    reader.kept += [one for one in kept_of(content) if not _SKILL.match(one.text)]
    return messages_of(Role.USER, map(_as_typed, texts_of(content)))


def _as_typed(text: str) -> str:
    """Format a skill invocation as `/NAME ARGUMENTS`, and return any other text unchanged."""
    if (found := _SKILL.match(text)) is None:
        return text
    arguments = text.partition("<command-args>")[2].partition("</command-args>")[0]
    return f"{found[1]} {arguments}"


def _plans(content: object) -> list[str]:
    """Return the plans that the agent proposed.

    In a transcript, plans appear only in tool calls, never in messages.
    """
    calls = (block.get("input") for block in _blocks(content) if block.get("name") == "ExitPlanMode")
    return [plan for call in calls if isinstance(call, dict) and isinstance(plan := call.get("plan"), str)]


def _blocks(content: object) -> list[Record]:
    return [block for block in content if isinstance(block, dict)] if isinstance(content, list) else []
