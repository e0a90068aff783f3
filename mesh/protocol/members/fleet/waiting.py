"""Describes what a fleet node is waiting for while it has no federation."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from mesh.protocol.members.fleet.contacts import Contacts
from mesh.protocol.members.fleet.election import Election
from mesh.protocol.members.fleet.messages import OTHER_SECRET, FleetAnswer

MOST_NAMED = 8


class Wait(NamedTuple):
    """The reason that `status` shows, and the names or addresses that the node is waiting for."""

    reason: str
    whom: list[str]


def wait_of(contacts: Contacts, election: Election | None, silent: Mapping[str, str]) -> Wait:
    """Describe what a fleet node is waiting for before it can join or found a federation.

    `election` is None if this machine cannot become the founder. `silent` maps each bootstrap host at which no node
    was found to the reason (see `HostsTried`).
    """
    heard = contacts.heard()
    if answers := [one.said for one in heard.values() if isinstance(one.said, FleetAnswer)]:
        return _for_a_ticket(answers)
    if election is None:
        wait = Wait("waiting for a federation with this secret", [])
    else:
        wait = _for_the_founding(election, contacts)
    causes = dict(silent)
    for one in contacts.known.values():
        if one.places.addresses and one.has_other_secret:
            causes[one.places.addresses[0]] = OTHER_SECRET.reason
        elif one.places.addresses and one.too_old:
            causes[one.places.addresses[0]] = one.too_old
        elif one.is_seed and one.said is None and one.error:
            causes[one.places.addresses[0]] = one.error
    named = list(causes)[:MOST_NAMED]
    reason = "; ".join([wait.reason, *(f"{place}: {causes[place]}" for place in named)])
    if any(causes[place] == OTHER_SECRET.reason for place in named):
        reason += ". If they belong to this fleet, copy the newest secret to every machine. No restart is needed"
    return Wait(reason, [*wait.whom, *named])


def expect_mismatch(own: int, others: Mapping[str, int]) -> str:
    """Return a warning about machines whose `--expect` differs from this node's value `own`, or "" if none does.

    `others` maps machine names to their `--expect` values. A value of 0 means that the option is not set, and is
    ignored.
    """
    differing = [f"{name} has {expect}" for name, expect in sorted(others.items()) if expect not in (0, own)]
    if not own or not differing:
        return ""
    return (
        f"--expect differs: this node has {own}, but {', '.join(differing[:MOST_NAMED])}. Correct the value on"
        " the misconfigured machines and restart them"
    )


def _for_a_ticket(answers: list[FleetAnswer]) -> Wait:
    name = answers[0].federation_name
    if not any(answer.votes for answer in answers):
        return Wait(f"the federation {name} uses the same secret; waiting for one of its voters to respond", [])
    return Wait(f"requesting to join the federation {name}", [])


def _for_the_founding(election: Election, contacts: Contacts) -> Wait:
    chosen, heard = election.chosen, contacts.heard()
    if chosen.pledge is not None and not election.stands:
        name = chosen.machine[0]
        role = "is a member of this fleet's federation" if chosen.is_member else "was elected to found the federation"
        is_tried = chosen.pledge.peer in contacts.known
        remedy = "" if is_tried else ". If it is permanently gone, give all machines a new secret"
        return Wait(f"waiting for {name}, which {role}{remedy}", [name])
    if missing := election.missing(heard):
        here = sorted(one.said.name for one in heard.values() if one.said.expect)
        machines = "1 more machine" if missing == 1 else f"{missing} more machines"
        present = f" (found so far: this one, {', '.join(here[:MOST_NAMED])})" if here else ""
        reason = (
            f"waiting for {machines} with this secret and --expect{present}, or for an existing federation with this"
            " secret"
        )
        mismatch = expect_mismatch(election.expect, {one.said.name: one.said.expect for one in heard.values()})
        return Wait(
            f"{reason}; {mismatch}. Until then, the highest --expect value applies" if mismatch else reason, []
        )
    if names := election.undecided(heard):
        return Wait(f"waiting for {', '.join(names[:MOST_NAMED])} to agree on the founder", names)
    return Wait("looking for a federation with this secret", [])
