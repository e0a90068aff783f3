"""Commands for the queens' decisions: `propose`, `proposals`, `vote`, `decisions`, and the offline `verify`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Literal

import typer

from frontends.cli.asking import Result, hand_over, node_of, typed_text, warn, write_new
from frontends.cli.console import agrees, can_ask, facts, on_terminal, say, table
from frontends.cli.governance.deciding import Asked, approve, deadline_of, details_of, tell_decision
from frontends.cli.governance.decision_text import (
    Names,
    ballot_text,
    decision_facts,
    details_of_row,
    names_in,
    shown_id,
)
from frontends.cli.governance.members import GONE
from frontends.cli.options import CredentialsOption, DeadlineOption, JsonOption, NodeOption, WaitOption
from frontends.text.times import duration_text
from wire.errors import Rejected, UsageError
from zenmesh.client.session import given
from zenmesh.common.version import node_too_old

ACTIONS = (
    "allocate_agents, preempt_lease, set_priority, admit, expel, reinstate, set_weight, set_parameter, set_policy, "
    "set_protocol_version"
)
_COLUMNS = ("action", "details", "proposer", "approve", "reject", "abstain", "of")


def propose(
    subject: Annotated[
        Literal["RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM"],
        typer.Argument(
            metavar="SUBJECT",
            case_sensitive=False,
            help="RESOURCE_ALLOCATION, PRIORITY_CHANGE or FEDERATION_POLICY; CUSTOM for an action of your own.",
        ),
    ],
    action: Annotated[
        str, typer.Option("--action", metavar="NAME", help=f"The action: {ACTIONS}. With CUSTOM, any other name.")
    ],
    details: Annotated[
        str,
        typer.Option(
            "--details", metavar="JSON", help="A JSON object. '{}' lists the fields; - reads standard input."
        ),
    ],
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Ask the queens of the federation to decide something."""
    deadline_s = deadline_of(deadline, wait)
    text = typed_text(details)
    asked = Asked.of(home, subject, action, details_of(home, text, credentials, subject), deadline_s, credentials)
    return tell_decision(asked, wait, as_json)


