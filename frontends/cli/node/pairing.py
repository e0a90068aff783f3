"""Pairing, on the node that wants to join: find a member on the LAN, confirm the pairing code, and receive a ticket.

All prompts go to standard error, so that standard output contains only the command's result.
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

LOOK_S = 2.0  # enough for two queries; a node responds at most once a second
OFFER_S = 60.0  # a script may run `up` on an unattended terminal
MAX_LISTED = 12


def can_ask_user() -> bool:
    """Return True if this process is an interactive foreground job.

    A background job must not prompt, because the shell would suspend it when it reads from the terminal.
    """
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    with suppress(OSError):
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    return True


def members_nearby() -> list[Found]:
    """Return the federation members that respond on the LAN. Their names are well-formed but not authenticated."""
    import trio

    from bootstrap.client.lan_discover import discover

    try:
        found = trio.run(discover, LOOK_S)
    except Unavailable:
        return []
    return [one for one in found if one.is_member]


def offer(members: Sequence[Found]) -> Found | None:
    """Ask the user which member to send a join request to.

    Return None if the prompt times out, or if the user chooses to create a new federation.
    """
    if len(members) > 1:
        question = "Which member should receive your join request? Enter a number, or 0 to create a new federation:"
        return _choose(members, question, OFFER_S)
    (only,) = members
    _say(f"{only.swarm} is on this LAN, in the federation {only.federation_name}.")
    question = f"Send a join request to {only.swarm}? Answer no to create your own federation."
    return only if _agrees(question, OFFER_S) else None


def other_federations(home: Home, members: Sequence[Found]) -> list[str]:
    """Return one line for each federation that `members` belong to, with the command to switch to that federation."""
    from bootstrap.client.lan_discover import switch_advice

    by_federation = {one.federation: one for one in sorted(members, key=lambda one: one.pairs)}
    lines = [switch_advice(one, home.path) for one in by_federation.values()]
    if len(lines) > MAX_LISTED:
        return [*lines[:MAX_LISTED], f"Run `zenmesh discover` to see {len(lines) - MAX_LISTED} more."]
    return lines


def agrees_to_switch(own: str, other: str) -> bool:
    """Ask the user whether to switch federations. Return False on timeout."""
    return _agrees(f"Leave the federation {own} and join {clean(other)}?", OFFER_S)


def find_member(home: Home, whom: str) -> tuple[PeerId, tuple[str, ...]]:
    """Return the peer ID and addresses of a member on the LAN. `whom` is a swarm name or a federation name."""
    from bootstrap.identity.founding import genesis_of

    own = genesis_of(home)
    nearby = [one for one in members_nearby() if own is None or one.federation != own.federation_id.hex()]
    named = [one for one in nearby if one.swarm == whom] or [one for one in nearby if one.federation_name == whom]
    if not named:
        others = ", ".join(one.swarm for one in nearby[:MAX_LISTED]) or "nobody"
        raise UsageError(
            f"no member named {whom!r} responded on this LAN (found: {others}). Run `zenmesh status -v` on that"
            " member's machine, and pass one of its addresses to --ask"
        )
    able = [one for one in named if one.pairs]
    if not able:
        raise Rejected(
            f"{named[0].swarm} does not answer pairing requests: ask for a ticket from `zenmesh invite` instead"
        )
    chosen = (
        able[0]
        if len(able) == 1
        else _choose(able, "Which member should receive your join request? Enter a number, or 0 to cancel:")
    )
    if chosen is None:
        raise UsageError("no join request was sent")
    return chosen.peer, chosen.addresses


def join_at(home: Home, members: Sequence[str]) -> Join:
    """Contact `members` in order, and return a `Join` command for the federation of the first one that responds.

    If that federation requires a ticket, this function first pairs with the member to obtain one. If no member
    responds, the returned command tells the node to keep contacting the members in the background.
    """
    from bootstrap.client.visits import federation_of

    for member in members:
        address, _, peer = member.rpartition("/p2p/")
        _say(f"Contacting the member at {address}.")
        try:
            genesis = federation_of(PeerId(peer), [address])
        except Unavailable as error:
            _say(clean(str(error)))
            continue
        if genesis.params.admission != "ticket":
            return Join(peer=member, federation=genesis.federation_id.hex())
        # A member behind a router may not know its own external address.
        return Join(ticket=pair_at(home, member).text, peer=member)
    _say(
        "Your node will keep trying in the background. You will not be asked to confirm the pairing code (only the"
        " member will), so use only addresses that you trust."
    )
    return Join(ask=tuple(members))


def pair_at(home: Home, member: str, root_key: Path | None = None) -> Ticket:
    """Pair with the member at this address, and return the ticket that it issues.

    The address contains the member's peer ID, so no other machine can impersonate the member. A non-interactive
    caller therefore does not have to confirm the pairing code.
    """
    address, _, peer = member.rpartition("/p2p/")
    return pair(home, PeerId(peer), [address], confirms=can_ask_user(), root_key=root_key)


def pair(
    home: Home, peer: PeerId, addresses: Sequence[str], *, confirms: bool = True, root_key: Path | None = None
) -> Ticket:
    """Pair with a member, and return the ticket that the member issues.

    The ticket is issued once the member's operator has confirmed the pairing code.

    If `confirms` is true, the local user must confirm the code too.

    Raises:
        Rejected: either side declined.
        Unavailable: the member did not respond.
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
    assert parties is not None, "both peers must be identified before a pairing code is computed"
    member = parties.member
    _say(f"Asking {member} to admit {name} to the federation {parties.federation_name}. Your code is:")
    _say(f"\n    {code_text(code)}\n")
    _say(f"Contact {member}: running `zenmesh status` there shows your request and its code.")
    if confirms and not _agrees(f"Does {member} see the same code?"):
        raise Rejected(
            "you did not confirm the code, so this swarm has not joined. If the codes differ, another machine"
            f" responded in place of {member}: try again, or get a ticket from `zenmesh invite`"
        )
    waiting = f"Waiting for {member} to run `{admit_command(name, code)}`."
    visit.until(lambda newcomer: newcomer.ticket, on_waiting=lambda: _say(waiting))
    _say(f"{member} has approved your request.")
    assert visit.newcomer.ticket is not None, "expected a ticket after waiting for pairing to finish"
    return visit.newcomer.ticket


