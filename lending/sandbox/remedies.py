"""Platform-specific advice for a machine that lacks a program or cannot start the sandbox."""

from __future__ import annotations

import platform
import sys
from pathlib import Path

_INSTALLERS = {  # by ID or ID_LIKE of os-release, as in install.sh
    "debian": "sudo apt install",
    "ubuntu": "sudo apt install",
    "fedora": "sudo dnf install",
    "rhel": "sudo dnf install",
    "centos": "sudo dnf install",
    "arch": "sudo pacman -S",
    "suse": "sudo zypper install",
    "opensuse": "sudo zypper install",
    "alpine": "sudo apk add",
    "void": "sudo xbps-install",
    "nixos": "nix-env -f '<nixpkgs>' -iA",
}
_CONTAINERS = {  # by the file that each engine puts into its containers
    "run/.containerenv": (
        "start the Podman container with `--security-opt unmask=ALL` and, if SELinux is enabled, with `--security-opt"
        " label=type:spc_t`"
    ),
    ".dockerenv": (
        "start the Docker container with `--security-opt seccomp=unconfined --security-opt apparmor=unconfined"
        " --security-opt systempaths=unconfined`"
    ),
}
_APPARMOR = "kernel.apparmor_restrict_unprivileged_userns"


def how_to_install(package: str) -> str:
    """Return the advice "install PACKAGE", including this system's install command if it is known."""
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        release = {}
    names = f"{release.get('ID', '')} {release.get('ID_LIKE', '')}".replace("-", " ").split()
    installers = (
        ["brew install"] if sys.platform == "darwin" else [_INSTALLERS[one] for one in names if one in _INSTALLERS]
    )
    return f"install {package} " + (f"(`{installers[0]} {package}`)" if installers else "with your package manager")


def sandbox_remedy(problem: str, root: Path = Path("/"), *, is_installed: bool = True, reloads: bool = True) -> str:
    """Return advice for fixing the bubblewrap error `problem`.

    If `reloads` is true, the advice may end with an instruction to run `zenmesh reload`.
    """
    if sys.platform != "linux":
        return (
            "sandboxing is not supported on this system: run the node in a Linux virtual machine, or as a dedicated"
            " user"
        )
    then = ", then run `zenmesh reload`" if reloads else ""
    if not is_installed:
        return how_to_install("bubblewrap") + then
    setting = root / "proc/sys" / _APPARMOR.replace(".", "/")
    restricted = setting.exists() and setting.read_text().strip() == "1"
    for mark, options in _CONTAINERS.items():
        if (root / mark).exists():
            return (
                options + f". The host's AppArmor forbids user namespaces too: set {_APPARMOR}=0 there" * restricted
            )
    if restricted and "mount proc" not in problem:
        return (
            "AppArmor forbids user namespaces: run `sudo apt install apparmor-profiles`, `sudo cp "
            "/usr/share/apparmor/extra-profiles/bwrap-userns-restrict /etc/apparmor.d/` and "
            f"`sudo systemctl reload apparmor`{then}"
        )
    return (
        "enable user namespaces and unmask /proc. Under systemd, remove ProtectHostname, ProtectKernelLogs,"
        " ProtectKernelTunables, RestrictNamespaces and RestrictSUIDSGID from the unit"
    )
