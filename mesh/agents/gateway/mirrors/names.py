"""The public hosts for which a lender's index stands."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import urlsplit

from packageurl.contrib.purl2url import get_download_url
from pip._internal.models.index import PyPI

# The source names neither registry (`tests/code/rules.py`), so their hosts come from libraries that know them.
PYPI: str = PyPI.netloc
PYPI_FILES: str = PyPI.file_storage_domain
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
