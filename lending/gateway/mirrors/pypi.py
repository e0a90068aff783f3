"""Serves PyPI requests from a mirror, which only needs the simple API in HTML (PEP 503) or JSON (PEP 691).

Poetry also reads PyPI's release pages, so those are generated from the list of files.
"""

from __future__ import annotations

import html
import re
from contextlib import suppress
from html.parser import HTMLParser
from typing import Any
from urllib.parse import quote, unquote, urldefrag, urljoin, urlsplit

import httpx
import msgspec
from msgspec.structs import replace

from lending.gateway.connection import Refused
from lending.gateway.mirrors.names import pypi_files
from lending.gateway.mirrors.pages import Answers, Page, Source
from lending.gateway.private.routes import KINDS, NAME

_JSON = "application/vnd.pypi.simple.v1+json"
_LISTING = re.compile(rf"/simple/({NAME})/?", re.ASCII)
_RELEASE = re.compile(rf"/pypi/({NAME})/(\d[\w.!+-]*)/json", re.ASCII)
_BY_HASH = re.compile(r"/[0-9a-f]{2}/[0-9a-f]{2}/[0-9a-f]{60}/(?=[^/]+\Z)")
_ENDING = re.compile(r"(-.*\.whl|\.zip|\.tar\.\w+|\.tgz)\Z")  # the part of a file name after the version


class _File(msgspec.Struct, rename="kebab", omit_defaults=True):
    filename: str
    url: str
    hashes: dict[str, str]
    requires_python: str | None = None
    core_metadata: bool | dict[str, str] | None = False
    yanked: bool | str | None = False
    size: int | None = None
    upload_time: str | None = None


class _Listing(msgspec.Struct):
    files: list[_File]


class _Release(msgspec.Struct):
    info: dict[str, Any]


class _Links(HTMLParser):
    def __init__(self, text: str) -> None:
        super().__init__()
        self.files: list[_File] = []
        self.base = ""
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        named = dict(attrs)
        if tag == "base":
            self.base = self.base or named.get("href") or ""
        elif tag == "a" and (link := named.get("href")):
            url, fragment = urldefrag(link)
            file = _File(
                filename=unquote(urlsplit(url).path.rpartition("/")[2]),
                url=url,
                hashes=dict(re.findall(r"^(\w+)=([0-9a-f]+)$", fragment)),
                requires_python=named.get("data-requires-python"),
                core_metadata=named.get("data-core-metadata", "false") != "false",
                yanked=named.get("data-yanked") or "data-yanked" in named,
                upload_time=named.get("data-upload-time"),
            )
            self.files.append(file)


async def answers(source: Source, url: httpx.URL, accept: str) -> Answers:
    """Yield candidate responses from the mirror to a PyPI request for `url`.

    Each candidate is either a complete page, or the URL of a file that the mirror may have. Raises
    msgspec.DecodeError.
    """
    if url.host == pypi_files():
        path = url.path.removesuffix(".metadata")
        for page in KINDS["pypi"].page_of(path):
            for file in await _files(source, page.rstrip("/"), path.rpartition("/")[2]):
                place, mark, query = file.url.partition("?")
                yield httpx.URL(place + url.path.removeprefix(path) + mark + query)
    elif asked := _LISTING.fullmatch(url.path) or _RELEASE.fullmatch(url.path):
        name = re.sub(r"[-_.]+", "-", asked[1]).lower()
        files = [_public(name, file) for file in await _files(source, name)]
        if asked.re is _RELEASE:
            if files := [file for file in files if _is_of(file, name, asked[2])]:
                yield Page(url, "application/json", await _release(source, name, asked[2], files))
        elif files and _JSON in accept:
            yield Page(
                url, _JSON, msgspec.json.encode({"meta": {"api-version": "1.0"}, "name": name, "files": files})
            )
        elif files:
            yield Page(url, "text/html", "\n".join(["<!DOCTYPE html>", *map(_link, files)]).encode())


async def _files(source: Source, name: str, only: str = "") -> list[_File]:
    """Return a package's files with their mirror URLs. If `only` is set, return just the files with that name."""
    if (page := await source.page(source.url.join(f"{name}/"), f"{_JSON}, text/html;q=0.1")) is None:
        return []
    base = str(page.url)
    if "json" in page.type:
        files = msgspec.json.decode(page.body, type=_Listing).files
    else:
        links = _Links(page.body.decode(errors="replace"))
        files, base = links.files, urljoin(base, links.base)
    return [replace(one, url=urljoin(base, one.url).partition("#")[0]) for one in files if only in ("", one.filename)]


def _public(name: str, file: _File) -> _File:
    """Return `file` with its mirror URL replaced by the equivalent PyPI URL.

    PyPI's file paths contain a hash. If the mirror's path lacks that hash, the result is PyPI's hashless URL for the
    file, which redirects to the real one.
    """
    wheel = re.search(r"-([^-]+)-[^-]+-[^-]+\.whl\Z", file.filename)
    by_hash = _BY_HASH.search(file.url.partition("?")[0])
    directory = by_hash[0] if by_hash else f"/{wheel[1] if wheel else 'source'}/{name[0]}/{name}/"
    return replace(file, url=f"https://{pypi_files()}/packages{directory}{quote(file.filename)}")


def _link(file: _File) -> str:
    digests = (f"#{kind}={file.hashes[kind]}" for kind in ("sha256", *file.hashes) if kind in file.hashes)
    named = {
        "href": file.url + next(digests, ""),
        "data-requires-python": file.requires_python,
        "data-yanked": "" if file.yanked is True else file.yanked or None,  # its value is the reason
        "data-upload-time": file.upload_time,
    }
    attributes = " ".join(f'{name}="{html.escape(value)}"' for name, value in named.items() if value is not None)
    return f"<a {attributes}>{html.escape(file.filename)}</a>"


def _is_of(file: _File, name: str, version: str) -> bool:
    """Return True if `file` belongs to `version`, treating versions such as 1.2 and 1.2.0 as equal."""
    own = _ENDING.sub("", file.filename[len(name) + 1 :])
    return len({re.sub(r"(\.0)+\Z", "", one.lower()) for one in (own, version)}) == 1


async def _release(source: Source, name: str, version: str, files: list[_File]) -> bytes:
    """Build PyPI's JSON page for a release.

    `requires_dist` is null if the mirror does not provide it. Poetry then reads the dependencies from a package file.
    """
    info: dict[str, Any] = {"name": name, "version": version, "summary": "", "requires_dist": None}
    info["requires_python"] = files[0].requires_python
    with suppress(Refused, msgspec.DecodeError):
        if page := await source.page(source.url.join(f"../pypi/{name}/{version}/json"), "application/json"):
            known = msgspec.json.decode(page.body, type=_Release).info
            info = {field: known.get(field, guess) for field, guess in info.items()}
    urls = [
        {
            "filename": file.filename,
            "url": file.url,
            "digests": file.hashes,
            "packagetype": "bdist_wheel" if file.filename.endswith(".whl") else "sdist",
            "yanked": bool(file.yanked),
        }
        for file in files
    ]
    return msgspec.json.encode({"info": info, "urls": urls})
