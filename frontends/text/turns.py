"""Describes the state of a conversation: its last turn, its open question and its review."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Any

from frontends.text.change_requests import BRIEF
from frontends.text.times import ago, duration_text
from wire.text import counted, shortened

_APPLIED = {True: "applied", False: "not applied", None: None}


def last_turn_text(row: Mapping[str, Any]) -> str:
    """Describe the state of a conversation's last turn, such as "running" or "failed 3 h ago".

    For a successful turn, only the time is shown, such as "3 h ago".
    """
    turn = row["last_turn"]
    if not turn["ended_ms"]:
        return "needs input" if turn.get("question") else str(turn["state"]).lower()
    when = ago(row["updated_ms"])
    return when if turn["state"] == "DONE" else f"{turn['state'].lower()} {when}"


def changes_text(row: Mapping[str, Any]) -> str | None:
    """Return "applied" or "not applied" for a conversation's changes, or None if the conversation has no changes."""
    return _APPLIED[row["applied"]]


def numbered_options(field: Mapping[str, Any]) -> dict[str, str]:
    """Return a field's labels by option number. There are no numbers if one of them is another option's label."""
    by_number = {str(number): option["label"] for number, option in enumerate(field["options"], 1)}
    return {} if any(by_number.get(label, label) != label for label in by_number.values()) else by_number


def question_lines(question: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the lines of a question or plan, each with its style. The options are numbered."""
    fields = question.get("fields", ())
    yield from ((line, "") for line in question["text"].splitlines())
    for field in fields:
        if len(fields) > 1:
            yield f"{field['name']}: {field['text']}", "bold"
        elif field["text"] not in ("", question["text"]):
            yield field["text"], "bold"
        is_numbered = bool(numbered_options(field))
        for number, option in enumerate(field["options"], 1):
            mark = f"{number}." if is_numbered else "-"
            yield f"  {mark} {option['label']}{': ' * bool(option['description'])}{option['description']}", ""


def size_text(review: Mapping[str, Any]) -> str:
    """Return text such as "2 files, +10 -3"."""
    return f"{counted(review['files_changed'], 'file')}, +{review['added']:,} -{review['removed']:,}"


def review_text(task: Mapping[str, Any]) -> str | None:
    """Describe the state of a task's review, or return None if it has no review."""
    if not (review := task.get("review")):
        return None
    owner, is_revising = task["swarm"], bool(review.get("revising"))
    return {
        "accepted": f"{owner} accepted the change as branch {review['branch']}",
        "rejected": f"{owner} rejected the change",
        "sent_back": f"{owner} sent the change back for more work{', and the agent is revising it' * is_revising}",
        "expired": f"{owner} did not review the change in time",
        "withdrawn": "you cancelled the request",
        "replaced": "a later turn replaced the change",
    }.get(review["state"], f"the change is awaiting review by {owner}")


def review_lines(task: Mapping[str, Any]) -> list[str] | None:
    """Return lines with the review's state, the owner's comment and any warnings, or None if there is no review.

    The comment is quoted, so that it cannot be mistaken for a status line.
    """
    if (text := review_text(task)) is None:
        return None
    review = task["review"]
    if review["state"] == "waiting":
        left_s = max(0, review["expires_ms"] / 1000 - time.time())
        text += f" (expires in {duration_text(left_s)}): {size_text(review)}"
    warnings = (f"warning: {' '.join(warning.split())}" for warning in review.get("warnings", ()))
    lines = [text, *_quoted(review["comment"] or ""), *filter(None, [review.get("note")])]
    if not review.get("revising") and (comments := review.get("sent_back")):
        lines += [f"it was sent back {counted(len(comments), 'time')}, most recently with:", *_quoted(comments[-1])]
    return [*lines, *warnings]


def _quoted(comment: str) -> list[str]:
    return [f"  | {line}".rstrip() for line in comment.expandtabs().strip().splitlines()]


def answered_text(task: Mapping[str, Any]) -> str:
    """Describe which swarm answered a question, and which commit the answer is based on."""
    about = f" about commit {commit_text(commit)}" if (commit := task.get("commit")) else ""
    return f"{task['swarm']} answered{about}"


def commit_text(commit: str) -> str:
    """Abbreviate a project's commit hash."""
    return commit[:8] + " with uncommitted changes" * commit.endswith("-dirty")


def request_lines(turn: Mapping[str, Any]) -> list[str]:
    """Describe one turn of a change request that the user's agent sent to another project."""
    short, request = turn["id"][:8], (turn.get("first_turn") or turn.get("conversation") or turn["id"])[:8]
    head = f"Request {request} to {turn['requested_from']}"
    if lines := review_lines(turn):
        return [f"{head}: {lines[0]}", *lines[1:]]
    if not turn["ended_ms"]:
        text = shortened(" ".join(turn["summary"].split()), BRIEF)
        return [": ".join(filter(None, (f'{head}, "{text}", is waiting for the agent', turn["reason"])))]
    if turn["state"] == "DONE":
        return [f"{head} resulted in no change: run `zenmesh task wait {short}` to see the response"]
    why = " ".join(str(turn["error"]).split())
    return [f"{head} failed: {why}" if turn["state"] == "FAILED" else f"{head} was cancelled"]


def has_decision(turn: Mapping[str, Any]) -> bool:
    """Return True if the project's owner has accepted, rejected or sent back this turn's change."""
    return (turn.get("review") or {}).get("state") in ("accepted", "rejected", "sent_back")