def proposals(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """Show open proposals and their votes."""
    client = node_of(home, credentials)
    hand_over(client.call("proposals"), as_json, lambda result: _show_proposals(result, names_in(client)))


def _show_proposals(result: Result, names: Names) -> None:
    if not result["proposals"]:
        say("nothing is open")
        return
    short = on_terminal()
    rows = [
        [
            shown_id(row["proposal"], short),
            *_cells(row, names, short),
            " ".join(sorted(row["ballots"])) or None,
            duration_text(row["left_s"]),
        ]
        for row in result["proposals"]
    ]
    table(["proposal", *_COLUMNS, "voted", "time left"], rows)
    voted = [row for row in result["proposals"] if row.get("votes")]
    facts({shown_id(row["proposal"], short): [ballot_text(one, names) for one in row["votes"]] for row in voted})
    say("`zenmesh vote PROPOSAL approve|reject|abstain` casts this queen's vote. A prefix of the id is enough.")


def vote(
    proposal: Annotated[str, typer.Argument(metavar="ID", help="The proposal's id, or its first digits.")],
    choice: Annotated[
        Literal["approve", "reject", "abstain"],
        typer.Argument(metavar="CHOICE", case_sensitive=False, help="approve, reject or abstain."),
    ],
    reason: Annotated[
        str, typer.Option("--reason", metavar="TEXT", help="Your reason. All members can read it.")
    ] = "",
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    keep: Annotated[
        bool, typer.Option("--keep", help="Without a quorum, store the vote until there is one.")
    ] = False,
) -> None:
    """Vote on an open proposal, as this swarm's queen. A vote is final."""
    fields = given(proposal=_id(proposal), choice=choice, reason=reason, keep=keep or None)
    hand_over(node_of(home, credentials).call("vote", fields), as_json, _show_vote)


def _show_vote(result: Result) -> None:
    kept = "kept. It counts if this node runs together with a quorum before the deadline"
    print(f"{result['choice']}: the vote on {result['proposal']} is {kept if result.get('kept') else 'cast'}.")


def upgrade(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> int:
    """Vote for the newest rules. Once they are decided, nodes and relays that do not know them must be upgraded."""
    from consensus.governance.state import RULES, RULES_SINCE
    from mesh.protocol.features import release_number

    node, needed = node_of(home, credentials), RULES_SINCE[RULES]

    def is_behind(row: Result) -> bool:
        return release_number(row.get("version") or "") < release_number(needed)

    if is_behind(status := node.status()):
        raise node_too_old("the newest rules")
    consensus = status.get("consensus")
    if consensus and (rules := consensus["protocol_version"]) >= RULES:  # the earlier voters were a quorum
        told = f"The federation has the newest rules already, of version {rules}."
        hand_over({"protocol_version": rules}, as_json, lambda _: say(told))
        return 0
    if behind := [row for row in node.call("members")["members"] if row["state"] not in GONE and is_behind(row)]:
        names = ", ".join(sorted(f"{row['swarm']} ({row['version'] or 'version unknown'})" for row in behind))
        warn(f"under the new rules, a node stops until it has zenmesh {needed} or newer. Not seen with that: {names}")
        if can_ask() and not as_json and not agrees("A vote is final. Vote for the new rules now?"):
            raise Rejected("no vote was cast")
    return approve(home, credentials, "set_protocol_version", {"version": RULES}, as_json)


def decisions(
    since: Annotated[
        int, typer.Option("--since", metavar="HEIGHT", help="Show only decisions from this height on.", min=0)
    ] = 0,
    proposal: Annotated[
        str | None,
        typer.Option("--id", metavar="ID", help="Show one decision with its proof, by id or prefix."),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option("--output", metavar="FILE", help="Save the decision in this file, for `zenmesh verify`."),
    ] = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    follow: Annotated[
        bool, typer.Option("--follow", help="Print a line for each decision, and wait for more, until Ctrl-C.")
    ] = False,
) -> None:
    """Show what was decided. --id shows one decision with its ballots, and --output saves its proof."""
    if follow and proposal is not None:
        raise UsageError("--follow shows all decisions, and --id one: give only one of them")
    if output is not None and proposal is None:
        raise UsageError("--output writes one decision: name it with --id")
    client = node_of(home, credentials)
    if follow:
        for decision in client.follow_decisions(since):
            hand_over(decision, as_json, lambda result: _show_followed(result, names_in(client)))
            sys.stdout.flush()
        return
    if proposal is None:
        found: Result = {"since": since, **client.call("decisions", {"since": since})}
        hand_over(found, as_json, lambda result: _show_decisions(result, names_in(client)))
        return
    found = client.call("decisions", {"proposal": _id(proposal)})
    if output is not None:
        from bootstrap.client.verify import portable, spelled

        write_new(output, spelled(portable(found)))
        found = {name: value for name, value in found.items() if name != "proof"} | {"file": str(output)}
    hand_over(found, as_json, lambda result: _show_decision(result, names_in(client)))


def _show_decisions(result: Result, names: Names) -> None:
    if not result["decisions"]:
        say("nothing was decided" + (f" from height {result['since']} on" if result["since"] else ""))
        return
    short = on_terminal()
    rows = [
        [row["height"], shown_id(row["proposal"], short), row["status"], *_cells(row, names, short), row["void"]]
        for row in result["decisions"]
    ]
    table(["height", "proposal", "status", *_COLUMNS, "void"], rows)


def _show_followed(row: Result, names: Names) -> None:
    short = on_terminal()
    what = f"{row['action']} {details_of_row(row, names, short)}"
    say(f"{row['height']} {shown_id(row['proposal'], short)} {row['status']} {what}, proposed by {row['proposer']}")


def _cells(row: Result, names: Names, short: bool) -> list[object]:
    """Return the `_COLUMNS` of a proposal or a decision."""
    tally = (row["tally"][choice] for choice in ("approve", "reject", "abstain", "total"))
    return [row["action"], details_of_row(row, names, short), row["proposer"], *tally]


def _show_decision(result: Result, names: Names) -> None:
    facts(decision_facts(result, names))
    if "file" in result:
        say("")
        say(f"{result['file']} proves it to anyone: `zenmesh verify {result['file']} --genesis GENESIS`")


def verify(
    decision: Annotated[Path, typer.Argument(metavar="DECISION", help="The decision file.")],
    genesis: Annotated[
        Path, typer.Option("--genesis", metavar="FILE", help="The file from `zenmesh federation genesis`.")
    ],
    as_json: JsonOption = False,
) -> None:
    """Check a decision, on any machine. It needs no home, node or network."""
    from bootstrap.client.verify import NotProven, verify
    from bootstrap.home.home import read_genesis

    raw = read_genesis(genesis.resolve())
    try:
        verified = verify(decision.read_bytes(), raw)
    except NotProven as error:
        raise NotProven(f"{decision} proves nothing: {error}") from None
    document = verified.document
    shown = {name: value for name, value in document.items() if name not in ("proof", "certificate")}
    result = {
        "valid": True,
        "decision": str(decision),
        **shown,
        "proposer": verified.names[document["proposer_id"]],
        "signers": list(verified.signers),
        "blocks": len(document["proof"]),
    }
    hand_over(result, as_json, lambda result: _show_verified(result, verified.names))


def _show_verified(result: Result, names: Names) -> None:
    say(f"{result['decision']} holds.")
    say("")
    shown = {"federation": f"{result['federation_name']} {result['federation_id']}", **decision_facts(result, names)}
    facts({**shown, "certified by": ", ".join(result["signers"])})
    say("")
    blocks = result["blocks"]
    say(f"It follows from the genesis by {blocks} certified block(s). The genesis itself is trusted.")


def _id(text: str) -> str:
    """Normalize a prefix of a proposal's id. Raises UsageError."""
    found = text.lower().rstrip("…")
    if not 1 <= len(found) <= 32 or not set(found) <= set("0123456789abcdef"):
        raise UsageError(f"{text!r} is not a proposal id: up to 32 hexadecimal digits, as `zenmesh proposals` shows")
    return found
