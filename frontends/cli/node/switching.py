"""The steps of `up`, `join` and `federation create` for a swarm that has a federation already."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from bootstrap.home.format import home_option
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, read_key
from bootstrap.identity.founding import check_join, check_name, genesis_of
from bootstrap.identity.switching import (
    Standing,
    carries_entries,
    finish_switch,
    keep_switch,
    memory_file,
    next_certificate,
    root_for_switch,
    stored_standing,
)
from consensus.certificates import year_from
from consensus.genesis import Genesis, Params, make_genesis, parse_genesis
from consensus.tickets import Ticket
from frontends.cli.asking import client_of, warn
from frontends.cli.console import say
from frontends.cli.node.pairing import agrees_to_switch, pair_at
from mesh.protocol.commands import Join
from mesh.protocol.members.applicant import Applicant
from mesh.runtime import clock
from wire.errors import NotRunning, Rejected, Unavailable, ZenmeshError
from wire.ids import peer_id_of, swarm_id_of
from wire.keys import SigningKey
from zenmesh.common.policy import payer_text

RESTART_S = 90.0
_POLL_S = 0.1
_GONE = ("LEFT", "EXPELLED")


def standing_of(home: Home, *, abandon: bool = False, with_all: bool = False) -> Standing | None:
    """Return the swarm's place in its federation, or None if it has none. Raises Rejected if it must stay.

    `with_all`: all members are to go, as those of a fleet that has founded twice. So nobody needs its vote.
    """
    if (genesis := genesis_of(home)) is None:
        return None
    if home.restored:
        why = "run `zenmesh recover --new-term` first"
        raise Rejected(f"{home.path} belongs to a federation already, and cannot join another: {why}")
    try:
        standing = _running_standing(home, genesis, abandon=abandon and not with_all)
    except NotRunning:
        with home.lock():
            finish_switch(home)
            if (genesis := genesis_of(home)) is None:
                return None
            standing = stored_standing(home, genesis, abandon=abandon)
    if not abandon:
        standing.refuse_company()
    return replace(standing, abandons=abandon)


def _running_standing(home: Home, genesis: Genesis, *, abandon: bool) -> Standing:
    node = client_of(home)
    status, rows = node.status(), node.members()
    own = next((row for row in rows if row["swarm_id"] == status["swarm_id"]), None)
    quorum = status["quorum"]
    if abandon and own and quorum and "decide" in quorum["can"] and 0 < own["weight"] < quorum["total"]:
        raise Rejected(
            f"{genesis.name} has a quorum, which counts this swarm's vote: run `zenmesh leave`, and use --switch."
            " To abandon it anyway, stop this node first"
        )
    return Standing(
        genesis=genesis,
        others=[row["swarm"] for row in rows if row is not own and row["state"] not in _GONE],
        is_member=own is None or own["state"] not in _GONE,
        has_backups=bool(own and own["backups"]),
        term=max(status["term"], own["term"] if own else 0),
    )


def switch_refusal(home: Home, leaving: Standing) -> Rejected:
    """Return the error for a join that would end a federation, although the user has not asked for that."""
    return Rejected(
        f"this home belongs to the federation {leaving.genesis.name!r} already. To leave it for another, run"
        f" `zenmesh join --switch -{home_option(home.path)}` and paste a ticket, or give it a member's address"
        " in place of the -"
    )


def offer_switch(home: Home, leaving: Standing, to: Ticket | str, tell: Callable[[str], None]) -> bool:
    """Ask the user whether to switch, with a ticket or through a member's address. Return True if it is done."""
    root = root_for_switch(home, leaving, None)
    announce_switch(home, leaving)
    other = to.federation_name if isinstance(to, Ticket) else "that of this address"
    if not agrees_to_switch(leaving.genesis.name, other):
        return False
    ticket = to if isinstance(to, Ticket) else pair_at(home, to)
    switch(home, leaving, ticket, root, tell)
    tell_who_pays(home)
    return True


