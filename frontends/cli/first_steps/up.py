"""`zenmesh up`: create a home, create or join a federation, and run the node. Completed steps are skipped."""

from __future__ import annotations

import getpass
import os
import re
import socket
import time
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from bootstrap.home.format import holder_of, home_option, locate
from bootstrap.run_options import RunOptions
from bootstrap.system import git_variables
from frontends.cli.asking import Result, client_of, typed_ticket, warn
from frontends.cli.console import say
from frontends.cli.first_steps.background import show_running, up_in_background
from frontends.cli.maintenance import service
from frontends.cli.node import nodes, pairing
from frontends.cli.node.federations import member_address
from frontends.cli.node.fleet import (
    AutopilotOption,
    ExpectOption,
    SecretOption,
    SharedKeysOption,
    parse_fleet_options,
)
from frontends.cli.node.relay import keep_relays, typed_relays
from frontends.cli.node.status_text import other_version
from frontends.cli.options import (
    HomeOption,
    JsonOption,
    ListenOption,
    MapPortOption,
    MdnsOption,
    MetricsOption,
    between,
    option,
)
from mesh.protocol.commands import Join
from wire.errors import NotRunning, Rejected, UsageError
from wire.ids import peer_id_of
from zenmesh.client.session import without_none
from zenmesh.common.directories import absolute_path

if TYPE_CHECKING:
    from bootstrap.client.lan_discover import Found
    from bootstrap.home.home import Home
    from consensus.tickets import Ticket

Tell = Callable[[str], None]
_KEEPS_OPTIONS = (
    "--bootstrap, --listen, --mdns, --map-port, --secret-file, --expect, --autopilot, --pools, --metrics and"
    " --stop-timeout have no effect on a running node. To change these options, stop the node and run this command"
    " again. If the node runs as a service, add --service to the command instead of stopping the node"
)
_MAX_NAME = 40


