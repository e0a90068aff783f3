"""Start nodes from Python: a federation for one program's lifetime, or a node that keeps running."""

from __future__ import annotations

import json
import logging
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Self, TypeVar, cast

from zenmesh.client.helper import Helper, check_not_importing, error_from
from zenmesh.common import launch
from zenmesh.errors import OperationFailed, UsageError

if TYPE_CHECKING:
    from zenmesh.client.async_client import AsyncClient
    from zenmesh.client.client import Client
    from zenmesh.client.target import StrPath

_NEEDS_RESTART = "the node is already running: to apply the new config, call stop_node() and start it again"

_ClientT = TypeVar("_ClientT")


class LocalFederation:
    """A federation of real node processes on this machine, with one node for each swarm name.

        with zenmesh.LocalFederation("search", "shop") as mesh:
            search, shop = mesh.nodes
            search.lend("analyst", "workers:analyse")
            print(shop.run("analyst", {"year": 2026}))

    The nodes listen only on loopback, and they exit with this process, even if it is killed. `async with` returns an
    `AsyncLocalFederation`. In a notebook, call `start` and `close` to use the nodes across cells.

    - `directory`: where to keep the nodes' homes and logs, so that a later run with the same names resumes the
      federation. By default, a temporary directory is used and then deleted.
    - `config`: fields of config.toml for every node, for example `{"voting": {"default": "approve"}}`.
    """

    _has_faults = False  # whether the nodes write traces and are connected through relays that can inject faults

    def __init__(
        self, *swarms: str, directory: StrPath | None = None, config: Mapping[str, object] | None = None
    ) -> None:
        self._swarms = swarms
        self._directory = None if directory is None else Path(directory).expanduser().resolve()
        self._config = dict(config or {})
        self._helper: Helper | None = None
        self._clients: dict[str, Client] = {}
        self._path = Path()

    @property
    def nodes(self) -> tuple[Client, ...]:
        """A client for each node, in the order of the swarm names."""
        self._check_running()
        return tuple(self._clients.values())

    @property
    def directory(self) -> Path:
        """The directory that contains each node's home, `NAME`, and its log, `NAME.log`."""
        self._check_running()
        return self._path

    def __getitem__(self, swarm: str) -> Client:
        """Return the client for a swarm's node."""
        self._check_running()
        return _get_client(self._clients, swarm)

    def start(self) -> Self:
        """Start the nodes, and wait until they are connected and all of them can vote."""
        if self._helper is not None:
            raise UsageError("this federation is already running")
        helper = self._helper = Helper()
        try:
            from zenmesh.client.client import Client  # loads while the helper is starting

            started = helper.call(
                "start", swarms=self._swarms, directory=self._directory, config=self._config, faults=self._has_faults
            )
            self._path = Path(started["directory"])
            self._clients = {swarm: Client(self._path / swarm) for swarm in self._swarms}
            for client in self._clients.values():
                client._helper = helper
        except BaseException:
            self.close()
            raise
        return self

    def close(self) -> None:
        """Stop the nodes and their agents, and wait until they have exited. This method is idempotent."""
        helper, clients, self._helper, self._clients = self._helper, self._clients, None, {}
        for client in clients.values():
            client.close()
        if helper is not None:
            helper.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *error: object) -> None:
        self.close()

    async def __aenter__(self) -> AsyncLocalFederation:
        from zenmesh.client.async_client import in_thread

        return AsyncLocalFederation(await in_thread(self.start))

    async def __aexit__(self, *error: object) -> None:
        import anyio

        from zenmesh.client.async_client import in_thread

        with anyio.CancelScope(shield=True):
            await in_thread(self.close)

    def _check_running(self) -> None:
        if not self._clients:
            raise UsageError("this federation is not running: use it in a `with` statement, or call start()")


class AsyncLocalFederation:
    """A running `LocalFederation` whose clients are `AsyncClient`s. `async with LocalFederation(...)` returns it."""

    def __init__(self, federation: LocalFederation) -> None:
        from zenmesh.client.async_client import AsyncClient

        self.directory: Path = federation.directory
        """The directory that contains each node's home and log."""
        self._clients = {swarm: AsyncClient(self.directory / swarm) for swarm in federation._swarms}
        for swarm, client in self._clients.items():
            client._wrap(federation[swarm])
        self.nodes: tuple[AsyncClient, ...] = tuple(self._clients.values())
        """A client for each node, in the order of the swarm names."""

    def __getitem__(self, swarm: str) -> AsyncClient:
        """Return the client for a swarm's node."""
        return _get_client(self._clients, swarm)


