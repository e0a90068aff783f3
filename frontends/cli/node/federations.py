"""Commands for creating and joining a federation.

These are `federation create`, `federation admit`, `federation genesis`, `invite`, `join` and `discover`.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from frontends.cli.asking import Result, ask, client_of, home_of, node_of, print_result, typed_ticket, warn, write_new
from frontends.cli.console import can_ask, facts, say, table, yes_or_no
from frontends.cli.maintenance.certificates import RootOption
from frontends.cli.node.fleet import SecretOption, ticket_from
from frontends.cli.node.recovery_text import show_recovery
from frontends.cli.options import CredentialsOption, HomeOption, JsonOption, NodeOption, argument, between, option
from mesh.protocol.commands import Join
from wire.errors import NotMember, NotRunning, Rejected, UsageError
from zenmesh.client.session import without_none

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from zenmesh import Client

_ANSWER_S = 10.0  # how long `join` waits for the federation's response via a running node
_POLL_S = 0.1

AbandonOption = Annotated[
    bool,
    option(
        "--abandon", "Like --switch, but does not require `leave` first. Use it if the quorum is permanently lost."
    ),
]
VoteOption = Annotated[
    bool | None,
    option(
        "--vote/--no-vote",
        "Make the swarm a voter. Use --vote for always-on machines and --no-vote for laptops. Default: ask if"
        " interactive, otherwise --vote.",
    ),
]


def create(
    name: Annotated[str, option("--name NAME", "The name of the federation.")],
    admission: Annotated[
        Literal["ticket", "vote", "open"],
        option("--admission", "How swarms are admitted: by ticket, by ticket or vote, or open to all."),
    ] = "ticket",
    invites: Annotated[
        int,
        option(
            "--invites N",
            "The number of voting members that each member can invite without the other members' approval.",
            min=0,
            max=1000,
        ),
    ] = 3,
    rules: Annotated[
        Literal["2", "5", "6", "8"],
        option(
            "--rules",
            "The initial version of the federation's rules. The voters adopt version 8 by themselves, unless"
            " their `[voting]` settings reject it.",
        ),
    ] = "8",
    home: HomeOption = None,
    as_json: JsonOption = False,
    switches: Annotated[
        bool,
        option(
            "--switch",
            "Switch this home to the new federation. The swarm must have left its current federation or be its"
            " only member.",
        ),
    ] = False,
    abandon: AbandonOption = False,
    root_key: RootOption = None,
) -> None:
    """Create a federation with this swarm as its first member.

    With --abandon, recover from a lost quorum: the new federation imports the shared values, sets, counters and
    tasks. Keep the node running, so that it can copy the newest shared tasks from the surviving voters.
    Repeating the command with the same name changes nothing.
    """
    import msgspec

    from bootstrap.identity.founding import found_federation
    from bootstrap.identity.recovery_report import read_report
    from bootstrap.identity.switching import root_for_switch
    from consensus.genesis import Params
    from frontends.cli.node.switching import (
        announce_switch,
        create_and_switch,
        membership_status,
        recovered_federation,
    )
    from mesh.runtime import clock

    found = home_of(home)
    recovered = recovered_federation(found, name) if abandon else None
    leaving = membership_status(found, abandon=abandon) if (switches or abandon) and not recovered else None
    version = int(rules)
    if recovered is not None:
        genesis = recovered
        warn(f"this home has already created {name}. To recover from another failure, choose a different name")
    elif leaving is None:
        _refuse_root_key(root_key)
        genesis = found_federation(found, name, admission, clock.wall_ms(), invites, version)
    else:
        root = root_for_switch(found, leaving, root_key)
        if not leaving.is_alone:
            announce_switch(found, leaving, creates=True)
        params = Params(admission=admission, profile=found.config().profile.value, max_unvouched_per_inviter=invites)
        genesis = create_and_switch(found, leaving, name, params, version, root, (lambda _: None) if as_json else say)
    result = {
        "home": str(found.path),
        "federation_id": genesis.federation_id.hex(),
        "federation_name": name,
        "admission": genesis.params.admission,
        "genesis": str(found.genesis_file),
        "recovery": msgspec.to_builtins(read_report(found, genesis)),
    }
    print_result(result, as_json, lambda result: _show_create(result, is_first=leaving is None))


def _refuse_root_key(file: Path | None) -> None:
    if file is not None:
        raise UsageError("--root-key applies only when switching federations: put the key in keys/root.key instead")


def _show_create(result: Result, *, is_first: bool) -> None:
    facts({"federation": result["federation_name"], "ID": result["federation_id"], "admission": result["admission"]})
    say("")
    if result["recovery"]:
        show_recovery(result["recovery"], Path(result["home"]))
    elif is_first:
        say(
            "Next, run `zenmesh up`. Then, in another terminal, run `zenmesh invite` for each swarm that you want to"
            " add."
        )
    else:
        say(
            "Next, with the node running, run `zenmesh invite` for each teammate. They join with `zenmesh join"
            " --abandon -`. In a fleet, no tickets are needed: run the command that `zenmesh status` prints on each"
            " remaining machine."
        )


def admit(
    swarm: Annotated[str, argument("SWARM", "The name of the swarm to admit.")],
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    code: Annotated[
        str | None, option("--code DIGITS", "The pairing code that both you and the new member see.")
    ] = None,
    vote: VoteOption = None,
) -> None:
    """Admit a swarm, or give a member a vote. Pending requests are listed by `zenmesh status`."""
    node = node_of(home, credentials)
    status = node.call("status")
    is_member = any(row["swarm"] == swarm for row in status["members"])
    if vote is None and not as_json and _waits(status, swarm, code):
        vote = _always_runs(status, f"{swarm}'s machine")
        if vote is False and is_member:
            raise Rejected(f"{swarm} remains a non-voting member, and otherwise works like any other member")
    fields = without_none(swarm=swarm, no_vote=True if vote is False else None)
    if code is None:
        admitted = _vote_for(node, fields)
    else:
        admitted = node.call("pairing/admit", {**fields, "code": "".join(code.split())})
    texts = _GIVEN_VOTE if is_member and code is None else _ADMITTED
    print_result(admitted, as_json, lambda result: say(texts[result["state"]] % swarm))
    for note in () if as_json else _notes(admitted):
        warn(note)


def _waits(status: Result, swarm: str, code: str | None) -> bool:
    """Return True if `swarm` has a request that is waiting for this node's approval.

    If `code` is given, the request must have that pairing code. This is checked before prompting the user, because
    the node would reject an approval that matches no request.
    """
    if code is not None:
        return any(
            (one["swarm"], one["code"]) == (swarm, "".join(code.split())) for one in status.get("pairings", ())
        )
    return any(one["swarm"] == swarm for one in (*status["pending_joins"], *status.get("without_vote", ())))


def _always_runs(status: Result, machine: str) -> bool | None:
    """Ask whether a machine is always on, and should therefore get a vote.

    Returns None without asking if the session is not interactive, or if this swarm cannot grant votes.
    """
    own = (one for one in status.get("without_vote", ()) if one["swarm"] == status["swarm"])
    if not can_ask() or status["read_only"] or any(one.get("intended") for one in own):
        return None
    say("Always-on machines become voters, which decide who joins and leaves. Laptops do not need to be voters.")
    return yes_or_no(f"Is {machine} always on, like a server?")


def _notes(invitation: Result) -> list[str]:
    return [note for name in ("note", "wait_note") if (note := invitation.get(name))]


def _vote_for(node: Client, fields: dict[str, Any]) -> Result:
    swarm = fields["swarm"]
    try:
        return node.call("admit", fields)
    except UsageError:
        if any(request["swarm"] == swarm for request in node.call("status").get("pairings", ())):
            raise UsageError(
                f"{swarm}'s request requires a pairing code: ask {swarm} for it, and add --code DIGITS"
            ) from None
        raise


_ADMITTED = {
    "invited": (
        "%s can now join. If the joining machine shows a prompt, the pairing code must be confirmed there first."
    ),
    "admitted": "Admitted %s.",
    "approved": "you voted to approve; %s will be admitted once enough other voters approve: see `zenmesh proposals`",
}
_GIVEN_VOTE = {
    "admitted": "%s will become a voter as soon as its node is running.",
    "approved": (
        "you voted to approve; %s will become a voter once enough other voters approve: see `zenmesh proposals`"
    ),
}


def genesis(
    out: Annotated[Path | None, option("--out FILE", "Write the genesis to this file.")] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Export the genesis, the federation's founding record.

    It is required by `zenmesh verify` and contains no secrets.
    """
    from bootstrap.identity.founding import genesis_of

    found = home_of(home)
    parsed = genesis_of(found)
    if parsed is None:
        raise NotMember(f"{found.path} does not belong to a federation: create or join one first")
    text = found.genesis_file.read_text()
    if out is not None:
        write_new(out, text)
    result = {
        "federation_id": parsed.federation_id.hex(),
        "federation_name": parsed.name,
        "created_ms": parsed.created_ms,
        "genesis": text,
        "file": None if out is None else str(out),
    }
    print_result(
        result, as_json, lambda _: print(text, end="") if out is None else print(f"wrote the genesis to {out}")
    )


