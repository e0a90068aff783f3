"""Commands for founding and joining: `federation create`, `admit`, `genesis`; `invite`, `join`, `discover`."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from frontends.cli.asking import Result, ask, client_of, hand_over, home_of, node_of, typed_ticket, warn, write_new
from frontends.cli.console import can_ask, facts, say, table, yes_or_no
from frontends.cli.maintenance.certificates import RootOption
from frontends.cli.node.fleet import SecretOption, ticket_from
from frontends.cli.options import CredentialsOption, HomeOption, JsonOption, NodeOption, between
from mesh.protocol.commands import Join
from wire.errors import NotMember, NotRunning, Rejected, UsageError
from zenmesh.client.session import given

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from zenmesh import Client

_ANSWER_S = 10.0  # how long `join` waits for the federation's answer through a running node
_POLL_S = 0.1

AbandonOption = Annotated[
    bool, typer.Option("--abandon", help="As --switch, but also without `leave`: if the quorum is lost for good.")
]
VoteOption = Annotated[
    bool | None,
    typer.Option(
        "--vote/--no-vote",
        help="Give a vote to a machine that always runs, and none to a laptop. A terminal asks; a script gives one.",
    ),
]


def create(
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="The name of the federation.")],
    admission: Annotated[
        Literal["ticket", "vote", "open"],
        typer.Option("--admission", help="Admit swarms by ticket, also by vote, or all of them."),
    ] = "ticket",
    invites: Annotated[
        int,
        typer.Option(
            "--invites",
            metavar="N",
            min=0,
            max=1000,
            help="How many swarms invited by one member get a vote at once.",
        ),
    ] = 3,
    rules: Annotated[
        Literal["2", "5", "6"],
        typer.Option(
            "--rules",
            help="The version of its rules. Old nodes can join only with 2. `invite --no-vote` takes 6.",
        ),
    ] = "2",
    home: HomeOption = None,
    as_json: JsonOption = False,
    switches: Annotated[
        bool, typer.Option("--switch", help="Take this home out of a federation that it has left, or is alone in.")
    ] = False,
    abandon: AbandonOption = False,
    root_key: RootOption = None,
) -> None:
    """Found a federation with this swarm as its first member."""
    from bootstrap.identity.founding import found_federation
    from bootstrap.identity.switching import root_for_switch
    from consensus.genesis import Params
    from frontends.cli.node.switching import announce_switch, found_anew, standing_of
    from mesh.runtime import clock

    found = home_of(home)
    leaving = standing_of(found, abandon=abandon) if switches or abandon else None
    if leaving is None:
        _refuse_root_key(root_key)
        genesis = found_federation(found, name, admission, clock.wall_ms(), invites, int(rules))
    else:
        root = root_for_switch(found, leaving, root_key)
        if not leaving.is_alone:
            announce_switch(found, leaving)
        params = Params(admission=admission, profile=found.config().profile.value, max_unvouched_per_inviter=invites)
        genesis = found_anew(found, leaving, name, params, int(rules), root, (lambda _: None) if as_json else say)
    result = {
        "home": str(found.path),
        "federation_id": genesis.federation_id.hex(),
        "federation_name": name,
        "admission": admission,
        "genesis": str(found.genesis_file),
    }
    hand_over(result, as_json, lambda result: _show_create(result, is_first=leaving is None))


def _refuse_root_key(file: Path | None) -> None:
    if file is not None:
        raise UsageError("--root-key is for a home that changes its federation: put the key into keys/root.key")


def _show_create(result: Result, *, is_first: bool) -> None:
    facts({"federation": result["federation_name"], "id": result["federation_id"], "admission": result["admission"]})
    say("")
    if is_first:
        say("Next: `zenmesh up`, and in another terminal `zenmesh invite` for each swarm that you want in it.")
    else:
        say("Next, while the node runs: `zenmesh invite` for each teammate, who runs `zenmesh join --abandon -`.")


def admit(
    swarm: Annotated[str, typer.Argument(metavar="SWARM", help="The name of the swarm that asks.")],
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    code: Annotated[
        str | None, typer.Option("--code", metavar="DIGITS", help="The code that you and the newcomer both see.")
    ] = None,
    vote: VoteOption = None,
) -> None:
    """Admit a swarm that asks to join, or give a member a vote. `status` lists the swarms that wait for you."""
    node = node_of(home, credentials)
    status = node.call("status")
    is_member = any(row["swarm"] == swarm for row in status["members"])
    if vote is None and not as_json and _waits(status, swarm, code):
        vote = _always_runs(status, f"{swarm}'s machine")
        if vote is False and is_member:
            raise Rejected(f"{swarm} stays without a vote, and works as all other members do")
    fields = given(swarm=swarm, no_vote=True if vote is False else None)
    if code is None:
        admitted = _vote_for(node, fields)
    else:
        admitted = node.call("pairing/admit", {**fields, "code": "".join(code.split())})
    texts = _GIVEN_VOTE if is_member and code is None else _ADMITTED
    hand_over(admitted, as_json, lambda result: say(texts[result["state"]] % swarm))
    for note in () if as_json else _notes(admitted):
        warn(note)


def _waits(status: Result, swarm: str, code: str | None) -> bool:
    """Return True if the node lists this request. Otherwise its refusal comes without a question before it."""
    if code is not None:
        return any(
            (one["swarm"], one["code"]) == (swarm, "".join(code.split())) for one in status.get("pairings", ())
        )
    return any(one["swarm"] == swarm for one in (*status["pending_joins"], *status.get("without_vote", ())))


def _always_runs(status: Result, machine: str) -> bool | None:
    """Ask whether a machine should get a vote. Return None in a script, and where this swarm has none to give."""
    own = (one for one in status.get("without_vote", ()) if one["swarm"] == status["swarm"])
    if not can_ask() or status["read_only"] or any(one.get("intended") for one in own):
        return None
    say("A machine that always runs gets a vote on who joins and leaves. A laptop needs none to work.")
    return yes_or_no(f"Does {machine} always run, as a server does?")


def _notes(invitation: Result) -> list[str]:
    return [note for name in ("note", "wait_note") if (note := invitation.get(name))]  # an older node has none


def _vote_for(node: Client, fields: dict[str, Any]) -> Result:
    swarm = fields["swarm"]
    try:
        return node.call("admit", fields)
    except UsageError:
        if any(request["swarm"] == swarm for request in node.call("status").get("pairings", ())):
            raise UsageError(f"{swarm} asks with a code: have {swarm} read it out, and add --code DIGITS") from None
        raise


_ADMITTED = {
    "invited": "%s may join now. If its terminal asks about the code, it joins after a yes there.",
    "admitted": "%s is admitted.",
    "approved": "this queen approves; %s is admitted once enough others do: `zenmesh proposals`",
}
_GIVEN_VOTE = {
    "admitted": "%s gets its vote as soon as its node runs.",
    "approved": "this queen approves; %s has its vote once enough others do: `zenmesh proposals`",
}


def genesis(
    out: Annotated[Path | None, typer.Option("--out", metavar="FILE", help="Write it to this file.")] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Export the genesis, the founding record. `verify` needs it, and nothing in it is secret."""
    from bootstrap.identity.founding import genesis_of

    found = home_of(home)
    parsed = genesis_of(found)
    if parsed is None:
        raise NotMember(f"{found.path} belongs to no federation: create one, or join one")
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
    hand_over(result, as_json, lambda _: print(text, end="") if out is None else print(f"the genesis is in {out}"))


