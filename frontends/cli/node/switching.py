"""The steps of `up`, `join` and `federation create` for a swarm that is switching federations."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace
from typing import cast

import msgspec

from bootstrap.home.format import home_option
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, read_key
from bootstrap.identity.founding import check_join, check_name, genesis_of
from bootstrap.identity.recovery_report import read_report
from bootstrap.identity.shared_tasks import describe_shared_tasks
from bootstrap.identity.switching import (
    MembershipStatus,
    carries_entries,
    federation_to_leave,
    finish_switch,
    is_recovery_pending,
    memory_file,
    next_certificate,
    read_membership_status,
    root_for_switch,
    save_pending_switch,
    shared_tasks_directory,
)
from consensus.certificates import peek_cert, year_from
from consensus.genesis import MAX_ENTRIES_PER_OWNER, Genesis, Params, make_genesis, parse_genesis
from consensus.tickets import Ticket
from frontends.cli.asking import client_of, warn
from frontends.cli.console import say
from frontends.cli.node.pairing import agrees_to_switch, pair_at
from frontends.cli.node.recovery_text import shared_tasks_text
from mesh.protocol.commands import Join
from mesh.protocol.members.applicant import Applicant
from mesh.runtime import clock
from wire.errors import NotRunning, Rejected, Unavailable, ZenmeshError
from wire.ids import peer_id_of, swarm_id_of
from wire.keys import SigningKey
from zenmesh.common.policy import payer_text
from zenmesh.results import SharedSalvage

RESTART_S = 90.0
_POLL_S = 0.1
_SALVAGE_POLL_S = 0.5  # each request makes the node repeat its unanswered messages
_GONE = ("LEFT", "EXPELLED")


def membership_status(home: Home, *, abandon: bool = False, with_all: bool = False) -> MembershipStatus | None:
    """Return this swarm's membership status in its current federation, before it switches to another.

    Returns None if the swarm has no federation. Raises Rejected if the swarm is not allowed to leave.

    Set `with_all` if all members are leaving together, for example because a fleet has accidentally created two
    federations. The swarm may then leave even if the old federation needs its vote.
    """
    if (genesis := genesis_of(home)) is None:
        return None
    if home.restored:
        why = "run `zenmesh recover --new-term` first"
        raise Rejected(f"{home.path} already belongs to a federation and cannot join another: {why}")
    try:
        standing = _status_from_node(home, genesis, abandon=abandon and not with_all)
    except NotRunning:
        with home.lock():
            finish_switch(home)
            if (genesis := genesis_of(home)) is None:
                return None
            standing = read_membership_status(home, genesis, abandon=abandon)
    if not abandon:
        standing.require_no_dependents()
    return replace(standing, abandons=abandon)


def recovered_federation(home: Home, name: str) -> Genesis | None:
    """Return the home's federation if this home created it in a recovery under this name, otherwise None.

    An interrupted recovery is completed first.
    """
    if (leaving := federation_to_leave(home)) is not None and is_recovery_pending(home):
        _finish(home, leaving)
    genesis = genesis_of(home)
    return genesis if genesis is not None and genesis.name == name and read_report(home, genesis) else None


def _status_from_node(home: Home, genesis: Genesis, *, abandon: bool) -> MembershipStatus:
    node = client_of(home)
    status, rows = node.status(), node.members()
    own = next((row for row in rows if row["swarm_id"] == status["swarm_id"]), None)
    quorum = status["quorum"]
    if abandon and own and quorum and "decide" in quorum["can"] and 0 < own["weight"] < quorum["total"]:
        raise Rejected(
            f"{genesis.name} still has a quorum that includes this swarm's vote: run `zenmesh leave`, then use"
            " --switch. To abandon the federation anyway, stop this node first"
        )
    return MembershipStatus(
        genesis=genesis,
        others=[row["swarm"] for row in rows if row is not own and row["state"] not in _GONE],
        is_member=own is None or own["state"] not in _GONE,
        has_backups=bool(own and own["backups"]),
        term=max(status["term"], own["term"] if own else 0),
        memory_usage=status.get("memory_usage"),
    )


def switch_refusal(home: Home, leaving: MembershipStatus) -> Rejected:
    """Return the error to raise when a user tries to join another federation without passing --switch."""
    return Rejected(
        f"this home already belongs to the federation {leaving.genesis.name!r}. To switch to another, run `zenmesh"
        f" join --switch -{home_option(home.path)}` and paste a ticket, or replace the - with a member's address"
    )


def offer_switch(home: Home, leaving: MembershipStatus, to: Ticket | str, tell: Callable[[str], None]) -> bool:
    """Offer to switch to another federation, and return True if the swarm switched.

    `to` is a ticket for that federation, or the address of one of its members.
    """
    root = root_for_switch(home, leaving, None)
    announce_switch(home, leaving)
    other = to.federation_name if isinstance(to, Ticket) else "the federation at this address"
    if not agrees_to_switch(leaving.genesis.name, other):
        return False
    ticket = to if isinstance(to, Ticket) else pair_at(home, to)
    switch(home, leaving, ticket, root, tell)
    print_who_pays(home)
    return True


def announce_switch(home: Home, leaving: MembershipStatus, *, creates: bool = False) -> None:
    """Warn about the consequences of switching federations. `creates` is true if this swarm creates the new one."""
    from bootstrap.daemon.pools_file import known_pools

    name = leaving.genesis.name
    if leaving.is_alone:
        warn(
            f"once admitted, this swarm will leave its own federation, {name}, and lose access to that federation's"
            " memory, shared tasks and decisions"
        )
    elif creates and leaving.abandons:
        warn(f"members of the new federation can read the shared entries of {name}, and your swarm's own entries")
    else:
        warn(
            f"the shared entries, shared tasks, decisions and policies of {name} are not carried over"
            if creates
            else f"if the new federation was created from {name} with `federation create --abandon`, it already has"
            " the shared entries and shared tasks that were imported then. This node's copies are not carried over,"
            " even if they are newer, and neither are decisions and policies"
        )
        warn("members of the new federation can read your swarm's own memory entries")
    if not (creates and leaving.abandons) and (tasks := describe_shared_tasks(home)):
        warn(
            f"this node has {shared_tasks_text(asdict(tasks))} The new federation does not receive them from this"
            " node. Any task that it has not already imported is lost, and submitting its key runs its actions again"
        )
    if leaving.is_member and leaving.others:
        warn(f"the remaining members of {name} will see this swarm as offline")
    if leaving.has_backups:
        warn("this swarm's other nodes will not switch: stop them, and add new backups afterwards")
    if open_pools := [pool.type for pool in known_pools(home) if "*" in pool.lend_to]:
        warn(
            f"all members of the new federation will be able to use your {', '.join(open_pools)} agents. To restrict"
            " access, run `zenmesh lend TYPE --to NAME`"
        )


def print_who_pays(home: Home) -> None:
    """Print who pays for each of this swarm's coding agents, after the swarm has joined a team's federation."""
    from bootstrap.daemon.pools_file import known_pools

    for pool in known_pools(home):
        if pool.coding_agent:
            say(f"In this federation, {payer_text(pool.type)}.")


def switch(
    home: Home, leaving: MembershipStatus, ticket: Ticket, root: SigningKey, tell: Callable[[str], None]
) -> None:
    """Use the ticket to get this swarm admitted to the new federation, and only then leave the current federation."""
    from bootstrap.client.visits import get_admitted  # an ordinary join does not need the networking modules

    if ticket.federation == leaving.genesis.federation_id:
        raise Rejected(f"this home already belongs to the federation {leaving.genesis.name!r}")
    check_join(home, Join(ticket=ticket.text), clock.wall_ms())
    config, node = home.config(), read_key(home.keys, NODE)
    certificate = next_certificate(
        home, leaving, root, ticket.federation, year_from(clock.wall_ms(), ticket.expires_ms)
    )
    applicant = Applicant(
        swarm=swarm_id_of(root.public),
        name=peek_cert(certificate).name,
        project=config.project,
        peer=peer_id_of(node.public),
        certify=lambda federation, known_ms, member: certificate,
    )
    try:
        get_admitted(node, applicant, ticket, tell)
    except (Rejected, Unavailable) as error:
        raise type(error)(f"this swarm remains in its current federation: {error}") from None
    tell(f"The federation {ticket.federation_name} has admitted this swarm.")
    _carry_out(home, leaving, ticket, certificate, tell)


def create_and_switch(
    home: Home,
    leaving: MembershipStatus,
    name: str,
    params: Params,
    rules: int,
    root: SigningKey,
    tell: Callable[[str], None],
) -> Genesis:
    """Create a federation with this swarm as its only member, and leave the current one."""
    check_name("federation", name)
    if leaving.abandons:
        params = _with_room_for_import(params, leaving)
        leaving = replace(leaving, salvage=_salvage_shared_tasks(home))
    certificate = next_certificate(home, leaving, root, None, year_from(clock.wall_ms()))
    genesis = parse_genesis(make_genesis(name, params, certificate, clock.wall_ms(), root, rules))
    _carry_out(home, leaving, genesis, certificate, tell)
    return genesis


def _salvage_shared_tasks(home: Home) -> SharedSalvage | None:
    """Have the node copy the surviving voters' newest shared tasks. Return None if it is not running."""
    node = client_of(home)
    try:
        status = node.call("status")
    except NotRunning:
        return None
    if "shared_tasks" not in status:
        return None
    while not (progress := node.call("federation/salvage"))["done"]:
        time.sleep(_SALVAGE_POLL_S)
    return cast("SharedSalvage", progress)


