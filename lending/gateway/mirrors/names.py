"""Determines the host names of the public package registries (PyPI and npm) that a lender's mirror replaces.

A project rule (`tests/code/rules.py`) forbids hard-coding these host names, so they are read from libraries. The host
that serves PyPI's files is only available from pip. That host name is looked up on demand, so that everything else
works without pip.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from importlib.machinery import PathFinder
from pathlib import Path
from runpy import run_path
from urllib.parse import urlsplit

from packageurl.contrib.purl2url import get_download_url, get_repo_url

from wire.errors import ZenmeshError

PYPI: str = urlsplit(get_repo_url("pkg:pypi/pip")).netloc
NPM: str = urlsplit(get_download_url("pkg:npm/npm@1")).netloc
INDEX_HOSTS = {"pypi": (PYPI,), "npm": (NPM, "registry.yarnpkg.com"), "go": ("proxy.golang.org",)}

_HIDDEN = ("pypi", "npm")  # the index kinds that the gateway intercepts
# Never contacted: an environment variable overrides them.
_NOT_ASKED = {"npm": ("repo.yarnpkg.com",), "go": ("sum.golang.org",)}


@cache
def pypi_files() -> str:
    """Return the host name that serves PyPI's files, as defined by pip. Raises ZenmeshError.

    Only the one pip module that defines it is executed. Importing pip as a whole would change this process's logging
    configuration and affect setuptools.
    """
    pip = PathFinder.find_spec("pip")
    if pip is None or pip.origin is None:
        raise _without_pip("is not installed")
    try:
        index = run_path(str(Path(pip.origin).with_name("_internal") / "models/index.py"))["PyPI"]
        return str(index.file_storage_domain)
    except Exception as error:  # the file is private, so another release of pip may fail in any way
        raise _without_pip("does not provide it") from error


def _without_pip(why: str) -> ZenmeshError:
    return ZenmeshError(
        f"failed to determine PyPI's file host, because the pip in zenmesh's environment {why}: reinstall zenmesh"
    )


def intercepted_hosts(kind: str) -> tuple[str, ...]:
    """Return the hosts that serve a public index and its files. Raises ZenmeshError."""
    return (PYPI, pypi_files()) if kind == "pypi" else INDEX_HOSTS.get(kind, ())


def is_public(kind: str, url: str) -> bool:
    """Return True if `url` points to the public index for `kind`, such as PyPI for "pypi". Raises ValueError."""
    return urlsplit(url).netloc in INDEX_HOSTS[kind]


def mirrors_in(indexes: Iterable[str]) -> dict[str, str]:
    """Return a dict of index kind to URL for those `indexes` that are mirrors of PyPI or npm.

    Each entry of `indexes` has the form "KIND=URL". The gateway serves these mirrors under the public registry's
    address.
    """
    urls = dict(index.split("=", 1) for index in indexes)
    return {kind: url for kind, url in urls.items() if kind in _HIDDEN and not is_public(kind, url)}


def public_hosts(kind: str) -> tuple[str, ...]:
    """Return the public hosts that a mirror of this kind replaces. Raises ZenmeshError."""
    return *intercepted_hosts(kind), *_NOT_ASKED.get(kind, ())


def replaced_by(indexes: Iterable[str]) -> list[str]:
    """Return the public hosts that the mirrors in `indexes` replace. Raises ZenmeshError."""
    mirrors = (index for index in indexes if index.startswith("go=") or mirrors_in([index]))
    return [host for index in mirrors for host in public_hosts(index.partition("=")[0])]


def mirror_problem(indexes: Iterable[str]) -> str:
    """Return an error message for the lender if the gateway cannot use a pool's mirrors, or "" otherwise."""
    try:
        replaced_by(indexes)
    except ZenmeshError as error:
        return str(error)
    return ""