def invite(
    expires: Annotated[
        str, typer.Option("--expires", metavar="DURATION", help="How long the ticket is valid.")
    ] = "24h",
    home: HomeOption = None,
    as_json: JsonOption = False,
    vote: VoteOption = None,
) -> None:
    """Print a ticket that admits one swarm. It is one line; send it over a channel that you trust."""
    expires_s = int(between("--expires", expires, "1s", "366d"))
    if vote is None and not as_json and can_ask():
        vote = _always_runs(ask(home, "status"), "the new machine")
    result = ask(home, "invite", given(expires_s=expires_s, no_vote=True if vote is False else None))
    hand_over(result, as_json, lambda result: print(result["ticket"]))
    if not as_json and sys.stdout.isatty():
        print(f"(good for one swarm, for {expires}: paste this line into `zenmesh up --join -`)", file=sys.stderr)
        if "id" in result:  # an older node lists no tickets
            print(f"(to take it back: `zenmesh ticket revoke {result['id'][:8]}`)", file=sys.stderr)
    if vote is None and not as_json and sys.stderr.isatty() and result["votes"]:  # a person pipes the ticket
        print("(the new swarm gets a vote: for a laptop, add --no-vote)", file=sys.stderr)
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
        typer.Argument(
            metavar="TICKET",
            help="The line that `invite` printed, or a member's multiaddr. - reads a ticket from standard input,"
            " where other users do not see it.",
        ),
    ] = None,
    peer: Annotated[str | None, typer.Option("--peer", metavar="MULTIADDR", help="Ask this member.")] = None,
    lan: Annotated[bool, typer.Option("--lan", help="Ask the nodes on this LAN.")] = False,
    federation: Annotated[
        str | None, typer.Option("--federation", metavar="ID", help="Only this federation (64 hexadecimal digits).")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
    member: Annotated[
        str | None,
        typer.Option(
            "--ask", metavar="MEMBER", help="Compare a code with this member: a name on this LAN, or a multiaddr."
        ),
    ] = None,
    switches: Annotated[
        bool, typer.Option("--switch", help="With TICKET: go from a federation that it has left, or is alone in.")
    ] = False,
    abandon: AbandonOption = False,
    root_key: RootOption = None,
    secret_file: SecretOption = None,
) -> None:
    """Ask to join a federation. At once if the node runs, else when it starts.

    With --ask, --switch or --abandon, a swarm changes its federation. It keeps its pools and conversations.
    """
    from bootstrap.identity.switching import root_for_switch
    from consensus.tickets import parse_ticket
    from frontends.cli.node.pairing import join_at
    from frontends.cli.node.switching import announce_switch, standing_of, switch, switch_refusal, tell_who_pays

    if member is not None and (ticket is not None or peer is not None or lan or federation is not None):
        raise UsageError("--ask gets a ticket from a member: leave out TICKET, --peer, --lan and --federation")
    operation = Join() if member is not None else _operation(ticket, peer, lan, federation)
    address = operation.peer if ticket is not None else None
    if secret_file is not None and not address:
        raise UsageError("--secret-file needs a member's multiaddr. Without one, use `zenmesh up --secret-file`")
    found = home_of(home)
    leaving = standing_of(found, abandon=abandon, with_all=secret_file is not None)
    switches = switches or abandon
    if leaving is not None:
        if switches and address:
            member = address  # a switch needs a ticket under every policy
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
    hand_over({"home": str(found.path), **result}, as_json, _show_join)
    if not as_json:
        tell_who_pays(found)


