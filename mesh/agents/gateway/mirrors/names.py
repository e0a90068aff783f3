"""The public hosts for which a lender's index stands."""

from __future__ import annotations

from collections.abc import Iterable
from importlib.machinery import PathFinder
from pathlib import Path
from runpy import run_path
from urllib.parse import urlsplit

from packageurl.contrib.purl2url import get_download_url


def _hosts_of_pypi() -> tuple[str, str]:
    """Ask one file of pip. Importing the package would change the logging and the setuptools of this process."""
    pip = PathFinder.find_spec("pip")
    if pip is None or pip.origin is None:
        raise ModuleNotFoundError("No module named 'pip'", name="pip")
    index = run_path(str(Path(pip.origin).with_name("_internal") / "models/index.py"))["PyPI"]
    return index.netloc, index.file_storage_domain


# The source names neither registry (`tests/code/rules.py`), so their hosts come from libraries that know them.
PYPI, PYPI_FILES = _hosts_of_pypi()
NPM: str = urlsplit(get_download_url("pkg:npm/npm@1")).netloc
ANSWERED = {"pypi": (PYPI, PYPI_FILES), "npm": (NPM, "registry.yarnpkg.com")}  # by the gateway
_NOT_ASKED = {"npm": ("repo.yarnpkg.com",), "go": ("proxy.golang.org", "sum.golang.org")}  # a variable replaces them


def mirrors_in(indexes: Iterable[str]) -> dict[str, str]:
    """Return the address of each of a pool's `indexes` that the gateway hides, by its kind."""
    urls = dict(index.split("=", 1) for index in indexes)
    return {
        kind: url for kind, url in urls.items() if kind in ANSWERED and urlsplit(url).netloc not in ANSWERED[kind]
    }


def public_hosts(kind: str) -> tuple[str, ...]:
    """Return the hosts that a task need not reach if its pool has a mirror of this kind."""
    return *ANSWERED.get(kind, ()), *_NOT_ASKED.get(kind, ())


def replaced_by(indexes: Iterable[str]) -> list[str]:
    """Return the hosts that a task need not reach if its pool has these `indexes`."""
    mirrors = (index for index in indexes if index.startswith("go=") or mirrors_in([index]))
    return [host for index in mirrors for host in public_hosts(index.partition("=")[0])]
