"""Membership commands: `members`, `expel` and `reinstate` (which require a vote), `demote` and `leave`."""

from __future__ import annotations

import time
from typing import Annotated

from frontends.cli.asking import Result, ask, node_of, print_result, warn
from frontends.cli.console import can_ask, confirm, facts, on_terminal, say, table
from frontends.cli.governance.deciding import (
    SubmittedProposal,
    approve,
    deadline_of,
    decide_alone,
    print_decision,
    swarm_id,
)
from frontends.cli.governance.decision_text import shown_id
from frontends.cli.node.health_text import health_text, quorum_facts
from frontends.cli.node.status_text import has_no_vote
from frontends.cli.options import (
    CredentialsOption,
    DeadlineOption,
    HomeOption,
    JsonOption,
    NodeOption,
    WaitOption,
    argument,
    option,
)
from frontends.cli.work.trust import trust_text
from wire.errors import Rejected
from wire.text import counted
from zenmesh import Client

GONE = ("LEFT", "EXPELLED")
BELONGS = ("LEARNER", "ACTIVE", "SUSPENDED", "QUARANTINED", "TAKING_OVER", "EXPIRED")
RETURNS = ("SUSPENDED", "QUARANTINED", "EXPELLED")

Swarm = Annotated[str, argument("SWARM", "The swarm's name or ID.")]
YesOption = Annotated[
    bool,
    option(
        "--yes -y",
        "If you are the only voter, approve immediately without a prompt. In a script, the proposal is"
        " submitted but not approved unless you pass this option.",
    ),
]
Reason = Annotated[str, option("--reason TEXT", "Give a reason, which the other voters will see.")]


def members(
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    verbose: Annotated[
        bool, option("--verbose -v", "Show weights and the quorum even if the federation has non-voting members.")
    ] = False,
) -> None:
    """List current and former members and their health. Also shows versions, voting weights and the quorum."""
    node = node_of(home, credentials)

    def show(result: Result) -> None:
        status = node.call("status")
        if not verbose and _has_laptops(status):
            _show_team(result)
        else:
            _show_members(result)
        if status.get("trusted"):
            say(trust_text(status["trusted"]))

    print_result(node.call("members"), as_json, show)


def _has_laptops(status: Result) -> bool:
    """Return True if this swarm has no vote, or if any member was deliberately admitted without one.

    Such members are typically laptops.
    """
    return has_no_vote(status) or any(one.get("intended") for one in status.get("without_vote", ()))


def _show_team(result: Result) -> None:
    """Print a simplified member list that shows who is online and who votes."""
    facts({"federation": f"{result['federation_name']} {result['federation_id']}"})
    say("")
    table(
        ["swarm", "ID", "state", "votes", "invited by", "expires", "version", "project"],
        [
            [
                row["swarm"],
                shown_id(row["swarm_id"], on_terminal()),
                _presence(row),
                "yes" if row["weight"] else "no",
                *_last_cells(row),
            ]
            for row in _sorted(result["members"])
        ],
    )
    if "decide" not in (quorum := result["quorum"])["can"]:
        say(f"warning: members cannot currently join or leave: {quorum['reason']}. To fix this, {quorum['remedy']}")
    for warning in result["warnings"]:
        say(f"warning: {warning}")


def _presence(row: Result) -> str:
    if row["state"] not in ("ACTIVE", "LEARNER"):
        return str(row["state"])
    return "online" if row["in_reach"] else "offline"


def _last_cells(row: Result) -> list[object]:
    until = time.strftime("%Y-%m-%d", time.gmtime(row["expires_ms"] / 1000))
    return [row["inviter"], until, row.get("version"), row["project"]]


def _sorted(rows: list[Result]) -> list[Result]:
    return sorted(rows, key=lambda row: (row["state"] in GONE, str(row["swarm"])))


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
        [
            "swarm",
            "ID",
            "state",
            "weight",
            "term",
            "reachable",
            "health",
            "invited by",
            "expires",
            "version",
            "project",
        ],
        [
            [
                row["swarm"],
                shown_id(row["swarm_id"], short),
                row["state"],
                row["weight"],
                row["term"],
                "yes" if row["in_reach"] else "no",
                health_text(row["health"], time.time() * 1000),
                *_last_cells(row),
            ]
            for row in _sorted(result["members"])
        ],
    )
    for warning in result["warnings"]:
        say(f"warning: {warning}")


def expel(
    swarm: Swarm,
    reason: Reason,
    with_invited: Annotated[
        bool, option("--with-invited", "Also expel all swarms that it invited, directly or indirectly.")
    ] = False,
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    yes: YesOption = False,
) -> int:
    """Propose to expel a member.

    That member cannot vote on it. If you are the only voter, it takes effect immediately.
    """
    states = (*BELONGS, *GONE) if with_invited else BELONGS
    details = {"reason": reason, "with_invited": True} if with_invited else {"reason": reason}
    deadline_s = deadline_of(deadline, wait)
    return _ask(node_of(home, credentials), "expel", swarm, details, states, deadline_s, wait, as_json, yes)


def reinstate(
    swarm: Swarm,
    reason: Reason,
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    yes: YesOption = False,
) -> int:
    """Propose to reinstate a member. This applies to suspended, quarantined and expelled members."""
    deadline_s, details = deadline_of(deadline, wait), {"reason": reason}
    return _ask(node_of(home, credentials), "reinstate", swarm, details, RETURNS, deadline_s, wait, as_json, yes)