def start_node(
    home: StrPath | None = None,
    *,
    swarm: str | None = None,
    project: str | None = None,
    ticket: str | None = None,
    bootstrap: str | Sequence[str] = (),
    secret_file: StrPath | None = None,
    expect: int | None = None,
    federation: str | None = None,
    listen: str | Sequence[str] = (),
    mdns: bool | None = None,
    autopilot: bool | None = None,
    config: Mapping[str, object] | None = None,
) -> Client:
    """Start a node in the background unless it is already running, and return a client for it.

    This runs `zenmesh up --background`, and the arguments correspond to its options. The node keeps running after
    this program exits, until `stop_node` or `zenmesh down` stops it. `home` defaults to `$ZENMESH_HOME` or
    `~/.zenmesh`.

    To make a new node join a federation, pass a `ticket`, a member's `bootstrap` multiaddr, or a `secret_file`.
    Otherwise, the node creates a federation. If the node has not been admitted after 30 seconds, a warning is logged
    and the node keeps trying. Warnings and the pairing code are logged to the "zenmesh" logger.

    `config` contains fields to save in config.toml, as for `LocalFederation`. Other fields keep their values. If the
    node is already running with other values, a warning is logged, and changes take effect at its next start.
    """
    from zenmesh.client.client import Client
    from zenmesh.client.submission import as_list

    check_not_importing()
    options = {"home": home, "swarm": swarm, "project": project, "secret-file": secret_file, "expect": expect}
    options |= {"federation": federation, "join": None if ticket is None else "-"}  # keeps the ticket out of `ps`
    arguments = [f"--{name}={value}" for name, value in options.items() if value is not None]
    for name, values in {"bootstrap": bootstrap, "listen": listen}.items():
        arguments += [f"--{name}={value}" for value in as_list(values)]
    if mdns is not None:
        arguments.append("--mdns" if mdns else "--no-mdns")
    if autopilot is not None:
        arguments.append("--autopilot" if autopilot else "--no-autopilot")
    if config:
        if not isinstance(config, Mapping):
            raise UsageError(f"config must be a dict, got {config!r}")
        with closing(Helper()) as helper:
            new_home = {"swarm": swarm, "project": project, "listen": as_list(listen), "mdns": mdns}
            if helper.call("configure", home=home, config=dict(config), **new_home)["needs_restart"]:
                logging.getLogger("zenmesh").warning(_NEEDS_RESTART)
    return Client(_run_command("up", "--background", *arguments, input=ticket or "")["home"])


def stop_node(home: StrPath | None = None) -> bool:
    """Stop a home's node, like `zenmesh down`. Return False if it was not running."""
    return bool(_run_command("down", *([] if home is None else [f"--home={os.fspath(home)}"]))["stopped"])


def _get_client(clients: Mapping[str, _ClientT], swarm: str) -> _ClientT:
    if swarm not in clients:
        raise KeyError(f"this federation has no swarm {swarm!r}; available swarms: {', '.join(clients)}")
    return clients[swarm]


def _run_command(*arguments: str, input: str = "") -> dict[str, Any]:
    """Run a CLI command and return its JSON result. Its warnings are logged as they appear."""
    command, pipe = launch.command("frontends.cli", *arguments, "--json"), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, errors="replace") as process:
        stdin, stdout, stderr = (cast("IO[str]", one) for one in (process.stdin, process.stdout, process.stderr))
        try:
            with stdin:
                stdin.write(input)
            for line in stderr:
                logging.getLogger("zenmesh").warning("%s", line.rstrip().removeprefix("zenmesh: "))
            output = stdout.read()
        except BaseException:
            process.terminate()
            raise
    if not output:
        raise OperationFailed(f"`zenmesh {arguments[0]}` exited with status {process.returncode}")
    result: dict[str, Any] = json.loads(output)
    if "error" in result:
        raise error_from(result["error"])
    return result