def up(
    join: Annotated[
        str | None,
        option("--join TICKET", "Join a federation with this ticket. Use - to read it from standard input."),
    ] = None,
    swarm: Annotated[str | None, option("--swarm NAME", "The name of the new swarm. Default: USER-HOST.")] = None,
    project: Annotated[
        str | None, option("--project NAME", "The new swarm's project. Default: the current directory's name.")
    ] = None,
    federation: Annotated[
        str | None, option("--federation NAME", "The name of the new federation. Default: the project name.")
    ] = None,
    listen: ListenOption = None,
    mdns: MdnsOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
    relay: Annotated[
        list[str] | None,
        option("--relay ADDRESS", "Save and use this relay. Use - to read the address from standard input."),
    ] = None,
    map_port: MapPortOption = None,
    as_service: Annotated[
        bool, option("--service", "Run the node as a service, and save these options in config.toml.")
    ] = False,
    bootstrap: Annotated[
        list[str] | None,
        option(
            "--bootstrap MULTIADDR",
            "Connect to this member. On the first start, ask to join its federation. With --secret-file,"
            " HOST[:PORT] is also accepted. Repeatable.",
        ),
    ] = None,
    background: Annotated[
        bool,
        option(
            "--background", "Run the node in the background, and save these options. Stop it with `zenmesh down`."
        ),
    ] = False,
    secret_file: SecretOption = None,
    expect: ExpectOption = None,
    autopilot: AutopilotOption = None,
    pools: Annotated[
        Path | None, option("--pools FILE", "Serve the pools in this file. Each start deploys their code.")
    ] = None,
    metrics: MetricsOption = None,
    stop_timeout: Annotated[
        str | None,
        option(
            "--stop-timeout DURATION", "When stopping, wait this long for running once-only actions. Default: 10s."
        ),
    ] = None,
    shared: SharedKeysOption = None,
) -> None:
    """Start the node, setting it up first if necessary. The first run creates a home and creates or joins a
    federation.

    If the first run discovers a federation on the LAN, it offers to send a join request to one of its members.
    """
    from bootstrap.home.running_settings import needs_restart
    from consensus.tickets import parse_ticket
    from frontends.cli.node.start_screen import follow
    from frontends.cli.node_process import Order, become_node

    if join is not None and secret_file is not None:
        raise UsageError("--join cannot be used with --secret-file")
    line = (
        None
        if join is not None
        else parse_fleet_options(locate(home), secret_file, expect, federation, bootstrap or (), autopilot)
    )
    if line is None and (join is not None or bootstrap) and federation is not None:
        option = "--bootstrap" if join is None else "--join"
        raise UsageError(
            f"--federation creates a new federation, so it cannot be used with {option}, which joins an existing one"
        )
    members = list(line.bootstrap) if line else [member_address("--bootstrap", text) for text in bootstrap or ()]
    relays = typed_relays(relay or [])
    deployment = _deployment_settings(pools, metrics, stop_timeout) | {"shared": shared}
    if as_service:
        service.check_possible(home)
    ticket = None if join is None else parse_ticket(typed_ticket(join))
    tell: Tell = (lambda _: None) if as_json else say
    found = open_or_create_home(home, swarm, project, listen or [], mdns, tell)
    git_variables.save(found.path, from_shell=True)
    if relays:
        keep_relays(found, relays)
        tell(
            f"Saved the relay {', '.join(one.name for one in relays)}. New tickets will include the relay once"
            " your node has connected to it."
        )
    if line is not None:
        pass  # the node creates or joins the federation on its own
    elif ticket is not None:
        _join(found, ticket, next(iter(members), None), as_json)
    elif members:
        _join_at(found, members, as_json)
    else:
        _pair_or_found(found, federation, listen, mdns, as_json)
    options = {"listen": listen or None, "mdns": mdns, "map_port": map_port, "bootstrap": members or None}
    options |= (line.settings() if line else {}) | deployment
    if as_service:
        service.up_as_service(found, options, as_json)
        return
    with suppress(NotRunning):
        status: Result = client_of(found).call("status")
        joining = status["role"] == "applicant" and status["pending_join"] is not None
        if relays or joining:
            status = follow(lambda: client_of(found).call("status"), tell, until_ready=joining)
        show_running(found, status, f"{status['swarm']} is already running (PID {status['pid']}).", as_json)
        if not (relays or joining):  # `follow` has already printed it
            _print_join_command(status, tell)
        for warning in other_version(status):
            warn(warning)
        if needs_restart(found, options | {"bootstrap": None} if joining else options):
            warn(_KEEPS_OPTIONS)
        elif secret_file is not None and "fleet" not in status and not joining:
            warn(
                "this node is running without a secret. To set a secret, stop the node with `zenmesh down` and run"
                " this command again"
            )
        elif pools is not None:
            warn("nothing was deployed, because the node is already running: run `zenmesh reload`")
        return
    if background:
        _print_join_command(up_in_background(found, options, as_json), tell)
        return
    run = RunOptions(listen=tuple(listen or ()), bootstrap=tuple(members), mdns=mdns, map_port=map_port, **deployment)
    if line is not None:
        become_node(Order(home=str(found.path), options=line.added_to(run), log_format=None, as_json=as_json))
    tell("In another terminal, run `zenmesh invite` to add a teammate, or `zenmesh web` to open the web UI.")
    nodes.run_node(home, run, None, as_json)


def _deployment_settings(pools: Path | None, metrics: str | None, stop_timeout: str | None) -> dict[str, Any]:
    """Validate these options before a home is created, and return them by their names in config.toml."""
    from bootstrap.daemon.pools_file import read_pools_file
    from bootstrap.home.config import check_field

    # Do not resolve symlinks, which may be replaced later.
    path = None if pools is None else absolute_path(os.path.expanduser(pools))
    if path is not None:
        read_pools_file(path)
    if metrics is not None:
        check_field("metrics", metrics)
    timeout_s = None if stop_timeout is None else round(between("--stop-timeout", stop_timeout, "1s", "1h"))
    return {"pools_file": path, "metrics": metrics, "stop_timeout_s": timeout_s}


