"""Lists the system programs that a closed sandbox exposes, and the settings files that those programs need.

Settings files are listed individually, because even world-readable files may contain tokens: for example pip.conf,
npmrc, gitconfig, environment and Maven's settings.xml. A listed file is still hidden if it is not world-readable.
/etc/profile is omitted too, because it would replace the PATH in each login shell.
"""

from __future__ import annotations

import glob
import os
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

FRESH_S = 5  # new sandboxes share one scan of /etc for this long

PROGRAMS = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/opt")
# Nix paths. All but the first contain symlinks into the store. Symlinks in /etc reach it through /etc/static.
_NIX = ("/nix/store", "/nix/var/nix/profiles", "/run/current-system/sw", "/etc/profiles", "/etc/static")
_BASICS = (
    "alternatives", "ca-certificates", "crypto-policies", "group", "ld.so.cache", "ld.so.conf", "ld.so.conf.d",
    "localtime", "mime.types", "nsswitch.conf", "os-release", "passwd", "pki", "protocols", "services", "ssl",
    "timezone",
)  # fmt: skip
SYSTEM = (*PROGRAMS, *_NIX, *(f"/etc/{name}" for name in _BASICS))

_SETTINGS = {  # patterns below /etc, by the programs that need them
    "the system": "debian_version lsb-release redhat-release locale.alias terminfo magic gnutls/config",
    "Java": "java java-* maven/m2.conf maven/logging",
    "Python": "python3 python3.*",
    "PHP": "php/*/cli php/*/mods-available php.ini php.d",
    "R": "R/Makeconf R/Renviron R/ldpaths R/repositories",
    "other languages": "mono dotnet ocamlfind.conf ocamlfind.conf.d clang gdb openmpi OpenCL",
    "documents and pictures": "fonts texmf groff papersize ImageMagick-* ghostscript libreoffice xml sgml chromium.d",
}
_DATA = ("ca-certificates", "ghc", "ghostscript", "texmf")  # below /var/lib; links in /usr lead there
_KEYS = ("/etc/ssl/private", "/etc/pki/tls/private")


def closed_path() -> list[str]:
    """Return the PATH for a closed sandbox: the node's PATH, followed by the system's default directories.

    A symlink into the system directories, such as ~/.nix-profile/bin, is replaced by its target.
    """
    shown = tuple(f"{top}/" for top in SYSTEM)

    def inside(directory: str) -> str:
        if not os.path.isabs(directory) or f"{directory}/".startswith(shown):
            return directory
        return real if f"{(real := os.path.realpath(directory))}/".startswith(shown) else directory

    return list(dict.fromkeys([*map(inside, os.get_exec_path()), "/usr/bin", "/bin"]))


def follow_visible_links(file: str, readable: Iterable[str]) -> Path:
    """Return the path that the existing `file` resolves to in a closed sandbox that also exposes `readable`.

    Unlike `realpath`, this stops at the first path in a chain of symlinks that the sandbox does not expose.
    """
    shown = [os.path.realpath(top) for top in (*SYSTEM, *shown_and_hidden()[0], *readable)]
    path = Path(file)
    while (path := path.parent.resolve() / path.name).is_symlink() and any(map(path.is_relative_to, shown)):
        path = path.parent / path.readlink()
    return path


def shown_and_hidden() -> tuple[tuple[str, ...], tuple[Path, ...]]:
    """Return (shown, hidden): the settings paths that a closed sandbox exposes, and the secrets inside them."""
    return _look(int(time.monotonic() // FRESH_S))


@lru_cache(maxsize=1)
def _look(period: int) -> tuple[tuple[str, ...], tuple[Path, ...]]:
    shown = settings()
    return tuple(shown), tuple(dict.fromkeys(secrets([*SYSTEM, *shown])))


def settings(root: str = "") -> list[str]:
    """Return the paths of this machine's settings that a closed sandbox exposes in addition to `SYSTEM`."""
    patterns = [f"/etc/{pattern}" for patterns in _SETTINGS.values() for pattern in patterns.split()]
    patterns += [f"/var/lib/{name}" for name in _DATA]
    return [path for pattern in patterns for path in sorted(glob.glob(root + pattern))]


def secrets(shown: Iterable[str], root: str = "") -> Iterator[Path]:
    """Yield the secret paths that the sandbox must hide.

    These are the system's private key directories, and any files under /etc that `shown` would expose but that are
    not world-readable.
    """
    yield from (Path(root + path) for path in _KEYS if os.path.exists(root + path))
    for path in shown:
        if path.startswith(f"{root}/etc/") and path != f"{root}/etc/alternatives":  # only links, and slow to scan
            yield from _private(os.path.realpath(path))


def _private(path: str) -> Iterator[Path]:
    with suppress(OSError):
        mode = os.stat(path).st_mode
        if not mode & stat.S_IROTH or (stat.S_ISDIR(mode) and not mode & stat.S_IXOTH):
            yield Path(path)
        elif stat.S_ISDIR(mode):
            with os.scandir(path) as entries:
                inside = [entry.path for entry in entries if not entry.is_symlink()]
            for entry in inside:
                yield from _private(entry)
