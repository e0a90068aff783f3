"""Code shared by `propose`, `expel` and `reinstate`: submit a proposal and wait for the decision."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from frontends.cli.asking import Result, node_of, print_result
from frontends.cli.console import facts, say
from frontends.cli.governance.decision_text import (
    CUSTOM,
    adoption_text,
    decision_facts,
    is_swarm_id,
    names_in,
    names_of_swarms,
)
from frontends.cli.options import between
from frontends.cli.work.memories import parsed
from frontends.text.times import duration_text
from mesh.protocol.commands import DEADLINE_FOR_PEOPLE_S
from wire.errors import FailureKind, NoQuorum, NotRunning, UsageError, ZenmeshError
from zenmesh import Client
from zenmesh.client.session import without_none

GRACE_S = 30.0  # extra wait after the deadline; a proposal that is still open then has no quorum
_WAIT_S = 30.0  # the timeout of one long poll; the node responds as soon as the proposal is decided
_AWAITED_S = 60  # the default deadline with --wait
_COUNTED_S = 3.0  # long enough for a vote to be counted

POLICY = "FEDERATION_POLICY"
OPEN = "OPEN"
APPROVED = "APPROVED"


@dataclass(frozen=True, slots=True)
class SubmittedProposal:
    """A submitted proposal that has been committed to the chain."""

    client: Client
    proposal: str
    height: int
    deadline_s: int
    adopts_rules: int | None = None
    was_open: bool = False  # an earlier command submitted it

    @classmethod
    def of(
        cls, client: Client, subject: str, action: str, details: Mapping[str, object], deadline_s: int
    ) -> SubmittedProposal:
        """Submit a proposal. Raises ZenmeshError."""
        fields = {"subject": subject, "action": action, "details": details, "deadline_s": deadline_s}
        taken = client.call("propose", fields)
        return cls(client, str(taken["proposal"]), int(taken["height"]), deadline_s, taken.get("adopts_rules"))

    @classmethod
    def of_policy(
        cls, client: Client, action: str, details: Mapping[str, object], deadline_s: int
    ) -> SubmittedProposal:
        """Submit a policy proposal, or return an open one with the same effect, whatever its reason.

        A second proposal would split the votes.
        """
        wanted = POLICY, action, {**details, "reason": ""}
        for row in client.proposals():
            if (row["subject"], row["action"], {**row["details"], "reason": ""}) == wanted and row.get("left_s"):
                return cls(client, row["proposal"], row["height"], int(row["left_s"]), was_open=True)
        return cls.of(client, POLICY, action, details, deadline_s)

    @property
    def verb(self) -> str:
        return "already proposed as" if self.was_open else "proposed"

    def opened(self) -> dict[str, Any]:
        """Return the result to print for a proposal that is not decided yet."""
        return {
            "proposal": self.proposal,
            "status": OPEN,
            "height": self.height,
            **without_none(adopts_rules=self.adopts_rules),
        }


def deadline_of(typed: str | None, wait: bool) -> int:
    """Return how many seconds a proposal stays open. The default is several days, or one minute with `wait`."""
    if typed is not None:
        return int(between("--deadline", typed, "1s", "7d"))
    return _AWAITED_S if wait else DEADLINE_FOR_PEOPLE_S


def approve(client: Client, action: str, details: Mapping[str, object], as_json: bool) -> int:
    """Vote for a policy change, first proposing it if no identical proposal is open.

    Every voter can therefore run the same command, in any order.
    """
    asked = SubmittedProposal.of_policy(client, action, details, DEADLINE_FOR_PEOPLE_S)
    client.vote(asked.proposal, "approve", keep=True)
    result = asked.opened()
    with suppress(NoQuorum):  # it needs more votes
        result = client.call("decisions", {"proposal": asked.proposal, "wait_s": _COUNTED_S})
    advice = "You voted to approve the proposal. The other voters can approve it by running the same command."
    return _tell(asked, result, as_json, advice)


def decide_alone(asked: SubmittedProposal, as_json: bool, done: str) -> int:
    """Approve a proposal when this swarm is the only voter.

    If the proposal takes effect, the success message `done` is printed. Otherwise, the proposal's outcome is printed.
    """
    with suppress(UsageError):  # it is no longer open, because the voting policy has decided it
        asked.client.vote(asked.proposal, "approve")
    result = asked.client.call("decisions", {"proposal": asked.proposal, "wait_s": _COUNTED_S})
    if result["status"] != APPROVED or result["void"]:
        return _tell(asked, result, as_json, "")
    print_result(result, as_json, lambda _: say(done))
    return 0


def await_decision(asked: SubmittedProposal) -> dict[str, Any]:
    """Wait until the proposal is decided, and return the decision with its proof.

    Raises NoQuorum if there is still no decision after the proposal's deadline. Raises NotRunning if this node stops
    while waiting. In that case, the other members may still decide the proposal.
    """
    if sys.stderr.isatty():
        print(f"{asked.verb} {asked.proposal}: waiting for votes. Cast your own with `zenmesh vote`", file=sys.stderr)
    deadline = time.monotonic() + asked.deadline_s + GRACE_S
    look = f"run `zenmesh decisions --id {asked.proposal}` to see the outcome"
    while True:
        wait_s = min(_WAIT_S, max(1.0, deadline - time.monotonic()))
        try:
            return asked.client.call("decisions", {"proposal": asked.proposal, "wait_s": wait_s})
        except NotRunning as error:
            raise NotRunning(f"{error}; proposal {asked.proposal} may still be decided: {look}") from None
        except NoQuorum:
            pass  # not decided yet
        except ZenmeshError as error:
            error.args = (f"{error}; {look}",)
            raise
        if time.monotonic() >= deadline:
            why = "too few members could be reached in time"
            raise NoQuorum(f"proposal {asked.proposal} has not been decided: {why}; {look}", 5.0)


def print_decision(asked: SubmittedProposal, wait: bool, as_json: bool) -> int:
    """Print a proposal's status, first waiting for the decision if `wait` is true.

    Return exit code 0 if the proposal is still open, or if it was approved and took effect.
    """
    if not as_json and (note := adoption_text(asked.opened())):
        print(note, file=sys.stderr)
    result = await_decision(asked) if wait else asked.opened()
    advice = (
        f"Proposing does not cast your vote. To approve the proposal, run `zenmesh vote {asked.proposal[:8]} approve`"
    )
    return _tell(asked, result, as_json, advice)


def _tell(asked: SubmittedProposal, result: Result, as_json: bool, advice: str) -> int:
    print_result(result, as_json, lambda result: _show(asked, result, advice))
    done = result["status"] in (OPEN, APPROVED) and not result.get("void")
    return 0 if done else int(FailureKind.REJECTED)


def _show(asked: SubmittedProposal, result: Result, advice: str) -> None:
    if result["status"] == OPEN:
        say(f"{asked.verb} {result['proposal']}: run `zenmesh proposals` to see its votes")
        print(f"Voting is open for {duration_text(asked.deadline_s)}. {advice}", file=sys.stderr)
    else:
        facts(decision_facts(result, names_in(asked.client)))


def details_of(home: str | None, text: str, credentials: str | None = None, subject: str = "") -> dict[str, object]:
    """Parse `--details`. For a built-in action, replace swarm names with their IDs. Raises UsageError."""
    details = parsed(text, "--details", 'quote it for the shell: \'{"kind": "task"}\'')
    if not isinstance(details, dict):
        raise UsageError('--details must be a JSON object, such as \'{"kind": "task"}\'')
    swarms = () if subject == CUSTOM else names_of_swarms(details)
    named = {name: value for name, value in details.items() if name in swarms and isinstance(value, str)}
    if any(not is_swarm_id(value) for value in named.values()):
        rows = node_of(home, credentials).call("members")["members"]
        details |= {name: swarm_id(rows, value) for name, value in named.items()}
    return details


def swarm_id(rows: list[dict[str, Any]], swarm: str, *states: str) -> str:
    """Resolve a swarm's name or ID to its ID. Raises UsageError if the name is unknown or ambiguous.

    If `states` is given, a name only matches members that are in one of those states.
    """
    if is_swarm_id(swarm):
        return swarm
    called = [row for row in rows if row["swarm"] == swarm]
    fitting = [row for row in called if not states or row["state"] in states]
    belonging = [row for row in fitting if row["state"] not in ("LEFT", "EXPELLED")]
    chosen = belonging or fitting
    if len(chosen) == 1:
        return str(chosen[0]["swarm_id"])
    if len(chosen) > 1:
        ids = ", ".join(row["swarm_id"] for row in chosen)
        raise UsageError(f"{len(chosen)} swarms have used the name {swarm!r}: specify one by ID ({ids})")
    if called:
        raise UsageError(
            f"{swarm} is {called[0]['state']}, but this command requires a member that is {' or '.join(states)}"
        )
    raise UsageError(f"swarm {swarm!r} not found: see `zenmesh members`")
