"""The commands `zenmesh relay` and `zenmesh federation drop-relay`, and the option `--relay` of `zenmesh up`."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, ask, client_of, home_of, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, argument, option
from wire.errors import NotRunning, UsageError
from wire.types import GIB, MIB

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from mesh.protocol.peers.relay_address import RelayAddress
    from mesh.runtime.relay_server.server import RelayServer

PORT = 4151
_LISTEN = (f"/ip4/0.0.0.0/tcp/{PORT}", f"/ip6/::/tcp/{PORT}")
_MAX_LINE = 1024


def relay(
    announce: Annotated[
        list[str] | None, option("--announce HOST", "Announce this public host name or address. Repeatable.")
    ] = None,
    listen: Annotated[
        list[str] | None, option("--listen MULTIADDR", f"Listen on this address. Repeatable. Default: port {PORT}.")
    ] = None,
    directory: Annotated[
        Path, option("--dir DIR", "Store the relay's key, token and address in this directory.")
    ] = Path("~/.zenmesh-relay"),
    max_nodes: Annotated[
        int, option("--max-nodes N", "The maximum number of connected nodes.", min=2, max=4096)
    ] = 256,
    max_links: Annotated[
        int, option("--max-links N", "The maximum number of concurrent relayed connections.", min=1, max=65536)
    ] = 1024,
    per_second: Annotated[
        int, option("--mib-per-second N", "The total bandwidth limit, in MiB per second.", min=1, max=10**6)
    ] = 100,
    per_day: Annotated[
        int,
        option(
            "--gib-per-day N", "Throttle all connections once daily traffic exceeds this amount.", min=1, max=10**6
        ),
    ] = 100,
    metrics: Annotated[str | None, option("--metrics HOST:PORT", "Serve Prometheus metrics on this address.")] = None,
    as_json: JsonOption = False,
    federation: Annotated[
        list[str] | None,
        option("--federation ID", "Serve this federation. Repeatable. Default: the first that connects."),
    ] = None,
) -> None:
    """Relay traffic between nodes that cannot connect directly. The relay cannot read the traffic."""
    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()
    from bootstrap.daemon.relay import run_relay
    from bootstrap.home.config import check_field
    from bootstrap.home.relay_directory import RelayDirectory
    from mesh.protocol.peers.reach import widest
    from mesh.protocol.peers.relay_address import RelayAddress
    from mesh.runtime.relay_server.server import RelayConfig

    listening = check_field("listen", listen or _LISTEN)
    check_field("metrics", metrics or "")
    _announced(announce or [], str(PORT))
    named = tuple(map(_federation_id, federation or ()))
    files = RelayDirectory(directory.expanduser().absolute())
    config = RelayConfig(
        listen=listening,
        token=files.token(),
        max_nodes=max_nodes,
        max_links=max_links,
        bytes_per_second=per_second * MIB,
        bytes_per_day=per_day * GIB,
        federations=named,
        known=files.federations(),
        save=files.save_federation,
    )

    def started(server: RelayServer, scraped: list[str]) -> None:
        own = server.addresses()
        addresses = _announced(announce or [], (own or listening)[0].split("/")[4]) or own
        ordered = sorted(addresses, key=lambda address: widest([address]) != widest(addresses))
        relays = [RelayAddress(address, server.peer_id, config.token) for address in ordered]
        files.write_addresses(relays)
        result = {"pid": os.getpid(), "peer_id": server.peer_id, "addresses": ordered, "metrics": scraped}
        print_result({**result, "address_file": str(files.address_file)}, as_json, lambda shown: _show(shown, relays))
        sys.stdout.flush()

    run_relay(config, files.seed(), metrics or None, started)


def _federation_id(text: str) -> bytes:
    if not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise UsageError(
            "--federation must be an ID of 64 hexadecimal digits: see `federation_id` in `zenmesh status --json`"
        )
    return bytes.fromhex(text)


def _announced(hosts: list[str], port: str) -> tuple[str, ...]:
    """Convert the values of --announce to multiaddrs. A value may be a bare host. Raises ConfigError."""
    from bootstrap.home.config import check_field

    def spelled(host: str) -> str:
        with suppress(ValueError):
            return f"/ip{ip_address(host).version}/{host}/tcp/{port}"
        name, _, other_port = host.partition(":")
        if host.startswith("/") or not other_port:
            return host if host.startswith("/") else f"/dns/{host}/tcp/{port}"
        return _announced([name], other_port)[0]

    checked: tuple[str, ...] = check_field("announce", [spelled(host) for host in hosts])
    return checked


def _show(result: Result, relays: list[RelayAddress]) -> None:
    """Print the relay's status and where to find its address.

    The full address contains a secret token, so it is printed only to a terminal. Redirected output could end up in
    logs.
    """
    from mesh.protocol.peers.reach import Reach, widest

    say(f"The relay is running at {', '.join(relay.name for relay in relays) or 'no address'}.")
    for address in result["metrics"]:
        say(f"Metrics: http://{address}/metrics")
    if widest(result["addresses"]) in (Reach.MACHINE, Reach.PRIVATE):
        say("This is not a public address. If this host has one, specify it with --announce HOST.")
    say(f"Its secret address is in {result['address_file']}. Have one member pass it to `zenmesh up --relay -`.")
    for relay in relays[:1] if sys.stdout.isatty() else ():
        print(relay.text)


def typed_relays(texts: list[str]) -> list[RelayAddress]:
    """Parse the values of --relay. The value `-` reads an address from standard input. Raises UsageError."""
    from bootstrap.home.config import check_field
    from mesh.protocol.peers.relay_address import parse_relay

    def read() -> str:
        if sys.stdin.isatty():
            sys.stderr.write("Paste the relay address and press Enter:\n")
        return sys.stdin.buffer.readline(_MAX_LINE).decode(errors="replace")

    try:
        relays = [parse_relay(read() if text == "-" else text) for text in texts]
    except ValueError as error:
        raise UsageError(f"--relay requires a relay address: {error}") from None
    check_field("relays", [relay.text for relay in relays])
    return relays


def drop_relay(
    name: Annotated[str, argument("RELAY", "The relay's HOST:PORT, as shown by `status`, or its peer ID.")],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Stop using a relay. Once more than half of the voters have dropped it, all nodes stop using it."""
    from bootstrap.home.config_edit import editing
    from mesh.protocol.peers.relay_address import parse_relays

    dropped = ask(home, "relays/drop", {"relay": name})
    with editing(home_of(home).config_file) as file:
        before = parse_relays(file.checked().relays)
        kept = [relay.text for relay in before if relay.peer != dropped["peer_id"]]
        if len(kept) < len(before):
            file.set_field("relays", kept)
            file.save()
    print_result(dropped, as_json, _show_drop)


def _show_drop(result: Result) -> None:
    say(f"This node no longer uses the relay {result['name']}. Dropped by: {', '.join(result['dropped_by'])}.")
    if missing := result["missing"]:
        more = "1 more voter runs" if missing == 1 else f"{missing} more voters run"
        say(f"All nodes will stop using it once {more} `zenmesh federation drop-relay {result['name']}`.")
    else:
        say(
            "A majority has dropped the relay, so all nodes will stop using it, except those that list it in their"
            " own config.toml."
        )


def keep_relays(home: Home, relays: list[RelayAddress]) -> None:
    """Save relays in config.toml, replacing any previous addresses of the same relays.

    If the node is running, it starts using the relays immediately.
    """
    from bootstrap.home.config_edit import editing
    from mesh.protocol.peers.relay_address import parse_relays

    with editing(home.config_file) as file:
        peers, addresses = {relay.peer for relay in relays}, {relay.address for relay in relays}
        before = parse_relays(file.checked().relays)
        kept = [relay for relay in before if relay.peer not in peers and relay.address not in addresses]
        file.set_field("relays", [relay.text for relay in dict.fromkeys((*kept, *relays))])
        file.checked()
        file.save()
    with suppress(NotRunning):
        client_of(home).call("relays/reload")