def up_for_chat(home: str | None, listen: list[str] | None, swarm: str | None = None) -> None:
    """Run the steps of `up --background`, without printing the join command for teammates."""
    found = open_or_create_home(home, swarm, None, listen or [], None, say)
    git_variables.save(found.path, from_shell=True)
    _pair_or_found(found, None, listen, None, as_json=False)
    up_in_background(found, {"listen": listen}, as_json=False)


def _pair_or_found(home: Home, name: str | None, listen: list[str] | None, mdns: bool | None, as_json: bool) -> None:
    """Join or create a federation if the home does not belong to one yet.

    If `name` is given, a federation with that name is created. Otherwise, a join request is sent to the members
    listed in config.toml, or to a member on the LAN that the user selects. If there is no member to ask, a federation
    is created with a default name.
    """
    from bootstrap.identity.founding import found_federation, genesis_of

    if (genesis := genesis_of(home)) is not None:
        _check_same(home, "federation", name, genesis.name)
        return
    if home.backup_file.exists() or home.config().secret_file or (name is None and home.pending_join() is not None):
        return
    if name is None and (members := _configured_members(home)):
        _join_at(home, members, as_json)
        return
    nearby = _look(home, listen, mdns)
    able = [member for member in nearby if member.pairs]
    if name is None and able and _can_ask(as_json) and (member := pairing.offer(able)) is not None:
        _ask(home, Join(ticket=pairing.pair(home, member.peer, member.addresses).text))
        return
    config = home.config()
    name = name or name_from(config.project, config.swarm)
    found_federation(home, name, "ticket", _now_ms())
    if not as_json:
        say(f"Created the federation {name}.")
    tell_of_others = warn if as_json else say
    for line in pairing.other_federations(home, nearby):
        tell_of_others(line)


def _configured_members(home: Home) -> list[str]:
    """Return the addresses of the members listed under `bootstrap` in config.toml.

    Return [] if the list includes this node, because a node that is on its own list is expected to create the
    federation rather than join one.
    """
    from bootstrap.home.keyfiles import NODE, read_key
    from bootstrap.home.multiaddrs import parse_typed

    typed = [parse_typed(text) for text in home.config().bootstrap]
    members = [one for one in typed if one.peer and one.port]
    if members and peer_id_of(read_key(home.keys, NODE).public) in [one.peer for one in members]:
        return []
    return [str(one) for one in members]


def _can_ask(as_json: bool) -> bool:
    return not as_json and pairing.can_ask_user()


def _print_join_command(status: Result, tell: Tell) -> None:
    from frontends.cli.node.start_screen import join_lines

    for line in join_lines(status):
        tell(line[0].upper() + line[1:])


def name_from(text: str, fallback: str) -> str:
    """Convert a user, host or directory name into a valid zenmesh name. Return `fallback` if that fails."""
    plain = unicodedata.normalize("NFKD", text.casefold()).encode("ascii", "ignore").decode()
    return "-".join(re.findall(r"[a-z0-9]+", plain))[:_MAX_NAME].rstrip("-") or fallback


def default_swarm_name() -> str:
    """Return a swarm name derived from the user's login name and the host name."""
    user = ""
    with suppress(KeyError, OSError):  # a container's user may have no name
        user = getpass.getuser()
    host = socket.gethostname().partition(".")[0]
    return name_from(host if user == "root" or user.lower() in host.lower() else f"{user}-{host}", "swarm")


def open_or_create_home(
    option: str | None, swarm: str | None, project: str | None, listen: list[str], mdns: bool | None, tell: Tell
) -> Home:
    """Open the home, creating it if necessary.

    For a new home, `listen` and `mdns` are saved in config.toml. If they were not saved, a later start without these
    options could expose the node to more of the network than the user intended.
    """
    from bootstrap.home.home import Home
    from bootstrap.identity.founding import found_home, rename_swarm

    path = Home.locate(option)
    if Home(path).is_free():
        given = Home(path).given_settings()
        swarm = swarm or str(given.get("swarm") or default_swarm_name())
        project = project or str(given.get("project") or name_from(Path.cwd().name, "default"))
        home = found_home(path, swarm, project, "lan", listen, mdns)
        tell(f"Created the swarm {swarm}. Its keys are in {home.keys}. Keep a copy of root.key in a safe place.")
        return home
    home = Home.open(path)
    config = home.config()
    _check_same(home, "project", project, config.project)
    if home.genesis_file.exists() or home.backup_file.exists():
        _check_same(home, "swarm", swarm, config.swarm)
    elif swarm is not None and swarm != config.swarm:
        rename_swarm(home, swarm)
        tell(f"Renamed the swarm {config.swarm} to {swarm}, as it has not joined a federation yet.")
    return home