def _ask(
    node: Client,
    action: str,
    swarm: str,
    details: Result,
    states: tuple[str, ...],
    deadline_s: int,
    wait: bool,
    as_json: bool,
    yes: bool,
) -> int:
    rows = node.call("members")["members"]
    if action == "expel" and any(row["swarm"] == swarm and row.get("may_return") for row in rows):
        states = (*states, "LEFT")
    whom = swarm_id(rows, swarm, *states)
    is_person = can_ask() and not as_json
    is_immediate = (yes or is_person) and _decides_alone(node, rows, whom)
    name = next((row["swarm"] for row in rows if row["swarm_id"] == whom), swarm)
    if is_immediate and action == "expel" and not yes:
        _confirm_loss_of_reviews(node, name)
    asked = SubmittedProposal.of_policy(node, action, {"swarm": whom, **details}, deadline_s)
    if is_immediate:
        return decide_alone(asked, as_json, _done_text(action, name, with_invited="with_invited" in details))
    return print_decision(asked, wait, as_json)


def _decides_alone(node: Client, rows: list[Result], whom: str) -> bool:
    """Return True if this swarm is the only voter, and the proposal concerns a different swarm."""
    me = node.call("status")["swarm_id"]
    return whom != me and [row["swarm_id"] for row in rows if row["weight"]] == [me]


def _done_text(action: str, name: str, *, with_invited: bool) -> str:
    if action == "reinstate":
        return f"Reinstated {name}."
    if with_invited:
        return f"Expelled {name} and all swarms that it invited: see `zenmesh members`."
    return f"Expelled {name}. To undo this, run `zenmesh federation reinstate {name} --reason TEXT`."


def _confirm_loss_of_reviews(node: Client, name: str) -> None:
    """Ask for confirmation if an expulsion would delete changes that are awaiting review. Raises Rejected."""
    if count := sum(row["swarm"] == name for row in node.call("review/list")["reviews"]):
        say(
            f"This will delete {counted(count, 'change')} from {name} that you have not reviewed: see `zenmesh"
            " review`"
        )
        if not confirm(f"Expel {name} now?"):
            raise Rejected("nobody was expelled")


def demote(
    swarm: Annotated[
        str | None, argument("SWARM", "The member to demote, if the voters agree. Default: this swarm.")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> int:
    """Give up this swarm's vote, or vote to remove another's.

    A non-voting member can still borrow, lend and share memory.
    """
    status = ask(home, "status")
    if swarm is not None and swarm != status["swarm"]:
        if any(row["swarm"] == swarm and row.get("intended") for row in status["without_vote"]):
            raise Rejected(f"{swarm} is already a non-voting member")
        whom = swarm_id(ask(home, "members")["members"], swarm, *BELONGS)
        return approve(node_of(home, None), "set_weight", {"swarm": whom, "weight": 0}, as_json)
    print_result(ask(home, "resign"), as_json, _show_resigned)
    _warn_if_no_voter_may_fail(status, home)
    return 0


def _warn_if_no_voter_may_fail(before: Result, home: str | None) -> None:
    """Warn if the federation can no longer tolerate a voter failure now that this swarm has given up its vote.

    `before` is the node's status from before the vote was given up.
    """
    if not (before["quorum"] or {}).get("crash_faults_tolerated"):
        return
    quorum = ask(home, "status")["quorum"]
    if not quorum["crash_faults_tolerated"]:
        warn(
            f"the remaining voters must all stay online: a decision now requires {quorum['needed']} of"
            f" {quorum['total']} voting weight. Run `zenmesh status` on a voter to see how to restore fault tolerance"
        )


def _show_resigned(result: Result) -> None:
    name = result["swarm"]
    say(f"{name} is now a non-voting member. The voters can restore its vote with `zenmesh federation admit {name}`")
    if not result["others_know"]:
        say("No voter has acknowledged this yet. Keep this node running until one is back online.")


def leave(
    home: HomeOption = None,
    as_json: JsonOption = False,
    yes: Annotated[bool, option("--yes -y", "Skip the confirmation prompt. Scripts are never prompted.")] = False,
) -> None:
    """Leave the federation permanently. Waits until the members have confirmed it."""
    status = ask(home, "status")
    if can_ask() and not yes and not as_json and status["lifecycle"] != "INIT":
        _confirm_leaving(status)
    print_result(ask(home, "leave"), as_json, _show_leave)
    _warn_if_no_voter_may_fail(status, home)
    if not as_json and (count := status.get("reviews")):
        say(f"You can still accept or reject {counted(count, 'change')} in your projects: `zenmesh review`")


def _confirm_leaving(status: Result) -> None:
    """Explain the consequences of leaving, and ask for confirmation. Raises Rejected."""
    say(f"{status['swarm']} will leave {status['federation_name']} permanently, and can rejoin only with a new home.")
    say(
        "Other members will stop your tasks. They will delete your workspaces, and any changes of yours that they"
        " have not reviewed."
    )
    say("Their tasks on your agents will also stop. To go offline temporarily, just stop the node instead.")
    if not confirm("Leave permanently?"):
        raise Rejected(f"{status['swarm']} did not leave")


def _show_leave(result: Result) -> None:
    say(f"{result['swarm']} has left the federation.")
    if result["others_know"]:
        say("You can now stop its node.")
    else:
        say(
            "No other member has acknowledged this yet, and they may need this node to find out. Keep it running"
            " until"
        )
        say("one of them is back online (see `zenmesh peers`).")
    say("You can still read this home's data, or move it to another federation with `zenmesh join --switch -`")
