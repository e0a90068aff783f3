"""List the items from recently finished turns that need the user's attention.

| item | listed until |
|---|---|
| changes | they are applied or saved to a branch |
| a failure, or a question that the agent answered by itself | a chat, an editor or the web UI has shown it |
| a plan | it is approved or rejected |
| a worker's question, from any task | it is answered, times out, or its task ends |
| the outcome of a change request | an agent or a later task has used it |

Only a conversation's last turn counts, so nothing is listed while the conversation continues or after it is
dismissed.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import TYPE_CHECKING

import zenmesh.client.listing as listing
from zenmesh.client.client import Client
from zenmesh.common.checker import CHECKER
from zenmesh.common.text import shortened
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.results import ChangeRequest, ConversationInfo, TaskInfo, Waiting, WaitingKind

SEARCHED = 50  # conversations
KEPT_S = 30 * 24 * 3600  # the node never keeps changes for longer than this
QUESTIONS = 5  # the oldest are listed, and one item stands for the rest
BRIEF = 120  # characters of an error or a question


def waiting(client: Client) -> list[Waiting]:
    """Return the items that need attention: questions, change requests, then recent turns. Raises ZenmeshError."""
    oldest_ms = (time.time() - KEPT_S) * 1000
    newest = islice(listing.rows(client._session, None, SEARCHED), SEARCHED)
    recent = takewhile(lambda row: row["updated_ms"] >= oldest_ms, newest)
    outcomes = [_outcome_item(row) for row in reversed(_sent_requests(client)) if row.get("in_inbox")]
    listed = {item["conversation"] for item in outcomes}
    turns = (item for row in recent if row["id"] not in listed for item in _items(client, row))
    return [*_question_items(client, shared=False), *_question_items(client, shared=True), *outcomes, *turns]


def _question_items(client: Client, *, shared: bool) -> Iterator[Waiting]:
    try:
        if shared and not client.call("status").get("shared_tasks", {}).get("leader"):
            return  # the fleet has never had a shared task, and a request would start an election
        page = client.call("question/list", {"limit": QUESTIONS + 1, "shared": shared})
    except ZenmeshError:  # shared tasks may be unavailable
        return
    for position, row in enumerate(page["questions"]):
        text = f'{row["type"]} asks "{_brief(row["text"])}"'
        text += f" about a request from {row['caller']}" if row.get("caller") else ""
        command = f"zenmesh task answer {row['task'][:8]} --question {row['id']}"
        if position == QUESTIONS and page["next"] is not None:
            text += f", and {page['total'] - position - 1:,} more are open"
            command = "zenmesh task questions" + " --shared" * shared
        yield {
            "conversation": row["task"],
            "title": _brief(row["type"] if row["summary"] in ("", "null") else row["summary"]),
            "repository": None,
            "kind": "question",
            "text": text,
            "since_ms": row["asked_ms"],
            "command": command,
        }


def _sent_requests(client: Client) -> list[ChangeRequest]:
    try:
        return list(client.call("request/sent")["requests"])
    except ZenmeshError:  # the client may lack permission
        return []


def _outcome_item(row: ChangeRequest) -> Waiting:
    request, chat = f"request {row['id'][:8]} to {row['project']}", row.get("conversation")
    text = {
        "accepted": f"{row['owner']} accepted {request} as branch {row['branch']}",
        "rejected": f"{row['owner']} rejected {request}",
        "expired": f"{request} expired without a review",
        "unchanged": f"{request} resulted in no change",
    }.get(row["state"], f"{request} failed")
    detail = row["comment"] or row["reason"]
    return {
        "conversation": row["id"],
        "title": _brief(row["text"]),
        "repository": None,
        "kind": "request",
        "text": f"{text} ({_brief(detail)})" if detail else text,
        "since_ms": row["updated_ms"],
        "command": f"zenmesh chat --resume {chat[:8]}" if chat else f"zenmesh task wait {row['id'][:8]} --review",
    }


def _items(client: Client, row: ConversationInfo) -> Iterator[Waiting]:
    last = row["last_turn"]
    if not last["ended_ms"] or last.get("dismissed") or last.get("retried_as") or row["type"] == CHECKER:
        return
    resume = f"zenmesh chat --resume {row['id'][:8]}"
    if last["state"] == "FAILED" and not last.get("read"):
        yield _item(row, last, "failed", f"the turn failed ({_brief(last['error'] or '')})", resume)
    if (questions := last.get("decided_alone")) and not last.get("read"):
        more = f" and {len(questions) - 1} more" if questions[1:] else ""
        yield _item(
            row,
            last,
            "decided_alone",
            f'the agent continued without your answer to "{_brief(questions[0])}"{more}',
            resume,
        )
    if last["state"] == "DONE" and last.get("plan"):
        yield _item(row, last, "plan", "its plan is awaiting approval", resume)
    if (work := row["last_work"]) and _is_left(client, work):
        yield _item(
            row, work, "not_applied", "its changes have not been applied", f"zenmesh task apply {work['id'][:8]}"
        )


def _is_left(client: Client, work: TaskInfo) -> bool:
    """Return True if a turn's changes were never applied or saved to a branch.

    Only the machine that sent the turn knows this. On any other machine, the result is False.
    """
    from zenmesh.files.borrower import origins

    if not ((sent := work.get("sent_files")) and (result := work["files"])):
        return False
    origin = origins.recall(bytes.fromhex(sent))
    if origin is None or origins.was_taken(origin, bytes.fromhex(result)):
        return False
    return listing.is_applied(client._session, work) is False


def _item(row: ConversationInfo, turn: TaskInfo, kind: WaitingKind, text: str, command: str) -> Waiting:
    return {
        "conversation": row["id"],
        "title": row["title"],
        "repository": row["repository"],
        "kind": kind,
        "text": text,
        "since_ms": turn["ended_ms"] or turn["submitted_ms"],
        "command": command,
    }


def _brief(text: str) -> str:
    return shortened(" ".join(text.split()), BRIEF)
