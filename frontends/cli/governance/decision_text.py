"""Formats proposals and decisions for display, with short IDs, one-line details and swarm names."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

from frontends.cli.asking import Result
from wire.errors import ZenmeshError
from wire.text import shortened

if TYPE_CHECKING:
    from zenmesh import Client

Names = Mapping[str, str]  # swarm ID to swarm name

CUSTOM = "CUSTOM"
_NAMED = ("swarm", "lender", "borrower", "inviter", "old", "new")  # details that name a swarm
_ID_SHOWN = 8  # ID digits shown on a terminal; `vote` and `decisions --id` accept a prefix
_SHOWN = 48  # characters of one detail on a terminal


def names_in(client: Client) -> Names:
    """Return the names of all swarms known to the node, or an empty mapping if the request fails."""
    try:
        return {row["swarm_id"]: row["swarm"] for row in client.call("members")["members"]}
    except ZenmeshError:
        return {}


def decision_facts(result: Result, names: Names) -> dict[str, object]:
    tally, proposer = result["tally"], result["proposer_id"]
    decided = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(result["decided_ms"] / 1000))
    return {
        "proposal": result["proposal"],
        "status": f"{result['status']} at height {result['height']}, {decided}",
        "weight": (
            f"{tally['approve']} approve, {tally['reject']} reject, {tally['abstain']} abstain, out of"
            f" {tally['total']}"
        ),
        "void": result["void"] and f"the decision had no effect: {result['void']}",
        "subject": f"{result['subject']}, {result['action']}",
        "details": details_of_row(result, names, short=False),
        "proposer": names.get(proposer, proposer),
        "ballots": _ballots(result, names),
    }


def adoption_text(row: Result) -> str:
    """Return a notice if approving the proposal would also adopt newer protocol rules, and "" otherwise."""
    if not (rules := row.get("adopts_rules")):
        return ""
    return f"Approving {row['proposal'][:_ID_SHOWN]} also adopts rules version {rules}."


def _ballots(result: Result, names: Names) -> list[str] | str | None:
    if "votes" not in result:  # a decision file need not list them
        return None
    if result["votes"] is None:
        return "this node does not have the blocks that contain the votes: query another member's node"
    return [ballot_text(ballot, names) for ballot in result["votes"]]


def ballot_text(ballot: Result, names: Names) -> str:
    """Format a ballot, for example `bob: REJECT, "too early"`. The quotes mark the text that the voter wrote."""
    reason = f", {json.dumps(ballot['reason'], ensure_ascii=False)}" if ballot["reason"] else ""
    return f"{names.get(ballot['voter_id'], ballot['voter_id'])}: {ballot['choice']}{reason}"


def details_of_row(row: Result, names: Names, short: bool) -> str:
    """Format the details of a proposal or decision. Details of a custom action are opaque, and are shown as JSON."""
    if row.get("subject") != CUSTOM:
        return details_text(row["details"], names, short) + _custom_proposal_note(row, short)
    text = json.dumps(row["details"], ensure_ascii=False)
    return shortened(text, 2 * _SHOWN) if short else text


def _custom_proposal_note(row: Result, short: bool) -> str:
    """Name the custom proposal that failed together with a rules upgrade. Return "" for any other row."""
    if row.get("status") not in ("REJECTED", "EXPIRED") or row["action"] != "set_protocol_version":
        return ""
    from mesh.protocol.governance.deferred import failed_with  # a proof has no `custom_proposal` field

    return f", for custom proposal {shown_id(custom, short)}" if (custom := failed_with(row)) else ""


def details_text(details: Mapping[str, object], names: Names, short: bool) -> str:
    """Format a proposal's details on one line.

    Null values are omitted, and a certificate is shown as the name of the swarm that it belongs to.
    """
    parts = {name: value if isinstance(value, str) else json.dumps(value) for name, value in details.items()}
    parts |= {name: names.get(part, part) for name, part in parts.items() if name in names_of_swarms(details)}
    if isinstance(swarms := details.get("swarms"), list):
        parts["swarms"] = ",".join(names.get(str(swarm), str(swarm)) for swarm in swarms)
    if "certificate" in parts:
        parts["certificate"] = _named_in(parts["certificate"])
    if short:
        parts = {name: shortened(part, _SHOWN) for name, part in parts.items()}
    return " ".join(f"{name}={part}" for name, part in parts.items() if part != "null")


def _named_in(certificate: str) -> str:
    """Return the swarm and project names from a hex-encoded certificate. The certificate is not verified.

    If the argument is not a certificate, it is returned unchanged.
    """
    from consensus.certificates import peek_cert

    try:
        body = peek_cert(bytes.fromhex(certificate))
    except (ValueError, ZenmeshError):
        return certificate
    return f"{body.name} (project {body.project})"


def names_of_swarms(details: Mapping[str, object]) -> tuple[str, ...]:
    """Return the keys in a proposal's `details` whose values may be swarm names or IDs."""
    return (*_NAMED, "target") if details.get("kind") == "swarm" else _NAMED


def is_swarm_id(text: str) -> bool:
    return len(text) == 32 and set(text) <= set("0123456789abcdef")


def shown_id(text: str, short: bool) -> str:
    return f"{text[:_ID_SHOWN]}…" if short else text