def _pair(home: Home, member: str, root_key: Path | None) -> str:
    """Pair with a member that is given by name or by address, and return its ticket."""
    from frontends.cli.node.pairing import find_member, pair, pair_at

    if not member.startswith("/"):
        return pair(home, *find_member(home, member), root_key=root_key).text
    return pair_at(home, member_address("--ask", member), root_key).text


def _ask_to_join(home: Home, operation: Join) -> dict[str, Any]:
    from bootstrap.identity.founding import check_join, keep_join
    from mesh.runtime import clock

    check_join(home, operation, clock.wall_ms())
    try:
        return _hand_to_node(home, operation)
    except NotRunning:
        keep_join(home, operation, clock.wall_ms())
        return {"state": "kept", "reason": "the node asks to join when it starts"}


def _after_switch(home: Home) -> dict[str, Any]:
    try:
        return _await_join(client_of(home)) or {"state": "asking", "reason": "asking to be admitted"}
    except NotRunning:
        return {"state": "kept", "reason": "this swarm is admitted, and its node takes part when it starts"}


def member_address(option: str, text: str) -> str:
    """Check an address with its peer id, as the user gave it to `option`. Raises UsageError."""
    from bootstrap.home.multiaddrs import parse_typed

    try:
        typed = parse_typed(text)
    except ValueError as error:
        raise UsageError(f"{option} {text}: {error}") from None
    if typed.peer is None or not typed.port:
        remedy = "take an address from `zenmesh status`"
        raise UsageError(f"{option} {text}: a port and /p2p/PEER_ID are missing; {remedy}")
    return str(typed)


