"""The checks of `zenmesh doctor` for WSL, containers, macOS and the service."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bootstrap.home.config import Config
from bootstrap.system.managers import service_class
from bootstrap.system.platforms import Platform, mount_of, platform_of
from bootstrap.system.service import manage
from bootstrap.system.service_variables import named_by_pools, saved_names
from mesh.agents.sandbox.remedies import sandbox_remedy
from mesh.agents.sandbox.sandbox import find_sandbox
from wire.errors import ZenmeshError

_WINDOWS_DRIVES = ("9p", "drvfs", "virtiofs")


class Finding(NamedTuple):
    """The result of one check. A finding with `advice` is shown as a warning, unless it is `failed`."""

    found: str
    advice: str = ""
    failed: bool = False


def platform_findings(home: Path, root: Path = Path("/")) -> Iterator[Finding]:
    """Return the findings about the platform; none on a plain machine."""
    platform, (point, file_system) = platform_of(root), mount_of(home, root)
    if sys.platform == "darwin":
        yield Finding(
            "since macOS 15, a node needs a permission for the local network. Without it, mDNS finds nobody, and a "
            'dial in your LAN ends with "no route to host". A service may be refused without a question',
            "allow Python, or your terminal, in System Settings > Privacy & Security > Local Network. Or run "
            "`zenmesh up` in Apple's Terminal, which needs no permission, or use a relay outside of your LAN",
        )
    if platform is Platform.WSL1:
        advice = "change to WSL 2: `wsl --set-version DISTRIBUTION 2` in Windows"
        yield Finding("WSL 1 has no sandbox and no systemd, so you can only borrow agents", advice)
    if platform is Platform.WSL2:
        yield from _wsl_findings(root)
    if platform in (Platform.WSL1, Platform.WSL2) and file_system in _WINDOWS_DRIVES:
        advice = "keep the home in the file system of Linux, such as ~/.zenmesh"
        yield Finding("the home is on a drive of Windows, where sockets and the rights of files may fail", advice)
    if platform is Platform.CONTAINER:
        yield Finding(
            "this is a container. With a network of its own, its addresses and mDNS do not reach other machines",
            "use the host's network, or publish the port and name the host's address in `announce`, or use a relay",
        )
        if point == "/" or file_system == "tmpfs":
            yield Finding(
                "the home and its keys are lost when this container is removed", "keep the home in a volume"
            )
        if (sandbox := find_sandbox()).problem:
            advice = f"to lend, {sandbox_remedy(sandbox.problem, root, is_installed=sandbox.is_installed)}"
            yield Finding(f"you can only borrow agents in this container: {sandbox.problem}", advice)


def _wsl_findings(root: Path) -> Iterator[Finding]:
    yield Finding(
        "this is WSL 2. Windows may stop it, and the node with it, soon after its last terminal is closed",
        "keep a terminal open while you lend",
    )
    mode = manage(["wslinfo", "--networking-mode"], check=False).stdout.strip()
    if mode == "mirrored":
        yield Finding("WSL shares the addresses of Windows. Other machines reach it if the Hyper-V firewall allows")
    else:
        yield Finding(
            "WSL is behind a NAT of Windows: other machines cannot dial it, and mDNS and --map-port end there",
            "write networkingMode=mirrored below [wsl2] in .wslconfig of Windows, or use a relay",
        )
    if not (root / "run/systemd/system").is_dir():
        advice = "write systemd=true below [boot] in /etc/wsl.conf, and run `wsl --shutdown` in Windows"
        yield Finding("WSL runs without systemd, so there is no `zenmesh service`", advice)


def service_findings(home: Path, config: Config) -> Iterator[Finding]:
    """Return the findings about the service; none if the home has no service."""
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
        yield Finding(f"{service.name} is {state}", "see `zenmesh service logs`; `zenmesh service install` starts it")
    elif service.lingers() is False:
        yield Finding(f"{service.name} runs until you log out", "to keep it running: `loginctl enable-linger`")
    else:
        yield Finding(f"{service.name} runs")
    for name in named_by_pools(config):
        if name not in saved_names(home):
            yield Finding(f"the service lacks {name}", "run `zenmesh service install` in a shell that has it")
