"""Keeps an image's preinstalled packages available, even though a task installs packages into its own home.

If a package manager has a search path, the image's package directory is appended to that path. If a package manager
supports only one directory, it is given a writable directory in the task's home. That directory contains symlinks to
the image's packages.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from lending.sandbox.images.root import Root


class _Store(NamedTuple):
    usual: str  # the default location, relative to the home of the user who built the image
    own: str  # the location relative to the task's home
    depth: int  # directories at this depth are whole packages, and are symlinked


_STORES = {
    "RUSTUP_HOME": _Store(".rustup", ".local/share/rustup", 2),
    "CARGO_HOME": _Store(".cargo", ".local/share/cargo", 4),
    "BUNDLE_APP_CONFIG": _Store("", ".local/share/bundle/app", 1),
    "COREPACK_HOME": _Store(".cache/node/corepack", ".cache/node/corepack", 3),
    "PLAYWRIGHT_BROWSERS_PATH": _Store(".cache/ms-playwright", ".cache/ms-playwright", 1),
}
# This script runs in the sandbox, where the image's symlinks cannot escape. Top-level files are settings, so they are
# copied.
_LINK = """
link() (
    mkdir -p "$2"
    for old in "$1"/* "$1"/.cache; do
        new=$2/${old##*/}
        if [ ! -e "$old" ] || [ -L "$new" ] || [ -f "$new" ]; then :
        elif [ -d "$old" ] && [ "$3" -gt 1 ]; then link "$old" "$new" $(($3 - 1))
        elif [ -f "$old" ] && [ "$4" ]; then cat "$old" > "$new"
        elif [ ! -e "$new" ]; then ln -s "$old" "$new"
        fi
    done
)
while [ "$1" ]; do link "$1" "$2" "$3" top; shift 3; done
"""


def variables(image: Root, home: Path, own: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that let package managers find the image's packages.

    `own` contains the sandbox's own variables.
    """
    given, found = image.variables, {name: str(home / _STORES[name].own) for name, _ in _stores(image)}
    if gems := given.get("GEM_HOME"):
        found["GEM_PATH"] = f"{gems}:{given.get('GEM_PATH', '')}"  # a trailing colon adds Ruby's default directories
    of_go = given.get("GOPATH", f"{_home_of(image)}/go")
    modules = given.get("GOMODCACHE", f"{of_go}/pkg/mod") + "/cache/download"
    if image.has(modules):
        further = own.get("GOPROXY") or given.get("GOPROXY") or "https://proxy.golang.org,direct"
        found |= {"GOPROXY": f"file://{modules},{further}", "GOMODCACHE": ""}
    if image.has(maven := f"{_home_of(image)}/.m2/repository"):
        found["MAVEN_OPTS"] = f"{own.get('MAVEN_OPTS', '')} -Dmaven.repo.local.tail={maven}"
    return found


def link_command(image: Root, home: Path) -> tuple[str, ...]:
    """Return the command that symlinks the image's packages into `home`, or () if none is needed."""
    rows = ((place, home / _STORES[name].own, _STORES[name].depth) for name, place in _stores(image))
    words = [str(word) for row in rows for word in row]
    return ("sh", "-c", _LINK, "sh", *words) if words else ()


def _stores(image: Root) -> Iterator[tuple[str, str]]:
    for name, store in _STORES.items():
        usual = f"{_home_of(image)}/{store.usual}"
        if (place := image.variables.get(name) or usual * bool(store.usual and image.has(usual))).startswith("/"):
            yield name, place


def _home_of(image: Root) -> str:
    return image.variables.get("HOME", "/root")
