"""Governance commands: `propose`, `proposals`, `vote`, `decisions`, and the offline `verify`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Literal

from frontends.cli.asking import Result, node_of, print_result, typed_text, write_new
from frontends.cli.console import facts, on_terminal, say, table
from frontends.cli.governance.deciding import SubmittedProposal, approve, deadline_of, details_of, print_decision
from frontends.cli.governance.decision_text import (
    Names,
    adoption_text,
    ballot_text,
    decision_facts,
    details_of_row,
    names_in,
    shown_id,
)
from frontends.cli.options import (
    CredentialsOption,
    DeadlineOption,
    JsonOption,
    NodeOption,
    WaitOption,
    argument,
    option,
)
from frontends.text.times import duration_text
from wire.errors import UsageError
from zenmesh.client.session import without_none

ACTIONS = (
    "allocate_agents, preempt_lease, set_priority, admit, expel, reinstate, set_weight, set_parameter, set_policy, "
    "set_protocol_version"
)
_COLUMNS = ("action", "details", "proposer", "approve", "reject", "abstain", "total")


def propose(
    subject: Annotated[
        Literal["RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM"],
        argument(
            "SUBJECT",
            "RESOURCE_ALLOCATION, PRIORITY_CHANGE, FEDERATION_POLICY, or CUSTOM for an application-defined action.",
            case_sensitive=False,
        ),
    ],
    action: Annotated[
        str, option("--action NAME", f"The action to propose: {ACTIONS}. With CUSTOM, use any other name.")
    ],
    details: Annotated[
        str,
        option(
            "--details JSON",
            "The action's parameters, as a JSON object. Pass '{}' to list its fields, or - to read standard input.",
        ),
    ],
    deadline: DeadlineOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Submit a proposal for the federation to vote on."""
    deadline_s = deadline_of(deadline, wait)
    parameters = details_of(home, typed_text(details), credentials, subject)
    asked = SubmittedProposal.of(node_of(home, credentials), subject, action, parameters, deadline_s)
    return print_decision(asked, wait, as_json)