def _look(home: Home, listen: list[str] | None, mdns: bool | None) -> list[Found]:
    """Discover members on the LAN, unless this home's node has mDNS disabled or listens only on loopback."""
    from bootstrap.home.config import override

    config = override(home.config(), listen=tuple(listen) if listen else None, mdns=mdns)
    return pairing.members_nearby() if config.mdns and not config.only_loopback else []


def _join(home: Home, ticket: Ticket, member: str | None, as_json: bool) -> None:
    """Join a federation with `ticket`.

    If the swarm already belongs to another federation and is able to leave, offer to switch federations.
    """
    from bootstrap.identity.founding import genesis_of
    from frontends.cli.node.switching import membership_status, offer_switch, switch_refusal

    genesis = genesis_of(home)
    if genesis is not None and genesis.federation_id == ticket.federation:
        return
    leaving = membership_status(home)
    if leaving is None:
        _ask(home, Join(ticket=ticket.text, peer=member))
    elif not (_can_ask(as_json) and offer_switch(home, leaving, ticket, say)):
        raise switch_refusal(home, leaving)


def _join_at(home: Home, members: list[str], as_json: bool) -> None:
    """Send a join request to these members, unless one is already pending.

    In an interactive session, the user first confirms the pairing code. In a non-interactive session, the node starts
    immediately and sends the request itself.
    """
    from bootstrap.identity.founding import genesis_of
    from bootstrap.identity.identity import load_intent

    if (genesis := genesis_of(home)) is not None:
        _switch_or_dial(home, genesis.name, members[0], as_json)
        return
    saved = load_intent(home)
    is_invited = saved and saved.peer in members and saved.ticket and saved.ticket.expires_ms > _now_ms()
    is_asking = saved and saved.ask == tuple(members) and holder_of(home.path) is not None
    if not (is_invited or is_asking or home.backup_file.exists()):
        _ask(home, pairing.join_at(home, members) if _can_ask(as_json) else Join(ask=tuple(members)))


def _switch_or_dial(home: Home, federation: str, member: str, as_json: bool) -> None:
    """Offer to switch to the federation that `member` belongs to.

    If the swarm stays in its current federation, warn that `--bootstrap` will only connect to `member`.
    """
    from frontends.cli.node.switching import membership_status, offer_switch

    leaving = None
    if _can_ask(as_json):
        with suppress(Rejected):  # it has teammates
            leaving = membership_status(home)
    if leaving is not None and offer_switch(home, leaving, member, say):
        return
    warn(
        f"this home already belongs to the federation {federation!r}, so --bootstrap only connects and does not"
        f" join. If you are its only member, run `zenmesh join --switch {member}{home_option(home.path)}` to switch"
        " federations"
    )


def _ask(home: Home, join: Join) -> None:
    from bootstrap.identity.founding import save_pending_join

    fields = without_none(ticket=join.ticket, peer=join.peer, federation=join.federation, ask=list(join.ask) or None)
    try:
        client_of(home).call("join", fields)
    except NotRunning:
        save_pending_join(home, join, _now_ms())


def _check_same(home: Home, option: str, named: str | None, actual: str) -> None:
    if named not in (None, actual):
        raise UsageError(
            f"the {option} name in {home.path} is already set to {actual!r}: omit --{option}, or specify a different"
            " --home"
        )


def _now_ms() -> int:
    return int(time.time() * 1000)
