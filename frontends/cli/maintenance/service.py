"""`zenmesh service`: run a node as a background service."""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from frontends.cli.asking import Result, client_of, home_of, print_result, warn
from frontends.cli.console import facts, say, show_text
from frontends.cli.options import HomeOption, JsonOption, option
from frontends.text.controls import replace_control_chars
from wire.errors import Busy, NotRunning, Rejected, UsageError, ZenmeshError

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from bootstrap.system.service import Service

START_S = 90.0
_LOOK_AGAIN_S = 0.2
_LINGERING = {
    True: "It starts at boot and keeps running after you log out.",
    False: "It starts when you log in and stops when you log out. To keep it running, run `loginctl enable-linger`.",
    None: (
        "It runs while you are logged in. Services on macOS are untested, and may lack the Local Network permission:"
        " see `zenmesh doctor`."
    ),
}
_UNREADABLE = (
    "the log is empty or not readable by this user: run `sudo mkdir /var/log/journal` to enable per-user journals"
)


def install(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Install the node as a service and start it.

    Run this command again to restart the node with your changes to config.toml, and with this shell's PATH and keys.
    """
    found = home_of(home)
    service = service_of(found.path)
    _start(service, found)
    print_result(_described(service), as_json, _show_started)


def status(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show whether the service is installed and running."""
    print_result(_described(service_of(_located(home))), as_json, _show_status)


def logs(
    lines: Annotated[int, option("--lines -n N", "Show the last N lines.")] = 100,
    follow: Annotated[bool, option("--follow -f", "Print new lines until Ctrl-C.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the service's log."""
    if not 0 <= lines <= 1_000_000:
        raise UsageError(f"--lines must be between 0 and 1000000, got {lines}")
    if follow and as_json:
        raise UsageError("--follow cannot be used with --json")
    service = service_of(_located(home))
    last = service.log(max(1, lines))
    if not last and not service.file.exists():
        raise UsageError(f"no service is installed for {service.home}: run `zenmesh service install` to create one")
    if not last:
        warn(_UNREADABLE)
    if not follow:
        print_result({"lines": last if lines else []}, as_json, lambda result: show_text("\n".join(result["lines"])))
        return
    command = service.log_command(lines, follow=True)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace") as reader:
        try:
            for line in reader.stdout or ():
                print(replace_control_chars(line.rstrip("\n")), flush=True)
        finally:
            reader.terminate()


def uninstall(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Stop the node and remove its service. The home is kept."""
    service = service_of(_located(home))
    service.check_own()
    if removed := service.file.exists():
        service.remove()
    summary = (
        "Removed the service. Use `zenmesh up` to run the node in a terminal."
        if removed
        else "No service is installed."
    )
    print_result({"home": str(service.home), "removed": removed}, as_json, lambda _: say(summary))


def service_of(home: Path) -> Service:
    from bootstrap.system.managers import service_class

    return service_class()(home.resolve())


def check_possible(option: str | None) -> None:
    """Raise UsageError if this machine has no usable service manager.

    `zenmesh up` calls this first, so that it fails before it creates a home or uses up a ticket.
    """
    service_of(_located(option)).check_manager()


def up_as_service(home: Home, options: Mapping[str, object], as_json: bool) -> None:
    """Finish `up --service`: save the given options, start the service, and wait for the node to become ready."""
    from bootstrap.home.running_settings import needs_restart
    from frontends.cli.node.start_screen import READY, follow, refusal

    service = service_of(home.path)
    changed = save_options(home, {name: value for name, value in options.items() if value is not None})
    if changed or not service.file.exists() or service.state().state != "running" or needs_restart(home, options):
        _start(service, home)
    node = follow(lambda: _node_status(service, home), (lambda _: None) if as_json else say, until_ready=True)
    if (reason := refusal(node)) is not None:
        raise Rejected(f"the federation rejected the join request: {reason}")
    if node["lifecycle"] != READY:
        warn("the node is not ready yet, but will keep trying: see `zenmesh status` and `zenmesh doctor`")
    result = {name: node[name] for name in ("pid", "swarm", "peer_id", "addresses", "lifecycle")}
    print_result({"home": str(home.path), **result}, as_json, lambda _: _show_started(_described(service)))


def _located(option: str | None) -> Path:
    """Return the home's path. The home is not opened, because a service can outlive its home."""
    from bootstrap.home.format import locate

    return locate(option)


def save_options(home: Home, settings: Mapping[str, object]) -> bool:
    """Write `settings` into config.toml. Return True if that changed the configuration."""
    from bootstrap.home.config_edit import editing

    with editing(home.config_file) as file:
        before = file.checked()
        for name, value in settings.items():
            file.set_field(name, value)
        if changed := file.checked() != before:
            file.save()
    return changed


def _start(service: Service, home: Home) -> None:
    """Install and start the service.

    If a newly installed service fails to start, it is removed, because the service manager would otherwise restart it
    forever.
    """
    from bootstrap.daemon.pools_file import with_declared
    from bootstrap.home.format import holder_of
    from bootstrap.system.service_variables import FILE, named_by_pools, save_variables, saved_names

    config, is_new = with_declared(home.config()), not service.file.exists()
    service.check_manager()
    service.check_own()
    if (holder := holder_of(home.path)) not in (None, service.state().pid):
        raise Busy(f"the node is already running (PID {holder}): stop it with `zenmesh down` and try again")
    save_variables(home.path, config)
    for name in named_by_pools(config):
        saved = name in saved_names(home.path)
        warn(
            f"saved {name} in {home.path / FILE}"
            if saved
            else f"{name} is not set, so it is not available to the service"
        )
    service.write()
    try:
        service.start()
        _node_status(service, home)
    except ZenmeshError as error:
        said = [line.removeprefix("zenmesh: ") for line in service.log(10) if line.startswith("zenmesh: ")]
        if is_new:
            service.remove()
        raise ZenmeshError(f"the service failed to start: {said[-1] if said else error}") from None


def _node_status(service: Service, home: Home) -> dict[str, Any]:
    """Poll until the node returns its status. Raises ZenmeshError if the service stops or START_S has passed."""
    deadline = time.monotonic() + START_S
    while True:
        with suppress(NotRunning):
            return client_of(home).call("status")
        if service.state().state not in ("running", "starting") or time.monotonic() > deadline:
            raise ZenmeshError("the node is not responding: see `zenmesh service logs`")
        time.sleep(_LOOK_AGAIN_S)


def _described(service: Service) -> dict[str, object]:

    from bootstrap.system.service import ServiceState

    state = ServiceState("not installed")
    if service.file.exists():
        service.check_manager()
        state = service.state()
    names = {"home": str(service.home), "name": service.name, "file": str(service.file)}
    return {**names, **asdict(state), "lingering": service.lingers()}


def _command(name: str, result: Result) -> str:
    """Return the command line for a `zenmesh service` subcommand.

    `--home` is included unless the home is the default.
    """
    home = "" if result["name"] == "zenmesh" else f" --home {shlex.quote(result['home'])}"
    return f"`zenmesh service {name}{home}`"


def _show_started(result: Result) -> None:
    say(f"The node is running as the service {result['name']}. Run {_command('logs', result)} to see its log.")
    say(_LINGERING[result["lingering"]])


def _show_status(result: Result) -> None:
    if result["state"] == "not installed":
        say(f"no service is installed for {result['home']}: run {_command('install', result)} to create one")
        return
    process = f" (PID {result['pid']})" if result["pid"] else ""
    ended = f" (last exit code {result['exit_code']})" if result["exit_code"] and not result["pid"] else ""
    facts({"service": result["name"], "state": result["state"] + process + ended, "file": result["file"]})
    if not result["pid"]:
        say(
            f"Run {_command('logs', result)} to see why the service is not running, and"
            f" {_command('install', result)} to start it again."
        )
    say(_LINGERING[result["lingering"]])