def proposals(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List open proposals and their votes."""
    client = node_of(home, credentials)
    print_result(client.call("proposals"), as_json, lambda result: _show_proposals(result, names_in(client)))


def _show_proposals(result: Result, names: Names) -> None:
    if not result["proposals"]:
        say("no open proposals")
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
    for note in filter(None, map(adoption_text, result["proposals"])):
        say(note)
    say("To vote, run `zenmesh vote PROPOSAL approve|reject|abstain`. A prefix of the ID is enough.")


def vote(
    proposal: Annotated[str, argument("ID", "The proposal ID, or a prefix of it.")],
    choice: Annotated[
        Literal["approve", "reject", "abstain"],
        argument("CHOICE", "approve, reject or abstain.", case_sensitive=False),
    ],
    reason: Annotated[str, option("--reason TEXT", "Give a reason for your vote. All members can read it.")] = "",
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    keep: Annotated[
        bool, option("--keep", "If there is no quorum, save the vote and submit it when there is one.")
    ] = False,
) -> None:
    """Vote on an open proposal on behalf of this swarm. A vote cannot be changed."""
    fields = without_none(proposal=_id(proposal), choice=choice, reason=reason, keep=keep or None)
    print_result(node_of(home, credentials).call("vote", fields), as_json, _show_vote)


def _show_vote(result: Result) -> None:
    kept = "saved. It will be counted if this node can reach a quorum before the deadline"
    print(f"{result['choice']}: your vote on {result['proposal']} was {kept if result.get('kept') else 'cast'}.")
    if note := adoption_text(result):
        say(note)


def upgrade(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> int:
    """Vote to adopt the latest protocol rules.

    Voters do this by themselves, unless their `[voting]` settings prevent it or they run the previous release.
    Version 9 stops the previous release, so it is proposed only if a swarm has a backup.
    """
    from consensus.governance.state import AUTOPILOT, ELIGIBLE_BACKUPS

    node = node_of(home, credentials)
    consensus = node.status().get("consensus")
    members = node.call("members")["members"] if consensus else []
    has_backups = any(one["backups"] and one["state"] not in ("LEFT", "EXPELLED") for one in members)
    wanted = ELIGIBLE_BACKUPS if has_backups else AUTOPILOT
    # The voters that adopted these rules were a quorum.
    if consensus and (rules := consensus["protocol_version"]) >= wanted:
        summary = f"The federation already uses the latest protocol rules (version {rules})."
        print_result({"protocol_version": rules}, as_json, lambda _: say(summary))
        return 0
    return approve(node, "set_protocol_version", {"version": wanted}, as_json)


def decisions(
    since: Annotated[int, option("--since HEIGHT", "Show only decisions at or after this block height.", min=0)] = 0,
    proposal: Annotated[
        str | None, option("--id ID", "Show one decision with its proof, by ID or ID prefix.")
    ] = None,
    output: Annotated[
        Path | None, option("--output FILE", "Save the decision to this file, for use with `zenmesh verify`.")
    ] = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    follow: Annotated[
        bool, option("--follow", "Print one line per decision and wait for new ones, until Ctrl-C.")
    ] = False,
) -> None:
    """List the federation's decisions.

    Use --id to show one decision with its ballots, and --output to save its proof.
    """
    if follow and proposal is not None:
        raise UsageError("--follow cannot be used with --id")
    if output is not None and proposal is None:
        raise UsageError("--output requires --id")
    client = node_of(home, credentials)
    if follow:
        for decision in client.follow_decisions(since):
            print_result(decision, as_json, lambda result: _show_followed(result, names_in(client)))
            sys.stdout.flush()
        return
    if proposal is None:
        found: Result = {"since": since, **client.call("decisions", {"since": since})}
        print_result(found, as_json, lambda result: _show_decisions(result, names_in(client)))
        return
    found = client.call("decisions", {"proposal": _id(proposal)})
    if output is not None:
        from bootstrap.client.verify import portable, serialize_decision

        write_new(output, serialize_decision(portable(found)))
        found = {name: value for name, value in found.items() if name != "proof"} | {"file": str(output)}
    print_result(found, as_json, lambda result: _show_decision(result, names_in(client)))


def _show_decisions(result: Result, names: Names) -> None:
    if not result["decisions"]:
        say("no decisions" + (f" since height {result['since']}" if result["since"] else ""))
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
    """Return the table cells for a proposal or decision, in the order of `_COLUMNS`."""
    tally = (row["tally"][choice] for choice in ("approve", "reject", "abstain", "total"))
    return [row["action"], details_of_row(row, names, short), row["proposer"], *tally]


def _show_decision(result: Result, names: Names) -> None:
    facts(decision_facts(result, names))
    if "file" in result:
        say("")
        say(
            f"Saved the proof to {result['file']}. Anyone can check it with `zenmesh verify {result['file']}"
            " --genesis GENESIS`"
        )


def verify(
    decision: Annotated[Path, argument("DECISION", "A decision file from `zenmesh decisions --output`.")],
    genesis: Annotated[Path, option("--genesis FILE", "The genesis file from `zenmesh federation genesis`.")],
    as_json: JsonOption = False,
) -> None:
    """Verify the proof of a decision offline. No home, node or network is required."""
    from bootstrap.client.verify import NotProven, verify
    from bootstrap.home.home import read_genesis

    raw = read_genesis(genesis.resolve())
    try:
        verified = verify(decision.read_bytes(), raw)
    except NotProven as error:
        raise NotProven(f"{decision} failed verification: {error}") from None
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
    print_result(result, as_json, lambda result: _show_verified(result, verified.names))


def _show_verified(result: Result, names: Names) -> None:
    say(f"{result['decision']} is valid.")
    say("")
    shown = {"federation": f"{result['federation_name']} {result['federation_id']}", **decision_facts(result, names)}
    facts({**shown, "certified by": ", ".join(result["signers"])})
    say("")
    blocks = result["blocks"]
    say(f"Verified {blocks} certified block(s) starting from the genesis. The genesis file itself is taken on trust.")


def _id(text: str) -> str:
    """Validate and normalize a proposal ID prefix. Raises UsageError."""
    found = text.lower().rstrip("…")
    if not 1 <= len(found) <= 32 or not set(found) <= set("0123456789abcdef"):
        raise UsageError(
            f"invalid proposal ID {text!r}: expected up to 32 hexadecimal digits, as shown by `zenmesh proposals`"
        )
    return found
