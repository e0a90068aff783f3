"""The commands `conversation list`, `show`, `export`, `dismiss` and `rm`."""

from __future__ import annotations

import json
from itertools import islice
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_result, warn
from frontends.cli.console import facts, say, show_text, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work.task_text import tokens
from frontends.text.costs import cost_text, usd_cell
from frontends.text.times import ago
from frontends.text.turns import changes_text, last_turn_text
from wire.text import counted, shortened
from zenmesh.coding.presets import MOVABLE, listed

_Conversation = Annotated[
    str,
    argument("ID", "The ID of the conversation or of any of its turns. Default: the latest one in this directory."),
]

TITLE = 40  # characters in the list
_COPIES = {
    "deleted": "has deleted its copies",
    "asked": "has not confirmed the deletion yet. Your node will keep retrying",
    "unreachable": "is unreachable. Your node will request the deletion when it is back online",
    # Only from a 0.11 node.
    "too_old": "must upgrade zenmesh to delete its copies. Your node will request the deletion once it has",
    "left": "cannot be asked to delete its copies: the node that has them is no longer in the federation",
}


def list_(
    repo: Annotated[str | None, option("--repo DIR", "Show only conversations for this directory.")] = None,
    limit: Annotated[int, option("--limit N", "Show only the N most recent conversations.", min=1)] = 20,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """List your conversations, most recently active first."""
    found = list(islice(node_of(home, credentials).conversations(directory=repo), limit + 1))
    print_result({"conversations": found[:limit]}, as_json, _show_list)
    if len(found) > limit:
        warn("increase --limit to see older conversations")


def show(
    conversation: _Conversation = "last",
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show a conversation's prompts and responses."""
    print_result(node_of(home, credentials).conversation(conversation), as_json, _show_turns)


def export(
    conversation: _Conversation = "last",
    program: Annotated[
        str | None,
        option(
            "--for AGENT", f"Export for this agent: {listed(MOVABLE)}. Default: the one used in the conversation."
        ),
    ] = None,
    repo: Annotated[
        str | None, option("--repo DIR", "The directory to continue in. Default: the directory that was sent.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Export a conversation to your local coding agent.

    This saves the messages as a new conversation in that agent, and prints the command to resume it.
    """
    exported = node_of(home, credentials).export_conversation(conversation, program=program, directory=repo)
    print_result(exported, as_json, _show_exported)


def _show_exported(result: Result) -> None:
    for warning in result["warnings"]:
        warn(warning)
    warn(f"exported {counted(result['messages'], 'message')}. To resume the conversation, run:")
    say(result["command"])


def dismiss(
    conversation: Annotated[
        str, argument("ID", "The ID of the conversation, of any of its turns, or of a change request.")
    ],
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a conversation from the "Waiting for you" list.

    Its changes are kept, and you can still resume it. The ID of a change request is also accepted.
    """
    node = node_of(home, credentials)
    fields = {"conversation": node.conversation(conversation)["id"]}
    print_result(node.call("conversation/dismiss", fields), as_json, lambda row: say(f"dismissed {row['id'][:8]}"))


def rm(
    conversation: Annotated[str, argument("ID", "The ID of the conversation or of any of its turns.")],
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete a conversation locally and on its lenders.

    Its files are deleted too, so changes that you have not applied are lost. A change that is awaiting review is
    withdrawn.
    """
    print_result(node_of(home, credentials).remove_conversation(conversation), as_json, show_removed)


def show_removed(result: Result) -> None:
    """Print what was removed, and which lenders have confirmed the deletion."""
    say(f"removed {counted(result['removed'], 'task')}, {result['bytes']:,} bytes")
    for lender in result.get("lenders", ()):
        say(f"{lender['swarm']} {_COPIES[lender['copies']]}")
    for warning in result.get("warnings", ()):
        warn(warning)


def _show_list(result: Result) -> None:
    if not result["conversations"]:
        say("no conversations. Run `zenmesh chat` to start one")
        return
    rows = [
        [
            row["id"][:8],
            shortened(row["title"], TITLE),
            row["repository"],
            row["swarm"],
            row["turn_count"],
            last_turn_text(row),
            usd_cell(row["cost"]),
            changes_text(row),
        ]
        for row in result["conversations"]
    ]
    table(["ID", "title", "repository", "lender", "turns", "last turn", "cost", "changes"], rows)


def _show_turns(row: Result) -> None:
    facts(
        {
            "conversation": row["id"],
            "title": row["title"],
            "repository": row["directory"] or row["repository"],
            "branch": row["branch"] or None,
            "type": row["type"],
            "lender": row["swarm"],
            "last turn": last_turn_text(row),
            "tokens": tokens(row),
            "cost": cost_text(row["cost"]),
            "changes": changes_text(row),
        }
    )
    for turn in row["turns"]:
        say("")
        say(f"task {turn['id'][:8]}, {ago(turn['submitted_ms'])}: {turn['state'].lower()}")
        show_text("\n".join(f"> {line}" for line in turn["prompt"].splitlines()))
        answer = turn["error"] or turn["result"]
        show_text((answer or "") if isinstance(answer, str | None) else json.dumps(answer, ensure_ascii=False))
