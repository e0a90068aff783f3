"""Commands for unused tickets: `ticket list` and `ticket revoke`."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from frontends.cli.asking import Result, ask, hand_over, typed_ticket, warn
from frontends.cli.console import on_terminal, say, table
from frontends.cli.governance.decision_text import shown_id
from frontends.cli.options import HomeOption, JsonOption
from frontends.text.times import ago, duration_text


def list_(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show the tickets of this node that can still admit a swarm."""
    hand_over(ask(home, "ticket/list"), as_json, _show_list)


def _show_list(result: Result) -> None:
    if not result["tickets"]:
        say("this node has no unused ticket")
        return
    rows = [
        [
            shown_id(row["id"], on_terminal()),
            ago(row["made_ms"]),
            duration_text(max(0.0, row["expires_ms"] / 1000 - time.time())),
            "no" if row["no_vote"] else "yes",
        ]
        for row in result["tickets"]
    ]
    table(["ticket", "made", "time left", "vote"], rows)


def revoke(
    ticket: Annotated[
        str,
        typer.Argument(metavar="TICKET", help="Its id, or the first digits. - reads the ticket from standard input."),
    ],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make one unused ticket invalid. All other tickets stay valid."""
    text = typed_ticket(ticket).strip().rstrip("…")
    hand_over(ask(home, "ticket/revoke", {"ticket": text}), as_json, _show_revoked)


def _show_revoked(result: Result) -> None:
    say(f"The ticket {result['id'][:8]} is revoked.")
    if result["offline"]:
        names = ", ".join(result["offline"])
        warn(f"these voters are offline, and accept the ticket until they hear of this: {names}. Let this node run")
    if result["older"]:
        warn(f"these voters accept the ticket until their zenmesh is upgraded: {', '.join(result['older'])}")
