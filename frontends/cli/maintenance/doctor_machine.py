"""The checks in `zenmesh doctor` for WSL, containers, macOS and the background service."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bootstrap.home.config import Config
from bootstrap.system.managers import service_class
from bootstrap.system.service import manage
from bootstrap.system.service_variables import named_by_pools, saved_names
from lending.sandbox.platforms import Platform, mount_of, platform_of
from lending.sandbox.remedies import sandbox_remedy
from lending.sandbox.sandbox import find_sandbox
from wire.errors import ZenmeshError

_WINDOWS_DRIVES = ("9p", "drvfs", "virtiofs")


class Finding(NamedTuple):
    """The result of one check.

    If `failed` is set, the finding is shown as a failure. Otherwise, it is shown as a warning if it has `advice`.
    """

    found: str
    advice: str = ""
    failed: bool = False


def platform_findings(home: Path, root: Path = Path("/")) -> Iterator[Finding]:
    """Yield platform-specific findings. An ordinary Linux machine has none."""
    platform, (point, file_system) = platform_of(root), mount_of(home, root)
    if sys.platform == "darwin":
        yield Finding(
            "since macOS 15, the node requires the Local Network permission. Without it, mDNS finds no peers and LAN"
            ' connections fail with "no route to host". A service may be denied without a prompt',
            "allow Python or your terminal in System Settings > Privacy & Security > Local Network. Alternatively,"
            " run `zenmesh up` in Apple's Terminal, which does not need the permission, or use a relay outside your"
            " LAN",
        )
    if platform is Platform.WSL1:
        advice = "switch to WSL 2 by running `wsl --set-version DISTRIBUTION 2` in Windows"
        yield Finding("WSL 1 has no sandbox and no systemd, so you can only borrow agents", advice)
    if platform is Platform.WSL2:
        yield from _wsl_findings(root)
    if platform in (Platform.WSL1, Platform.WSL2) and file_system in _WINDOWS_DRIVES:
        advice = "keep the home on the Linux file system, for example in ~/.zenmesh"
        yield Finding("the home is on a Windows drive, where sockets and file permissions may not work", advice)
    if platform is Platform.CONTAINER:
        yield Finding(
            "running in a container. If the container has its own network, other machines cannot reach the node's"
            " addresses or find the node with mDNS",
            "use the host network, or publish the port and set `announce` to the host's address, or use a relay",
        )
        if point == "/" or file_system == "tmpfs":
            yield Finding(
                "the home and its keys will be lost when this container is removed", "keep the home in a volume"
            )
        if (sandbox := find_sandbox()).problem:
            advice = f"to use the sandbox, {sandbox_remedy(sandbox.problem, root, is_installed=sandbox.is_installed)}"
            yield Finding(f"only trusted, open agents can run in this container: {sandbox.problem}", advice)


def _wsl_findings(root: Path) -> Iterator[Finding]:
    yield Finding(
        "running in WSL 2. Windows may stop WSL, and the node with it, soon after the last terminal is closed",
        "keep a terminal open while you lend",
    )
    mode = manage(["wslinfo", "--networking-mode"], check=False).stdout.strip()
    if mode == "mirrored":
        yield Finding(
            "WSL shares the Windows network addresses. Other machines can reach this node if the Hyper-V firewall"
            " allows it"
        )
    else:
        yield Finding(
            "WSL is behind the Windows NAT: other machines cannot connect to it, and mDNS and --map-port do not"
            " cross the NAT",
            "set networkingMode=mirrored under [wsl2] in the Windows .wslconfig file, or use a relay",
        )
    if not (root / "run/systemd/system").is_dir():
        advice = "set systemd=true under [boot] in /etc/wsl.conf, then run `wsl --shutdown` in Windows"
        yield Finding("WSL is running without systemd, so `zenmesh service` is unavailable", advice)


def service_findings(home: Path, config: Config) -> Iterator[Finding]:
    """Yield findings about the home's service, if it has one."""
    try:
        service = service_class()(home)
    except ZenmeshError:  # a home with an unprintable path cannot have a service
        return
    if not service.file.exists():
        return
    try:
        service.check_manager()
        state = service.state().state
    except ZenmeshError as error:
        yield Finding(f"{service.name} is installed, but its state is unknown", str(error))
        return
    if state != "running":
        yield Finding(
            f"{service.name} is {state}",
            "check `zenmesh service logs`, then run `zenmesh service install` to start it",
        )
    elif service.lingers() is False:
        yield Finding(
            f"{service.name} is running, but will stop when you log out",
            "to keep it running, run `loginctl enable-linger`",
        )
    else:
        yield Finding(f"{service.name} is running")
    for name in named_by_pools(config):
        if name not in saved_names(home):
            yield Finding(
                f"{name} is not set for the service", "run `zenmesh service install` in a shell where it is set"
            )