def _operation(ticket: str | None, peer: str | None, lan: bool, federation: str | None) -> Join:
    from consensus.tickets import parse_ticket

    if sum([ticket is not None, peer is not None, lan]) != 1:
        raise UsageError("give exactly one of a TICKET, --ask MEMBER, --peer MULTIADDR and --lan")
    if ticket is not None and ticket.startswith("/"):
        if federation is not None:
            raise UsageError("an address names its federation: leave out --federation, or give it to --peer")
        return Join(peer=member_address("join", ticket))
    if ticket is not None:
        ticket = parse_ticket(typed_ticket(ticket)).text
    if peer is not None:
        peer = member_address("--peer", peer)
    if federation is not None and (len(federation) != 64 or not set(federation) <= set("0123456789abcdef")):
        raise UsageError(f"--federation {federation}: a federation id is 64 hexadecimal digits, as `status` shows it")
    return Join(ticket=ticket, peer=peer, lan=lan, federation=federation)


def _hand_to_node(home: Home, operation: Join) -> dict[str, Any]:
    """Give the join to the running node, and wait briefly for the federation's answer. Raises NotRunning."""
    fields = given(ticket=operation.ticket, peer=operation.peer, federation=operation.federation, lan=operation.lan)
    client = client_of(home)
    asked = client.call("join", fields | given(ask=list(operation.ask) or None))
    return _await_join(client) or {"state": asked["state"], "reason": asked["reason"]}


def _await_join(client: Client) -> dict[str, Any] | None:
    """Poll for the outcome of a join, and return the last one seen. Raises Rejected."""
    last: dict[str, Any] | None = None
    deadline = time.monotonic() + _ANSWER_S
    while time.monotonic() < deadline:
        status = client.call("status")
        if status["role"] != "applicant":
            return {"state": "admitted", "reason": f"a member of {status['federation_name']!r}"}
        last = status["pending_join"]
        if last is not None and last["state"] == "rejected":
            raise Rejected(f"the federation refused: {last['reason']}")
        if last is not None and last["state"] == "pending":
            return last
        time.sleep(_POLL_S)
    return last


def _show_join(result: Result) -> None:
    say(f"{result['state']}: {result['reason']}")
    if result["state"] == "kept":
        say("Next: `zenmesh up`.")


def discover(
    patience: Annotated[str, typer.Option("--for", metavar="DURATION", help="How long to listen.")] = "3s",
    as_json: JsonOption = False,
) -> None:
    """List the federations and swarms on this LAN. Needs no home and no node."""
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
    hand_over({"found": rows}, as_json, _show_found)


def _show_found(result: Result) -> None:
    if not result["found"]:
        say("nobody answered: no node announces itself on this LAN, or multicast does not get through")
        return
    table(
        ["federation", "swarm", "project", "peer", "addresses"],
        [
            [one["federation_name"], one["swarm"], one["project"], one["peer_id"], " ".join(one["addresses"])]
            for one in result["found"]
        ],
    )
