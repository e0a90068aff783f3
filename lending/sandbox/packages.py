"""Configures where package managers in a closed sandbox install, and which indexes they use.

Everything that a task installs or caches is stored under the two `KEPT` directories in its home. These directories
stay in the conversation's workspace on the lender, and are never transferred with the history.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from string import Template
from urllib.parse import urlsplit

from lending.gateway.mirrors.names import NPM
from lending.gateway.private.paths import hidden
from zenmesh.files.trees.disk import names_in, opened, parent_of

KEPT = (".local", ".cache")

_LOCATIONS = {
    "XDG_CACHE_HOME": "$cache",  # pip, uv, Go's builds, Yarn, Corepack, Deno, Composer, ccache and many more
    "XDG_DATA_HOME": "$share",  # the tools and Pythons of uv, pipx, the store of pnpm
    "XDG_BIN_HOME": "$local/bin",
    "PYTHONUSERBASE": "$local",
    "PIP_BREAK_SYSTEM_PACKAGES": "1",  # Debian refuses --user without it; the system is read-only anyway
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "PIP_ROOT_USER_ACTION": "ignore",
    "PIPX_BIN_DIR": "$local/bin",
    "UV_LINK_MODE": "copy",  # the cache is on another mount than /task
    "npm_config_prefix": "$local",
    "npm_config_cache": "$cache/npm",
    "npm_config_update_notifier": "false",
    "PNPM_HOME": "$local/bin",
    "YARN_GLOBAL_FOLDER": "$share/yarn",
    "BUN_INSTALL": "$share/bun",
    "BUN_INSTALL_BIN": "$local/bin",
    "DENO_INSTALL_ROOT": "$local",
    "CARGO_HOME": "$share/cargo",
    "CARGO_INSTALL_ROOT": "$local",
    "GOPATH": "$share/go",
    "GEM_HOME": "$share/gem",
    "BUNDLE_USER_HOME": "$share/bundle",
    "GRADLE_USER_HOME": "$share/gradle",
    "MAVEN_USER_HOME": "$share/maven",  # of the wrapper mvnw
    "MAVEN_OPTS": "-Dmaven.repo.local=$cache/maven",
    "DOTNET_CLI_HOME": "$share/dotnet",
    "NUGET_PACKAGES": "$cache/nuget",
    "CONDA_PKGS_DIRS": "$cache/conda",
    "CONDA_ENVS_PATH": "$share/conda/envs",
    "MAMBA_ROOT_PREFIX": "$share/conda",
}
_PROGRAMS = ("$local/bin", "$local/bin/bin", "$share/go/bin", "$share/gem/bin")  # pnpm 11 uses the second
_INSTALLS = (b"conda/envs", b"gem", b"go/bin", b"pipx/venvs", b"pnpm/global", b"uv/tools")  # the rest are downloads
_SHARED = {"uv", "pipx", "pnpm", "mise", "rustup", "virtualenv", "man", "doc"} | {
    path.split("/")[1] for path in _LOCATIONS.values() if path.startswith("$share/")
}


def is_installed(path: bytes) -> bool:
    """Return True if `path`, relative to an agent's home, is a top-level location for packages or caches.

    This matches `.cache` and the entries of `.local`. The exceptions are `.local/state` and `.local/share`, where
    agents store their sessions. Inside `.local/share`, only known package directories match.
    """
    match os.fsdecode(path).split("/"):
        case [".cache"]:
            return True
        case [".local", name]:
            return name not in ("share", "state")
        case [".local", "share", name]:
            return name in _SHARED
    return False


def installs_in(home: Path) -> list[bytes]:
    """Return the paths in `home` that may contain installed programs and libraries, excluding download caches."""
    local = []
    with suppress(OSError), opened(home) as top, parent_of(top, b".local/") as (inner, _):
        local = [b".local/" + name for name in names_in(inner)]
    return [*filter(is_installed, local), *(b".local/share/" + path for path in _INSTALLS)]


def install_variables(home: Path) -> dict[str, str]:
    """Return the environment variables that make package managers install into `home`."""
    return {name: _below(home, path) for name, path in _LOCATIONS.items()}


def installed_programs(home: Path) -> list[str]:
    """Return the directories into which package managers install programs, for the PATH."""
    return [_below(home, path) for path in _PROGRAMS]


def _below(home: Path, template: str) -> str:
    local, cache = (home / name for name in KEPT)
    return Template(template).substitute(local=local, share=local / "share", cache=cache)


def index_variables(indexes: Iterable[str]) -> dict[str, str]:
    """Return the environment variables for a pool's `indexes`, which have the form "KIND=URL".

    PyPI and npm need no index URL, because the gateway redirects their requests to the mirror.
    """
    urls = dict(index.split("=", 1) for index in indexes)
    variables = {"GOPROXY": hidden(urls["go"])} if "go" in urls else {}  # go.sum has no addresses
    if "npm" in urls:  # without this, Corepack fetches Yarn from a host that has no mirrors
        variables["COREPACK_NPM_REGISTRY"] = f"https://{NPM}"
    return variables


def index_host(index: str) -> str:
    """Return the `allow_hosts` entry that an index of the form "KIND=URL" requires."""
    return urlsplit(index.partition("=")[2]).netloc
