"""Decides which requests to a package index are sent with the lender's token.

The token is sent only for package pages, and for the files that those pages link to. The URL alone cannot show that a
file is a package. An index may store its files at any path, and a service such as GitLab serves private source
archives and its API from the same host. The gateway therefore uses the file name to locate the package page, and
checks that the page links to the file. This check is skipped only for npm's standard tarball path under the index
URL.

In this module, a *target* is a URL's path and query, as sent in the request.
"""

from __future__ import annotations

import html
import re
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple
from urllib.parse import unquote

import msgspec

MAX_NAMES = 3  # the number of package names tried for one file

NAME = r"[A-Za-z0-9][\w.~-]{0,213}"  # npm's own routes begin with "-" or "_"
_SCOPE = rf"(?:(?:@|%40){NAME}(?:/|%2[fF]))?"
_VERSION = r"\d+\.\d+\.\d[\w.+-]*"
NPM_NAME = _SCOPE + NAME
# Allowing arbitrary tags would also match OWNER/REPO.
NPM_PAGE = re.compile(rf"{NPM_NAME}(?:/(?:{_VERSION}|latest))?", re.ASCII)
NPM_TARBALL = re.compile(  # Artifactory may repeat the scope
    rf"(?P<name>{_SCOPE}(?P<short>{NAME}))/-/{_SCOPE}(?P=short)-(?P<version>{_VERSION})\.tgz", re.ASCII
)
_PYTHON_FILE = re.compile(rf"/({NAME})-v?\d[^/]*\.(?:whl|zip|tar\.\w+|tgz)\Z", re.ASCII)
_NPM_FILE = re.compile(rf"/((?:@{NAME}/)?{NAME})/-/|/download/(@{NAME}/{NAME})/", re.ASCII)  # or GitHub's
_HREF = re.compile(r"""\bhref\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]+))""", re.IGNORECASE)


class _Dist(msgspec.Struct):
    tarball: str = ""


class _Version(msgspec.Struct):
    dist: _Dist = msgspec.field(default_factory=_Dist)


class _Packument(msgspec.Struct):
    versions: dict[str, _Version] = {}


class Kind(NamedTuple):
    """The URL layout of one kind of index."""

    page: re.Pattern[str]  # the targets of pages, after the index's own path
    accept: str  # the form of a page that `links` reads
    page_of: Callable[[str], Iterator[str]]  # the pages that may link to a file's path
    links: Callable[[bytes], Iterable[str]]
    file: re.Pattern[str] | None = None  # the targets of files that need no link, after the index's own path


def _python_pages(path: str) -> Iterator[str]:
    """Yield the index pages that might list the wheel or source distribution at `path`.

    There may be several, because a file name such as `a-2b-1.0.tar.gz` does not show where the package name ends and
    the version begins.
    """
    if found := _PYTHON_FILE.search(unquote(path)):
        ends = [version.start() for version in re.finditer(r"-v?\d", found[1])]
        for end in [*ends, None][:MAX_NAMES]:
            yield re.sub(r"[-_.]+", "-", found[1][:end]).lower() + "/"


def _python_links(page: bytes) -> Iterator[str]:
    for found in _HREF.finditer(page.decode(errors="replace")):
        yield html.unescape(found[1] or found[2] or found[3] or "")


def _npm_pages(path: str) -> Iterator[str]:
    if found := _NPM_FILE.search(unquote(path)):
        yield (found[1] or found[2]).replace("/", "%2f")


def _npm_links(page: bytes) -> list[str]:
    try:
        return [one.dist.tarball for one in msgspec.json.decode(page, type=_Packument).versions.values()]
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return []


KINDS = {
    "pypi": Kind(re.compile(rf"{NAME}/?", re.ASCII), "text/html", _python_pages, _python_links),
    "npm": Kind(
        NPM_PAGE,
        "application/vnd.npm.install-v1+json, application/json;q=0.8",
        _npm_pages,
        _npm_links,
        NPM_TARBALL,
    ),
}


def file_of(target: str) -> str:
    """Return `target` without its `.metadata` suffix, since pages link only to the wheel itself (PEP 658)."""
    return re.sub(r"\.metadata(?=\?|\Z)", "", target, count=1)
