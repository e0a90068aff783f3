"""`up --background` and `down`: start and stop a node that runs without a terminal."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from bootstrap.home.format import check_format, holder_of, locate
from bootstrap.system import background
from frontends.cli.asking import Result, client_of, print_result, warn
from frontends.cli.console import say
from frontends.cli.maintenance.service import START_S, save_options, service_of
from frontends.cli.options import HomeOption, JsonOption
from frontends.cli.slow_notice import notice_if_slow
from wire.errors import NotRunning, Rejected, ZenmeshError

if TYPE_CHECKING:
    from bootstrap.home.home import Home

_LOOK_S = 0.1


def down(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Stop the node. Its conversations and tasks are kept.

    Running once-only actions have the time of `up --stop-timeout` to finish. To skip it, run the command again.

    If the node is installed as a service, it starts again at your next login unless you run
    `zenmesh service uninstall`.
    """
    check_format(path := locate(home).resolve())
    stopped = background.stop(path)
    summary = "Stopped your node. Run `zenmesh up` to start it again." if stopped else "Your node is not running."
    print_result({"home": str(path), "stopped": stopped}, as_json, lambda _: say(summary))


def up_in_background(home: Home, options: Mapping[str, object], as_json: bool) -> Result:
    """Save the given options, start the node in the background, and return its status.

    If a join is pending, wait for its outcome first.
    """
    from frontends.cli.node.start_screen import FOLLOW_S, READY, follow, refusal

    save_options(home, {name: value for name, value in options.items() if value is not None})
    joins = not home.genesis_file.exists()
    _start(home)
    with notice_if_slow(f"the node has started; waiting up to {FOLLOW_S:.0f} s for it to connect"):
        node = follow(lambda: client_of(home).call("status"), lambda _: None, until_ready=joins)
    if (reason := refusal(node)) is not None:
        background.stop(home.path)
        raise Rejected(f"the federation rejected the join request: {reason}")
    if joins and node["lifecycle"] != READY:
        warn(f"the node is still trying to join ({node['lifecycle_reason']}): see `zenmesh status`")
    elif joins and not as_json:
        say(f"Joined the federation {node['federation_name']}.")
    show_running(home, node, "Your node is running in the background. Run `zenmesh down` to stop it.", as_json)
    return node


def show_running(home: Home, status: Result, summary: str, as_json: bool) -> None:
    """Print the result of `zenmesh up` for a node that is running in another process.

    The result replaces the start screen, which such a node cannot show in this terminal.
    """
    result = {name: status[name] for name in ("pid", "swarm", "peer_id", "addresses", "lifecycle")}
    print_result({"home": str(home.path), **result}, as_json, lambda _: say(summary))
    if status.get("work", {}).get("draining"):  # a drain outlasts a restart
        warn("this node is draining and is not accepting new tasks: run `zenmesh drain --undo` to resume")


def _start(home: Home) -> Result:
    """Start the node unless it is already starting, and wait until it responds.

    If the node is installed as a service, it is started through the service manager, so that it gets the API keys
    that were saved for the service.
    """
    process, log, deadline = None, home.path / background.LOG, time.monotonic() + START_S
    if holder_of(home.path) is None:
        if (service := service_of(home.path)).file.exists():
            service.start()
        else:
            process = background.start(home.path.resolve())
    while time.monotonic() < deadline:
        with suppress(NotRunning):
            return client_of(home).call("status")
        if process is not None and process.poll() is not None and holder_of(home.path) is None:
            last = log.read_text(errors="replace").strip().rpartition("\n")[2]
            raise ZenmeshError(f"the node failed to start: {last.removeprefix('zenmesh: ')}")
        time.sleep(_LOOK_S)
    raise ZenmeshError(f"the node is not responding: see {log if process else '`zenmesh doctor`'}")