def _with_room_for_import(params: Params, leaving: MembershipStatus) -> Params:
    """Raise the quota if necessary, because the entries that all swarms wrote are imported into one swarm's log."""
    if (usage := leaving.memory_usage) is None:
        return params
    return msgspec.structs.replace(
        params,
        entries_per_owner=max(params.entries_per_owner, min(2 * usage["entries"], MAX_ENTRIES_PER_OWNER)),
        bytes_per_owner=max(params.bytes_per_owner, 2 * usage["bytes"]),
    )


def _carry_out(
    home: Home, leaving: MembershipStatus, to: Ticket | Genesis, certificate: bytes, tell: Callable[[str], None]
) -> None:
    save_pending_switch(home, leaving, to, certificate)
    _finish(home, leaving.genesis)
    kept = (
        "pools, tasks, conversations and own memory entries"
        if carries_entries(leaving, to)
        else "pools, tasks and conversations"
    )
    tell(f"This swarm has left {leaving.genesis.name}. Your {kept} are kept.")
    if (file := memory_file(home, leaving.genesis)).exists():
        unsent = "" if leaving.abandons else "Your shared memory is not sent to the new federation. "
        tell(f"{unsent}All entries of {leaving.genesis.name} were saved in {file}.")
    if (directory := shared_tasks_directory(home, leaving.genesis)).exists():
        tell(f"This node's copy of the shared tasks was saved in {directory}. Its tasks.json lists their keys.")


def _finish(home: Home, leaving: Genesis) -> None:
    try:
        _restart(home, leaving)
    except NotRunning:
        with home.lock():
            finish_switch(home)


def _restart(home: Home, leaving: Genesis) -> None:
    """Tell the node to switch federations, and wait for the switch to finish.

    Raises NotRunning if the node is not running.
    """
    client_of(home).call("join", {})  # the node reads the pending join from its home
    deadline = time.monotonic() + RESTART_S
    while time.monotonic() < deadline:
        with suppress(ZenmeshError):  # it is stopping or starting
            if client_of(home).call("status")["federation_id"] != leaving.federation_id.hex():
                return
        time.sleep(_POLL_S)
    raise ZenmeshError("the switch was saved, but this swarm's node has not completed it: see its log for the reason")
