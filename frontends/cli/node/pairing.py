"""The newcomer's dialogue of a pairing: find a member on the LAN, compare the code, and receive a ticket.

All that it says goes to standard error, so that standard output keeps the command's result.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from frontends.cli.console import clean
from frontends.cli.node.status_text import admit_command, code_text
from mesh.protocol.commands import Join
from wire.errors import Rejected, Unavailable, UsageError
from wire.ids import PeerId

if TYPE_CHECKING:
    from bootstrap.client.lan_discover import Found
    from bootstrap.home.home import Home
    from consensus.tickets import Ticket

LOOK_S = 2.0  # two queries, and a node answers at most once a second
OFFER_S = 60.0  # a script may run `up` on a terminal at which nobody sits
MAX_LISTED = 12


def can_ask_user() -> bool:
    """Return True if a person is at the terminal. A job in the background would be stopped when it reads."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    with suppress(OSError):
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    return True


def members_nearby() -> list[Found]:
    """Return the members of federations that answer on the LAN. Their names are valid, but unproven."""
    import trio

    from bootstrap.client.lan_discover import discover

    try:
        found = trio.run(discover, LOOK_S)
    except Unavailable:
        return []
    return [one for one in found if one.is_member]


def offer(members: Sequence[Found]) -> Found | None:
    """Ask the user which of these members to ask. None, also without an answer: found a new federation instead."""
    if len(members) > 1:
        question = "Whom do you want to ask to let you in? Type a number, or 0 for a new federation:"
        return _choose(members, question, OFFER_S)
    (only,) = members
    _say(f"{only.swarm} is on this LAN, in the federation {only.federation_name}.")
    question = f"Ask {only.swarm} to let you in? With no, you found a federation of your own."
    return only if _agrees(question, OFFER_S) else None


def other_federations(home: Home, members: Sequence[Found]) -> list[str]:
    """Return one line for each federation of these members, with the command that takes this home there."""
    from bootstrap.client.lan_discover import way_to

    by_federation = {one.federation: one for one in sorted(members, key=lambda one: one.pairs)}
    lines = [way_to(one, home.path) for one in by_federation.values()]
    if len(lines) > MAX_LISTED:
        return [*lines[:MAX_LISTED], f"`zenmesh discover` lists {len(lines) - MAX_LISTED} more."]
    return lines


def agrees_to_switch(own: str, other: str) -> bool:
    """Ask the user whether the swarm shall leave its federation. Without an answer, it stays."""
    return _agrees(f"Leave the federation {own}, and join {clean(other)}?", OFFER_S)


def find_member(home: Home, whom: str) -> tuple[PeerId, tuple[str, ...]]:
    """Return the peer id and the addresses of a member on the LAN, by its name or that of its federation."""
    from bootstrap.identity.founding import genesis_of

    own = genesis_of(home)
    nearby = [one for one in members_nearby() if own is None or one.federation != own.federation_id.hex()]
    named = [one for one in nearby if one.swarm == whom] or [one for one in nearby if one.federation_name == whom]
    if not named:
        others = ", ".join(one.swarm for one in nearby[:MAX_LISTED]) or "nobody"
        raise UsageError(
            f"no member called {whom!r} answers on this LAN (found: {others}). Give --ask an address from"
            " `zenmesh status -v` on that member's machine"
        )
    able = [one for one in named if one.pairs]
    if not able:
        raise Rejected(f"{named[0].swarm} needs zenmesh 0.5 or newer for this: ask for a ticket (`zenmesh invite`)")
    chosen = able[0] if len(able) == 1 else _choose(able, "Whom do you want to ask? Type a number, or 0 for nobody:")
    if chosen is None:
        raise UsageError("nobody was asked")
    return chosen.peer, chosen.addresses


def join_at(home: Home, members: Sequence[str]) -> Join:
    """Return the join through the first of these addresses that answers. Pair first, if its policy needs a ticket.

    If none answers, the join leaves all that to the node, which tries for ever.
    """
    from bootstrap.client.visits import federation_of

    for member in members:
        address, _, peer = member.rpartition("/p2p/")
        _say(f"Asking the member at {address}.")
        try:
            genesis = federation_of(PeerId(peer), [address])
        except Unavailable as error:
            _say(clean(str(error)))
            continue
        if genesis.params.admission != "ticket":
            return Join(peer=member, federation=genesis.federation_id.hex())
        # Behind a router, a member may not know this address of its own.
        return Join(ticket=pair_at(home, member).text, peer=member)
    _say("Your node keeps trying. Only the member then confirms the code, so use no address from a stranger.")
    return Join(ask=tuple(members))