def invite(
    expires: Annotated[str, option("--expires DURATION", "How long the ticket is valid.")] = "24h",
    home: HomeOption = None,
    as_json: JsonOption = False,
    vote: VoteOption = None,
) -> None:
    """Create a ticket that lets one swarm join.

    The ticket is a single line. Send it over a channel that you trust.
    """
    expires_s = int(between("--expires", expires, "1s", "366d"))
    if vote is None and not as_json and can_ask():
        vote = _always_runs(ask(home, "status"), "the new machine")
    result = ask(home, "invite", without_none(expires_s=expires_s, no_vote=True if vote is False else None))
    print_result(result, as_json, lambda result: print(result["ticket"]))
    if not as_json and sys.stdout.isatty():
        print(
            f"(valid for one swarm, expires in {expires}: paste this line into `zenmesh up --join -`)",
            file=sys.stderr,
        )
        print(f"(to revoke it, run `zenmesh ticket revoke {result['id'][:8]}`)", file=sys.stderr)
    # Standard output is a pipe but a user is present, and was not asked about the vote.
    if vote is None and not as_json and sys.stderr.isatty() and result["votes"]:
        print("(the new swarm will become a voter: add --no-vote for a laptop)", file=sys.stderr)
    for note in () if as_json else _notes(result):
        print(f"({note})", file=sys.stderr)
    if not as_json and result.get("reach_note"):
        from frontends.cli.node.start_screen import relay_failures

        for failure in relay_failures(ask(home, "status")):
            warn(failure)
        print(f"({result['reach_note']})", file=sys.stderr)