def _choose(members: Sequence[Found], question: str, patience_s: float | None = None) -> Found | None:
    listed = {str(number): one for number, one in enumerate(members[:MAX_LISTED], 1)}
    _say("These members are on this LAN:")
    for number, one in listed.items():
        place = clean(one.addresses[0]) if one.addresses else "no address"
        _say(f"{number:>4}  {one.swarm}, in the federation {one.federation_name} ({place})")
    if len(members) > len(listed):
        _say(
            f"Run `zenmesh discover` to see {len(members) - len(listed)} more, and `zenmesh join --ask NAME` to join"
            " through one."
        )
    return listed.get(_answer(question, [*listed, "0"], patience_s))


def _agrees(question: str, patience_s: float | None = None) -> bool:
    return _answer(f"{question} [y/n]", ["y", "yes", "n", "no"], patience_s).startswith("y")


def _answer(question: str, choices: Sequence[str], patience_s: float | None) -> str:
    """Prompt until the answer is one of `choices`, or return "" on timeout.

    Raises:
        UsageError: standard input reached end of file.
    """
    while True:
        print(question, end=" ", file=sys.stderr, flush=True)
        if patience_s is not None and not select.select([sys.stdin], [], [], patience_s)[0]:
            _say("\nTimed out waiting for an answer.")
            return ""
        line = sys.stdin.buffer.readline()
        if not line or not sys.stdin.isatty():
            _say("")
        if not line:
            raise UsageError(
                "standard input ended without an answer, so this swarm has not joined. Run this command in a"
                " terminal, or specify the member by an address from `zenmesh status -v` on its machine"
            )
        if (answer := line.decode(errors="replace").strip().lower()) in choices:
            return answer


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
