"""The commands `conversation list`, `show`, `export`, `dismiss` and `rm`."""

from __future__ import annotations

from itertools import islice
from typing import Annotated

import typer

from frontends.cli.asking import Result, hand_over, node_of, warn
from frontends.cli.console import facts, say, show_text, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.work.task_text import tokens
from frontends.text.costs import cost_text, usd_cell
from frontends.text.times import ago
from frontends.text.turns import changes_text, last_turn_text
from mesh.protocol.features import Feature, needed_for
from wire.text import counted, shortened
from zenmesh.presets import MOVABLE, listed

TITLE = 40  # characters in the list
_COPIES = {
    "deleted": "has deleted its copies",
    "asked": "has not confirmed yet. Your node goes on asking",
    "unreachable": "cannot be reached. Your node asks it when it is back",
    "too_old": f"needs {needed_for(Feature.DELETION)} to delete its copies. Your node asks it once it is upgraded",
    "left": "cannot be asked: the node with the copies is no longer in the federation",
}


def list_(
    repo: Annotated[
        str | None, typer.Option("--repo", metavar="DIR", help="Only the conversations of this directory.")
    ] = None,
    limit: Annotated[int, typer.Option("--limit", metavar="N", min=1, help="Only the newest N.")] = 20,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """List your conversations, the one with the newest turn first."""
    found = list(islice(node_of(home, credentials).conversations(directory=repo), limit + 1))
    hand_over({"conversations": found[:limit]}, as_json, _show_list)
    if len(found) > limit:
        warn("there are older conversations: raise --limit")


def show(
    conversation: Annotated[
        str, typer.Argument(metavar="ID", help="The conversation or any of its turns. Default: the last one here.")
    ] = "last",
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show a conversation with its prompts and answers."""
    hand_over(node_of(home, credentials).conversation(conversation), as_json, _show_turns)


def export(
    conversation: Annotated[
        str, typer.Argument(metavar="ID", help="The conversation or any of its turns. Default: the last one here.")
    ] = "last",
    program: Annotated[
        str | None,
        typer.Option("--for", metavar="AGENT", help=f"{listed(MOVABLE)}. Default: the conversation's own."),
    ] = None,
    repo: Annotated[
        str | None,
        typer.Option("--repo", metavar="DIR", help="Where you go on. Default: the directory that was sent."),
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Go on with a conversation in your own coding agent.

    This writes its messages as a new conversation of that program, and prints the command that resumes it.
    """
    exported = node_of(home, credentials).export_conversation(conversation, program=program, directory=repo)
    hand_over(exported, as_json, _show_exported)


def _show_exported(result: Result) -> None:
    for warning in result["warnings"]:
        warn(warning)
    warn(f"exported {counted(result['messages'], 'message')}. To go on:")
    say(result["command"])


def dismiss(
    conversation: Annotated[str, typer.Argument(metavar="ID", help="The conversation or any of its turns.")],
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Take a conversation off the list of what waits for you.

    It keeps its changes, and you can still go on with it.
    """
    node = node_of(home, credentials)
    fields = {"conversation": node.conversation(conversation)["id"]}
    hand_over(node.call("conversation/dismiss", fields), as_json, lambda row: say(f"dismissed {row['id'][:8]}"))


def rm(
    conversation: Annotated[str, typer.Argument(metavar="ID", help="The conversation or any of its turns.")],
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete a conversation with its files, here and at its lenders.

    Changes that you have not applied are lost. A change that waits for a review is withdrawn.
    """
    hand_over(node_of(home, credentials).remove_conversation(conversation), as_json, show_removed)


def show_removed(result: Result) -> None:
    """Say what was removed, and which lenders have confirmed that."""
    say(f"removed {counted(result['removed'], 'task')}, {result['bytes']:,} bytes")
    for lender in result.get("lenders", ()):
        say(f"{lender['swarm']} {_COPIES[lender['copies']]}")
    for warning in result.get("warnings", ()):
        warn(warning)


def _show_list(result: Result) -> None:
    if not result["conversations"]:
        say("no conversations: `zenmesh chat` begins one")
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
    table(["id", "title", "repository", "lender", "turns", "last turn", "cost", "changes"], rows)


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
        show_text("" if answer is None else str(answer))
