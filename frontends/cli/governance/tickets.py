"""Commands for unused tickets: `ticket list` and `ticket revoke`."""

from __future__ import annotations

import time
from typing import Annotated

from frontends.cli.asking import Result, ask, print_result, typed_ticket, warn
from frontends.cli.console import on_terminal, say, table
from frontends.cli.governance.decision_text import shown_id
from frontends.cli.options import HomeOption, JsonOption, argument
from frontends.text.times import ago, duration_text


def list_(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """List this node's tickets that can still be used."""
    print_result(ask(home, "ticket/list"), as_json, _show_list)


def _show_list(result: Result) -> None:
    if not result["tickets"]:
        say("this node has no unused tickets")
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
    table(["ticket", "created", "time left", "vote"], rows)


def revoke(
    ticket: Annotated[
        str, argument("TICKET", "The ticket ID, or a prefix of it. Use - to read the ticket from standard input.")
    ],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke an unused ticket. Other tickets remain valid."""
    text = typed_ticket(ticket).strip().rstrip("…")
    print_result(ask(home, "ticket/revoke", {"ticket": text}), as_json, _show_revoked)


def _show_revoked(result: Result) -> None:
    say(f"Revoked ticket {result['id'][:8]}.")
    if result["offline"]:
        names = ", ".join(result["offline"])
        warn(
            f"these voters are offline and will accept the ticket until they learn of the revocation: {names}. Keep"
            " this node running"
        )
