"""Serves requests for the public npm registry from a mirror. Only the tarball URLs differ."""

from __future__ import annotations

import re

import httpx
import msgspec

from lending.gateway.mirrors.names import NPM
from lending.gateway.mirrors.pages import Answers, Source
from lending.gateway.private.routes import KINDS, NPM_NAME, NPM_TARBALL

_PAGE = re.compile(rf"(?P<name>{NPM_NAME})(?:/(?P<version>[^/]+))?", re.ASCII)  # a version may be a tag
_TAGS = re.compile(rf"-/package/(?P<name>{NPM_NAME})/dist-tags", re.ASCII)

_Table = dict[str, msgspec.Raw]  # a page can be 100 MB, so only the parts that change are decoded


async def answers(source: Source, url: httpx.URL, accept: str) -> Answers:
    """Yield candidate responses from the mirror to an npm registry request for `url`.

    Each candidate is either a complete page, or the URL of a file that the mirror may have. Raises
    msgspec.DecodeError.
    """
    path = url.path[1:]
    if asked := NPM_TARBALL.fullmatch(path):
        yield source.url.join(path)
        if page := await source.page(_page_of(source, asked["name"]), KINDS["npm"].accept):
            version = _table(_table(page.body).get("versions")).get(asked["version"])
            if tarball := _table(_table(version).get("dist")).get("tarball"):
                yield page.url.join(msgspec.json.decode(tarball, type=str))
    elif asked := _TAGS.fullmatch(path):
        if page := await source.page(_page_of(source, asked["name"]), KINDS["npm"].accept):
            yield page._replace(type="application/json", body=bytes(_table(page.body).get("dist-tags", b"{}")))
    elif (asked := _PAGE.fullmatch(path)) and (page := await source.page(_page_of(source, asked["name"]), accept)):
        listing, name, wanted = _table(page.body), asked["name"], asked["version"]
        versions = {number: _public(name, number, one) for number, one in _table(listing.get("versions")).items()}
        if tagged := _table(listing.get("dist-tags")).get(wanted):
            wanted = msgspec.json.decode(tagged, type=str)
        if not wanted:
            yield page._replace(body=msgspec.json.encode({**listing, "versions": versions}))
        elif wanted in versions:  # not every mirror has a page for one version
            yield page._replace(type="application/json", body=msgspec.json.encode(versions[wanted]))


def _page_of(source: Source, name: str) -> httpx.URL:
    return source.url.join(name.replace("/", "%2f"))


def _table(text: bytes | msgspec.Raw | None) -> _Table:
    return {} if text is None else msgspec.json.decode(text, type=_Table)


def _public(name: str, number: str, text: msgspec.Raw) -> dict[str, object]:
    version, tarball = _table(text), f"https://{NPM}/{name}/-/{name.rpartition('/')[2]}-{number}.tgz"
    return {**version, "dist": {**_table(version.get("dist")), "tarball": tarball}}
