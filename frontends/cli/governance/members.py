"""Commands about membership: `members` shows it, `expel` and `reinstate` need a vote, and `leave` does not."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from frontends.cli.asking import Result, ask, hand_over, node_of
from frontends.cli.console import facts, on_terminal, say, table
from frontends.cli.governance.deciding import POLICY, Asked, approve, deadline_of, swarm_id, tell_decision
from frontends.cli.governance.decision_text import shown_id
from frontends.cli.node.health_text import health_text, quorum_facts
from frontends.cli.options import (
    CredentialsOption,
    DeadlineOption,
    HomeOption,
    JsonOption,
    NodeOption,
    WaitOption,
)
from wire.errors import Rejected

GONE = ("LEFT", "EXPELLED")
BELONGS = ("LEARNER", "ACTIVE", "SUSPENDED", "QUARANTINED", "TAKING_OVER", "EXPIRED")
RETURNS = ("SUSPENDED", "QUARANTINED", "EXPELLED")

Swarm = Annotated[str, typer.Argument(metavar="SWARM", help="Its name, or its id.")]
Reason = Annotated[
    str, typer.Option("--reason", metavar="TEXT", help="Your reason. The others read it when they vote.")
]


def members(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """Show present and former members, with their health. It also shows versions, weights and the quorum."""
    hand_over(node_of(home, credentials).call("members"), as_json, _show_members)


def _show_members(result: Result) -> None:
    short = on_terminal()
    governor = "its queens" if result["governed_by"] == "queens" else "its creator"
    facts(
        {
            "federation": f"{result['federation_name']} {result['federation_id']}, governed by {governor}",
            "chain": f"height {result['height']}, epoch {result['epoch']}",
            **quorum_facts(result["quorum"], result["governed_by"]),
        }
    )
    say("")
    table(
        ["swarm", "id", "state", "weight", "term", "in reach", "health", "invited by", "until", "version", "project"],
        [
            [
                row["swarm"],
                shown_id(row["swarm_id"], short),
                row["state"],
                row["weight"],
                row["term"],
                "yes" if row["in_reach"] else "no",
                health_text(row["health"], time.time() * 1000),
                row["inviter"],
                time.strftime("%Y-%m-%d", time.gmtime(row["expires_ms"] / 1000)),
                row.get("version"),
                row["project"],
            ]
            for row in sorted(result["members"], key=lambda row: (row["state"] in GONE, str(row["swarm"])))
        ],
    )
    for warning in result["warnings"]:
        say(f"warning: {warning}")


def expel(
    swarm: Swarm,
    reason: Reason,
    with_invited: Annotated[
        bool, typer.Option("--with-invited", help="Also expel all swarms that it invited, directly or not.")
    ] = False,
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Ask the queens to expel a member. That member has no vote on it."""
    states = (*BELONGS, *GONE) if with_invited else BELONGS
    more: dict[str, object] = {"with_invited": True} if with_invited else {}
    return _ask(home, "expel", swarm, reason, states, deadline, wait, as_json, more, credentials)


def reinstate(
    swarm: Swarm,
    reason: Reason,
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Ask the queens to take a member back. It may be suspended, quarantined or expelled."""
    return _ask(home, "reinstate", swarm, reason, RETURNS, deadline, wait, as_json, credentials=credentials)


def _ask(
    home: str | None,
    action: str,
    swarm: str,
    reason: str,
    states: tuple[str, ...],
    deadline: str | None,
    wait: bool,
    as_json: bool,
    more: dict[str, object] | None = None,
    credentials: str | None = None,
) -> int:
    deadline_s = deadline_of(deadline, wait)
    whom = swarm_id(node_of(home, credentials).call("members")["members"], swarm, *states)
    asked = Asked.of(home, POLICY, action, {"swarm": whom, "reason": reason, **(more or {})}, deadline_s, credentials)
    return tell_decision(asked, wait, as_json)


def demote(
    swarm: Annotated[
        str | None, typer.Argument(metavar="SWARM", help="Another member. Its vote ends only if the voters agree.")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> int:
    """Give up this swarm's vote, or vote to remove another's. It still borrows, lends and shares memory."""
    status = ask(home, "status")
    if swarm is not None and swarm != status["swarm"]:
        if any(row["swarm"] == swarm and row.get("intended") for row in status["without_vote"]):
            raise Rejected(f"{swarm} has no vote")
        whom = swarm_id(ask(home, "members")["members"], swarm, *BELONGS)
        return approve(home, None, "set_weight", {"swarm": whom, "weight": 0}, as_json)
    hand_over(ask(home, "resign"), as_json, _show_resigned)
    return 0


def _show_resigned(result: Result) -> None:
    name = result["swarm"]
    say(f"{name} has no vote now. The voters can give it one again: `zenmesh federation admit {name}`")
    if not result["others_know"]:
        say("No voter has shown yet that it knows. Let this node run until one is back.")


def leave(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Take this swarm out of the federation, for good. Returns when the members have confirmed it."""
    hand_over(ask(home, "leave"), as_json, _show_leave)


def _show_leave(result: Result) -> None:
    say(f"{result['swarm']} has left the federation, at height {result['height']}.")
    if result["others_know"]:
        say("Its node can be stopped.")
    else:
        say("No other member has shown yet that it knows, and they may need this node for that: let it run until one")
        say("is back (see `zenmesh peers`).")
    say("You can still read the data in this home, and take it into another federation: `zenmesh join --switch -`")
