"""The steps of `join` for a swarm that is alone in its federation, and joins another."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, queen_terms, read_key
from bootstrap.identity.certificates import JOINING, Claims, certificate_of, root_of
from bootstrap.identity.founding import check_join, genesis_of
from bootstrap.identity.switching import check_alone, finish_switch, keep_switch, memory_file, refuse_company
from consensus.certificates import year_from
from consensus.genesis import Genesis
from consensus.tickets import Ticket
from frontends.cli.asking import client_of, warn
from mesh.protocol.commands import Join
from mesh.protocol.members.applicant import Applicant
from mesh.runtime import clock
from wire.errors import NotRunning, Rejected, Unavailable, ZenmeshError
from wire.ids import peer_id_of, swarm_id_of

RESTART_S = 90.0
_POLL_S = 0.1
_GONE = ("LEFT", "EXPELLED")


def lone_federation(home: Home) -> Genesis | None:
    """Return the federation that a join would leave, or None. Raises Rejected if the swarm must stay."""
    if genesis_of(home) is None:
        return None
    if home.restored or home.backup_file.exists():
        why = "it is a backup's" if home.backup_file.exists() else "run `zenmesh recover --new-term` first"
        raise Rejected(f"{home.path} belongs to a federation already, and cannot join another: {why}")
    try:
        node = client_of(home)
        me, known = node.call("status")["swarm_id"], node.call("members")
    except NotRunning:
        with home.lock():
            finish_switch(home)
            if (genesis := genesis_of(home)) is not None:
                check_alone(home, genesis)
        return genesis
    rows = [row for row in known["members"] if row["state"] not in _GONE]
    others = [row["swarm"] for row in rows if row["swarm_id"] != me]
    refuse_company(known["federation_name"], others, any(row["backups"] for row in rows))
    return genesis_of(home)


def switch_refusal(leaving: Genesis) -> Rejected:
    """Return the error for a join that would end a federation, although the user has not asked for that."""
    return Rejected(
        f"this home belongs to the federation {leaving.name!r} already. To leave it for another, run"
        " `zenmesh join --switch -` and paste a ticket, or run `zenmesh join --ask MEMBER`"
    )


def announce_switch(home: Home, leaving: Genesis) -> None:
    """Say what a switch changes, while the user can still stop it."""
    warn(f"once admitted, this swarm leaves its own federation, {leaving.name}, with its memory and its decisions")
    if open_pools := [pool.type for pool in home.config().agents if "*" in pool.lend_to]:
        warn(f"all members can then use your {', '.join(open_pools)}: `zenmesh lend TYPE --to NAME` limits that")


def switch(home: Home, leaving: Genesis, ticket: Ticket, tell: Callable[[str], None]) -> None:
    """Get this swarm admitted with the ticket, and only then take it out of the federation `leaving`."""
    from bootstrap.client.visits import get_admitted  # a join without a switch needs no network

    if ticket.federation == leaving.federation_id:
        raise Rejected(f"this home belongs to the federation {leaving.name!r} already")
    check_join(home, Join(ticket=ticket.text), clock.wall_ms())
    try:
        get_admitted(read_key(home.keys, NODE), _applicant(home, ticket), ticket, tell)
    except (Rejected, Unavailable) as error:
        raise type(error)(f"this swarm stays in its own federation: {error}") from None
    keep_switch(home, leaving, ticket)
    try:
        _restart(home, leaving, ticket)
    except NotRunning:
        with home.lock():
            finish_switch(home)
    tell(f"The federation {ticket.federation_name} has admitted this swarm, and it has left its own, {leaving.name}.")
    tell("Your pools, tasks and conversations stay.")
    if (file := memory_file(home, leaving)).exists():
        tell(f"The new members do not get your shared memory. Its entries are in {file}.")


def _applicant(home: Home, ticket: Ticket) -> Applicant:
    """Return the applicant, with a certificate that is not saved: the home keeps its own until the switch."""
    config, root = home.config(), root_of(home, rule=JOINING)
    term, ends_ms = max(queen_terms(home.keys)), year_from(clock.wall_ms(), ticket.expires_ms)
    certificate = certificate_of(home, ticket.federation, root, term, Claims.of(config), ends_ms)
    return Applicant(
        swarm=swarm_id_of(root.public),
        name=config.swarm,
        project=config.project,
        peer=peer_id_of(read_key(home.keys, NODE).public),
        certify=lambda federation, known_ms, member: certificate,
    )


def _restart(home: Home, leaving: Genesis, ticket: Ticket) -> None:
    """Tell the running node to switch, and wait until it has left. Raises NotRunning if there is no node."""
    try:
        client_of(home).call("join", {"ticket": ticket.text})
    except Rejected:
        what = "this swarm is admitted, but its node runs an older zenmesh"
        raise ZenmeshError(f"{what}: stop the node, and run `zenmesh up`") from None
    deadline = time.monotonic() + RESTART_S
    while time.monotonic() < deadline:
        with suppress(ZenmeshError):  # it is stopping or starting
            if client_of(home).call("status")["federation_id"] != leaving.federation_id.hex():
                return
        time.sleep(_POLL_S)
    raise ZenmeshError("this swarm is admitted, but its node has not switched: its log says why")