def pair_at(home: Home, member: str, root_key: Path | None = None) -> Ticket:
    """Pair with the member at this address.

    An address names the member's key, so no other machine can answer, and a script need not confirm the code.
    """
    address, _, peer = member.rpartition("/p2p/")
    return pair(home, PeerId(peer), [address], confirms=can_ask_user(), root_key=root_key)


def pair(
    home: Home, peer: PeerId, addresses: Sequence[str], *, confirms: bool = True, root_key: Path | None = None
) -> Ticket:
    """Get a ticket from a member, once the member has confirmed the code, and with `confirms` the user too.

    Raises:
        Rejected: one of them says no.
        Unavailable: the member does not answer.
    """
    from bootstrap.client.visits import PairingVisit
    from bootstrap.home.format import home_option
    from bootstrap.identity.certificates import JOINING, root_of
    from mesh.protocol.members.taken_names import for_home
    from wire.ids import swarm_id_of

    name = home.config().swarm
    visit = PairingVisit(swarm_id_of(root_of(home, root_key, JOINING).public), name, peer, addresses)
    try:
        visit.until(lambda newcomer: newcomer.code)
    except Rejected as refusal:
        raise Rejected(for_home(str(refusal), home_option(home.path))) from None
    parties, code = visit.newcomer.parties, visit.newcomer.code
    assert parties is not None, "a code belongs to its parties"
    member = parties.member
    _say(f"You ask {member} to let {name} into the federation {parties.federation_name}. Your code is:")
    _say(f"\n    {code_text(code)}\n")
    _say(f"Talk to {member}: `zenmesh status` there shows your request with a code.")
    if confirms and not _agrees(f"Does {member} see the same code?"):
        raise Rejected(
            "you did not confirm the code, so nothing was joined. If the codes differ, another machine answered in"
            f" place of {member}: ask again, or get a ticket (`zenmesh invite`)"
        )
    _say(f"Waiting until {member} has run `{admit_command(name, code)}`.")
    visit.until(lambda newcomer: newcomer.ticket)
    assert visit.newcomer.ticket is not None, "the visit has waited for it"
    return visit.newcomer.ticket


def _choose(members: Sequence[Found], question: str, patience_s: float | None = None) -> Found | None:
    listed = {str(number): one for number, one in enumerate(members[:MAX_LISTED], 1)}
    _say("These members are on this LAN:")
    for number, one in listed.items():
        place = clean(one.addresses[0]) if one.addresses else "no address"
        _say(f"{number:>4}  {one.swarm}, in the federation {one.federation_name} ({place})")
    if len(members) > len(listed):
        _say(f"`zenmesh discover` lists {len(members) - len(listed)} more, and `zenmesh join --ask NAME` asks one.")
    return listed.get(_answer(question, [*listed, "0"], patience_s))


def _agrees(question: str, patience_s: float | None = None) -> bool:
    return _answer(f"{question} [y/n]", ["y", "yes", "n", "no"], patience_s).startswith("y")


def _answer(question: str, choices: Sequence[str], patience_s: float | None) -> str:
    """Ask until the answer is one of `choices`, or return "" if none comes in time.

    Raises:
        UsageError: the input has ended.
    """
    while True:
        print(question, end=" ", file=sys.stderr, flush=True)
        if patience_s is not None and not select.select([sys.stdin], [], [], patience_s)[0]:
            _say("\nNo answer came.")
            return ""
        line = sys.stdin.buffer.readline()
        if not line or not sys.stdin.isatty():
            _say("")
        if not line:
            raise UsageError(
                "no answer came on standard input, so nothing was joined. Run this in a terminal, or name the member"
                " by an address from `zenmesh status -v` on its machine"
            )
        if (answer := line.decode(errors="replace").strip().lower()) in choices:
            return answer


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