def announce_switch(home: Home, leaving: Standing) -> None:
    """Say what a switch changes."""
    name = leaving.genesis.name
    if leaving.is_alone:
        warn(f"once admitted, this swarm leaves its own federation, {name}, with its memory and its decisions")
    else:
        warn(
            f"the shared entries, decisions and policies of {name} stay behind; the new members can read your entries"
        )
    if leaving.is_member and leaving.others:
        warn(f"those who stay in {name} see this swarm as offline")
    if leaving.has_backups:
        warn("this swarm's other nodes do not follow: stop them, and add new backups afterwards")
    if open_pools := [pool.type for pool in home.config().agents if "*" in pool.lend_to]:
        warn(f"all members can then use your {', '.join(open_pools)}: `zenmesh lend TYPE --to NAME` limits that")


def tell_who_pays(home: Home) -> None:
    """Say who pays for each of this swarm's coding agents, now that it has teammates."""
    for pool in home.config().agents:
        if pool.coding_agent:
            say(f"In this team, {payer_text(pool.type)}.")


def switch(home: Home, leaving: Standing, ticket: Ticket, root: SigningKey, tell: Callable[[str], None]) -> None:
    """Get this swarm admitted with the ticket, and only then take it out of its federation."""
    from bootstrap.client.visits import get_admitted  # a join without a switch needs no network

    if ticket.federation == leaving.genesis.federation_id:
        raise Rejected(f"this home belongs to the federation {leaving.genesis.name!r} already")
    check_join(home, Join(ticket=ticket.text), clock.wall_ms())
    config, node = home.config(), read_key(home.keys, NODE)
    certificate = next_certificate(
        home, leaving, root, ticket.federation, year_from(clock.wall_ms(), ticket.expires_ms)
    )
    applicant = Applicant(
        swarm=swarm_id_of(root.public),
        name=config.swarm,
        project=config.project,
        peer=peer_id_of(node.public),
        certify=lambda federation, known_ms, member: certificate,
    )
    try:
        get_admitted(node, applicant, ticket, tell)
    except (Rejected, Unavailable) as error:
        raise type(error)(f"this swarm stays in its own federation: {error}") from None
    tell(f"The federation {ticket.federation_name} has admitted this swarm.")
    _carry_out(home, leaving, ticket, certificate, tell)


def found_anew(
    home: Home,
    leaving: Standing,
    name: str,
    params: Params,
    rules: int,
    root: SigningKey,
    tell: Callable[[str], None],
) -> Genesis:
    """Found a federation with this swarm as its only member, and take the swarm out of its present one."""
    check_name("federation", name)
    certificate = next_certificate(home, leaving, root, None, year_from(clock.wall_ms()))
    genesis = parse_genesis(make_genesis(name, params, certificate, clock.wall_ms(), root, rules))
    _carry_out(home, leaving, genesis, certificate, tell)
    return genesis


def _carry_out(
    home: Home, leaving: Standing, to: Ticket | Genesis, certificate: bytes, tell: Callable[[str], None]
) -> None:
    keep_switch(home, leaving, to, certificate)
    try:
        _restart(home, leaving.genesis)
    except NotRunning:
        with home.lock():
            finish_switch(home)
    kept = (
        "pools, tasks, conversations and own entries"
        if carries_entries(leaving, to)
        else "pools, tasks and conversations"
    )
    tell(f"This swarm has left {leaving.genesis.name}. Your {kept} stay.")
    if (file := memory_file(home, leaving.genesis)).exists():
        tell(f"The new members do not get your shared memory. Its entries are in {file}.")


def _restart(home: Home, leaving: Genesis) -> None:
    """Tell the running node to switch, and wait until it has left. Raises NotRunning if there is no node."""
    try:
        client_of(home).call("join", {})  # it finds the pending join in its home
    except Rejected:
        what = "the switch is saved, but this swarm's node runs an older zenmesh"
        raise ZenmeshError(f"{what}: stop the node, and run `zenmesh up`") from None
    deadline = time.monotonic() + RESTART_S
    while time.monotonic() < deadline:
        with suppress(ZenmeshError):  # it is stopping or starting
            if client_of(home).call("status")["federation_id"] != leaving.federation_id.hex():
                return
        time.sleep(_POLL_S)
    raise ZenmeshError("the switch is saved, but this swarm's node has not switched: its log says why")