def join(
    ticket: Annotated[
        str | None,
        argument(
            "TICKET",
            "A ticket from `zenmesh invite`, or a member's multiaddr. Use - to read the ticket from standard"
            " input, which hides it from other users of this machine.",
        ),
    ] = None,
    peer: Annotated[str | None, option("--peer MULTIADDR", "Send the join request to this member.")] = None,
    lan: Annotated[bool, option("--lan", "Send the join request to the nodes on this LAN.")] = False,
    federation: Annotated[
        str | None, option("--federation ID", "Join only the federation with this ID (64 hexadecimal digits).")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
    member: Annotated[
        str | None,
        option(
            "--ask MEMBER", "Pair with this member by comparing a code. Specify a name on this LAN or a multiaddr."
        ),
    ] = None,
    switches: Annotated[
        bool,
        option(
            "--switch",
            "Switch to the federation in TICKET. This swarm must have left its current federation or be its"
            " only member.",
        ),
    ] = False,
    abandon: AbandonOption = False,
    root_key: RootOption = None,
    secret_file: SecretOption = None,
) -> None:
    """Request to join a federation. The request is sent immediately if the node is running, or otherwise when it
    starts.

    With --ask, --switch or --abandon, a swarm can switch federations. It keeps its pools and conversations.
    """
    from bootstrap.identity.switching import root_for_switch
    from consensus.tickets import parse_ticket
    from frontends.cli.node.pairing import join_at
    from frontends.cli.node.switching import (
        announce_switch,
        membership_status,
        print_who_pays,
        switch,
        switch_refusal,
    )

    if member is not None and (ticket is not None or peer is not None or lan or federation is not None):
        raise UsageError(
            "--ask obtains a ticket from a member, so it cannot be used with TICKET, --peer, --lan or --federation"
        )
    operation = Join() if member is not None else _operation(ticket, peer, lan, federation)
    address = operation.peer if ticket is not None else None
    if secret_file is not None and not address:
        raise UsageError(
            "--secret-file requires a member's multiaddr. If you do not have one, use `zenmesh up --secret-file`"
        )
    found = home_of(home)
    leaving = membership_status(found, abandon=abandon, with_all=secret_file is not None)
    switches = switches or abandon
    if leaving is not None:
        if switches and address:
            member = address  # switching requires a ticket under every admission policy
        if member is None and not (switches and operation.ticket):
            raise switch_refusal(found, leaving)
        root = root_for_switch(found, leaving, root_key)
        announce_switch(found, leaving)
    else:
        _refuse_root_key(root_key)
    if secret_file is not None and address:
        operation = Join(ticket=ticket_from(found, address, secret_file), peer=address)
    elif member is not None:
        operation = Join(ticket=_pair(found, member, root_key))
    elif address:
        operation = join_at(found, [address])
    if leaving is None or operation.ticket is None:
        result = _ask_to_join(found, operation)
    else:
        switch(found, leaving, parse_ticket(operation.ticket), root, (lambda _: None) if as_json else say)
        result = _after_switch(found)
    print_result({"home": str(found.path), **result}, as_json, _show_join)
    if not as_json:
        print_who_pays(found)


def _pair(home: Home, member: str, root_key: Path | None) -> str:
    """Pair with a member, specified by name or address, and return the ticket that it issues."""
    from frontends.cli.node.pairing import find_member, pair, pair_at

    if not member.startswith("/"):
        return pair(home, *find_member(home, member), root_key=root_key).text
    return pair_at(home, member_address("--ask", member), root_key).text


def _ask_to_join(home: Home, operation: Join) -> dict[str, Any]:
    from bootstrap.identity.founding import check_join, save_pending_join
    from mesh.runtime import clock

    check_join(home, operation, clock.wall_ms())
    try:
        return _hand_to_node(home, operation)
    except NotRunning:
        save_pending_join(home, operation, clock.wall_ms())
        return {"state": "kept", "reason": "the node will send the join request when it starts"}


def _after_switch(home: Home) -> dict[str, Any]:
    try:
        return _await_join(client_of(home)) or {"state": "asking", "reason": "waiting to be admitted"}
    except NotRunning:
        return {"state": "kept", "reason": "this swarm was admitted, and will participate when its node starts"}


def member_address(option: str, text: str) -> str:
    """Validate a multiaddr passed to `option`, which must include a port and a peer ID. Raises UsageError."""
    from bootstrap.home.multiaddrs import parse_typed

    try:
        typed = parse_typed(text)
    except ValueError as error:
        raise UsageError(f"{option} {text}: {error}") from None
    if typed.peer is None or not typed.port:
        remedy = "copy an address from `zenmesh status`"
        raise UsageError(f"{option} {text}: the address must include a port and /p2p/PEER_ID; {remedy}")
    return str(typed)


def _operation(ticket: str | None, peer: str | None, lan: bool, federation: str | None) -> Join:
    from consensus.tickets import parse_ticket

    if sum([ticket is not None, peer is not None, lan]) != 1:
        raise UsageError("specify exactly one of TICKET, --ask MEMBER, --peer MULTIADDR or --lan")
    if ticket is not None and ticket.startswith("/"):
        if federation is not None:
            raise UsageError(
                "--federation cannot be used with an address argument: omit it, or pass the address with --peer"
            )
        return Join(peer=member_address("join", ticket))
    if ticket is not None:
        ticket = parse_ticket(typed_ticket(ticket)).text
    if peer is not None:
        peer = member_address("--peer", peer)
    if federation is not None and (len(federation) != 64 or not set(federation) <= set("0123456789abcdef")):
        raise UsageError(
            f"--federation {federation}: expected a federation ID of 64 hexadecimal digits, as shown by `zenmesh"
            " status -v`"
        )
    return Join(ticket=ticket, peer=peer, lan=lan, federation=federation)


def _hand_to_node(home: Home, operation: Join) -> dict[str, Any]:
    """Pass the join request to the running node, and wait briefly for the response. Raises NotRunning."""
    fields = without_none(
        ticket=operation.ticket, peer=operation.peer, federation=operation.federation, lan=operation.lan
    )
    client = client_of(home)
    asked = client.call("join", fields | without_none(ask=list(operation.ask) or None))
    return _await_join(client) or {"state": asked["state"], "reason": asked["reason"]}


def _await_join(client: Client) -> dict[str, Any] | None:
    """Poll the node for the outcome of a join. On timeout, return the last state seen. Raises Rejected."""
    last: dict[str, Any] | None = None
    deadline = time.monotonic() + _ANSWER_S
    while time.monotonic() < deadline:
        status = client.call("status")
        if status["role"] != "applicant":
            return {"state": "admitted", "reason": f"now a member of {status['federation_name']!r}"}
        last = status["pending_join"]
        if last is not None and last["state"] == "rejected":
            raise Rejected(f"the federation rejected the join request: {last['reason']}")
        if last is not None and last["state"] == "pending":
            return last
        time.sleep(_POLL_S)
    return last


def _show_join(result: Result) -> None:
    say(f"{result['state']}: {result['reason']}")
    if result["state"] == "kept":
        say("Next, run `zenmesh up`.")


def discover(
    patience: Annotated[str, option("--for DURATION", "How long to wait for responses.")] = "3s",
    as_json: JsonOption = False,
) -> None:
    """Discover federations and swarms on the LAN with mDNS. No home or running node is required."""
    import trio

    from bootstrap.client.lan_discover import discover as look

    found = trio.run(look, between("--for", patience, "100ms", "10m"))
    rows = [
        {
            "peer_id": one.peer,
            "addresses": list(one.addresses),
            "zenmesh": one.zenmesh,
            "federation_id": one.federation or None,
            "federation_name": one.federation_name or None,
            "swarm": one.swarm or None,
            "project": one.project or None,
        }
        for one in found
    ]
    print_result({"found": rows}, as_json, _show_found)


def _show_found(result: Result) -> None:
    if not result["found"]:
        say("no nodes found: either none is announcing itself on this LAN, or multicast is blocked")
        return
    table(
        ["federation", "swarm", "project", "peer", "addresses"],
        [
            [one["federation_name"], one["swarm"], one["project"], one["peer_id"], " ".join(one["addresses"])]
            for one in result["found"]
        ],
    )
