"""The `/status` and `/cost` commands for the current conversation. Both only query the local node."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from rich.table import Table

from frontends.coding.chat.drawing import BLANK, Marked, note, plain
from frontends.coding.chat.slash import as_typed
from frontends.coding.chat.talk import ChatController, branch_in
from frontends.coding.chat.waits import wait_of_turn
from frontends.text.change_requests import request_line
from frontends.text.costs import cost_text, usd_cell, usd_text
from wire.text import counted, shortened
from zenmesh.client.async_client import in_thread
from zenmesh.client.session import without_none
from zenmesh.client.submission import as_list
from zenmesh.coding.conversation.conversation import limits_after
from zenmesh.coding.conversation.offers import offline_members
from zenmesh.coding.conversation.requested import current_requests
from zenmesh.common.manifest import shown
from zenmesh.files.borrower.switching import branch_text

if TYPE_CHECKING:
    from zenmesh.results import ConversationInfo, TaskInfo, Turn

TURNS = 20  # number of recent turns that /cost lists
PROMPT = 36  # characters of a prompt

_ENDS = {"DONE": "completed", "CANCELLED": "interrupted"}


async def show_status(talk: ChatController, _: str) -> None:
    """Show the status of the node, the agent and the conversation, and the options for the next turn."""
    conversation, follower = talk.conversation, talk.follower
    with talk.view.busy("Querying your node"):
        status = await in_thread(talk.client.status)
        info = await in_thread(conversation.info) if conversation.id else None
        if info is not None and not follower.runs:
            await follower.look_at_changes()
        branch = await in_thread(lambda: _branch(talk))
        requests = await in_thread(lambda: current_requests(talk.client))
    lender, offline = info and info["swarm"], ", ".join(offline_members(status))
    facts = {
        "node": f"{status['swarm']}{'; offline: ' * bool(offline)}{offline}",
        "agent": f"{conversation.type} at {lender}" if lender else conversation.type,
        "directory": talk.directory,
        "branch": branch,
        "conversation": f"{info['id'][:8]}, {counted(info['turn_count'], 'turn')}" if info else "new",
        "last turn": info and _state(talk, info["last_turn"]),
        "model": talk.chosen("model") or "the agent's default",
        "effort": talk.chosen("effort"),
        "mode": "plan: the agent makes no changes until you approve" * talk.plans,
        "memory": conversation.options.get("memory_prefix"),
        "may ask": ", ".join(as_list(conversation.options.get("ask"))),
        "may request": ", ".join(as_list(conversation.options.get("request_changes"))),
        "attached": ", ".join(path.name for path in talk.options.attach),
        "to apply": counted(len(follower.changes), "file") if follower.changes else info and "nothing",
        "cost": info and _spent(info),
        "limits": _limits(talk, info),
    }
    rows = [(name, str(value)) for name, value in facts.items() if value]
    talk.view.print(BLANK, _table([*rows, *(("request", request_line(row)) for row in requests)]))


async def show_cost(talk: ChatController, _: str) -> None:
    """Show the token usage and estimated cost of each turn, and the total."""
    id_ = talk.conversation.id
    with talk.view.busy("Querying your node"):
        info = await in_thread(lambda: talk.client.conversation(id_)) if id_ else None
    if info is None or not info["usage"]:
        talk.view.tell("No token usage recorded. Only requests through the lender's gateway are counted")
    else:
        turns = info["turns"][-TURNS:]
        rows = [("", "input", "from cache", "output", "cost")]
        if earlier := info["turn_count"] - len(turns):
            rows.append((f"… {counted(earlier, 'earlier turn')}", "", "", "", ""))
        rows += [_row(shortened(" ".join(as_typed(turn["prompt"]).split()), PROMPT), turn) for turn in turns]
        talk.view.print(BLANK, _table([*rows, _row("all turns", info)], numbers=4))
        talk.view.tell(f"Total: {_spent(info)}, based on the lender's prices")
    if limits := _limits(talk, info):
        talk.view.print(note(f"Limits: {limits}"))


def _branch(talk: ChatController) -> str | None:
    if switch := talk.conversation.switch():
        return f"you are on {branch_text(switch.now)}, but the conversation is on {branch_text(switch.was)}"
    name = None if talk.directory is None else branch_in(talk.directory)
    if name is None:
        return None
    return shown(os.fsencode(name)) if name else branch_text(name)


def _state(talk: ChatController, turn: TaskInfo) -> str:
    if turn["ended_ms"]:
        return _ENDS.get(turn["state"], f"failed: {turn['error']}")
    if turn.get("question"):
        return "waiting for your answer"
    if talk.follower.transcript is None:
        return turn["state"].lower()
    wait = wait_of_turn(turn, talk.follower.transcript)
    return ": ".join(filter(None, (wait.text[0].lower() + wait.text[1:], wait.why)))


def _spent(info: ConversationInfo) -> str | None:
    usage = info["usage"]
    return cost_text(info["cost"]) or (usage and f"{usage['input_tokens'] + usage['output_tokens']:,} tokens") or None


def _limits(talk: ChatController, info: ConversationInfo | None) -> str:
    """Describe the spending limits of the next turn. Command-line options override the last turn's limits."""
    limits: Mapping[str, object] = {
        **(limits_after(info["last_turn"]) if info else {}),
        **without_none(**talk.conversation.options),
    }
    texts = {"max_usd": "per turn", "max_tokens": "tokens per turn", "conversation_usd": "for the conversation"}
    return ", ".join(
        f"{usd_text(most) if name.endswith('usd') else f'{most:,}'} {text}"
        for name, text in texts.items()
        if isinstance(most := limits.get(name), int | float)
    )


def _row(title: str, of: Turn | ConversationInfo) -> tuple[str, str, str, str, str]:
    usage, cost = of.get("usage"), of.get("cost")
    if not usage:
        return title, "0", "0", "0", ""
    cached = cost["cache_read_tokens"] if cost else 0
    return title, f"{usage['input_tokens']:,}", f"{cached:,}", f"{usage['output_tokens']:,}", usd_cell(cost) or ""


def _table(rows: Iterable[Sequence[str]], numbers: int = 0) -> Marked:
    """Build a table in which each row starts with a name.

    `numbers` is the number of numeric columns that follow the name. If it is zero, a single text column follows
    instead.
    """
    table = Table.grid(padding=(0, 2))
    table.add_column(style="dim", overflow="fold")
    for _ in range(numbers or 1):
        table.add_column(justify="right" if numbers else "left", overflow="fold")
    for row in rows:
        table.add_row(*map(plain, row))
    return Marked("  ", table)
