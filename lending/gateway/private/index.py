"""The gateway's client for one of the lender's package indexes."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from itertools import product
from urllib.parse import quote, unquote

import httpx
import trio

from lending.gateway import egress
from lending.gateway.addresses import joined
from lending.gateway.connection import Refused
from lending.gateway.error_pages import is_of_proxy
from lending.gateway.hosts import Proxy
from lending.gateway.messages import PrivateIndex
from lending.gateway.mirrors.pages import Page
from lending.gateway.private.refusals import IndexRefusal, raise_refusal
from lending.gateway.private.routes import KINDS, file_of
from lending.gateway.private.tokens import IndexToken

MAX_PAGE = 128 << 20  # bytes of a page that the gateway reads; npm allows 100 MB
MAX_FILES = 200_000  # the number of files remembered per index and run
MAX_REDIRECTS = 5
MAX_CONCURRENT_PAGES = 4

Headers = list[tuple[bytes, bytes]]


class Index:
    """A client for one package index. It tracks the files that the index's pages have linked to during this run.

    If the index has no token, its pages may redirect to any host that `proxy` allows. If the index has a token,
    redirects to other hosts are not followed, because those hosts could then control where the token is sent.
    """

    def __init__(self, index: PrivateIndex, blank: Callable[[bytes], bytes], proxy: Proxy) -> None:
        self.url = httpx.URL(index.url.rstrip("/") + "/")
        self.address = address_of(self.url)
        egress.package_client(self.url)  # surface invalid TLS or proxy settings when the run opens
        self.login: Headers = []
        self.secrets: set[bytes] = set()  # every encoding of every token used so far
        self._token = IndexToken(index.kind, index.url, index.file)
        if index.secret:
            self._log_in(index)
        self._kind, self._blank, self._proxy = KINDS[index.kind], blank, proxy
        # Request targets, keyed by their masked and unquoted form, since clients differ in how they quote URLs.
        self._files: dict[str, str] = {}
        self._reading = trio.CapacityLimiter(MAX_CONCURRENT_PAGES)

    def renew(self) -> None:
        """Reload the token.

        If the token file is unreadable (e.g., while being rewritten), keep the previous token.
        """
        if self._token.file:
            with suppress(ValueError):
                self._log_in(self._token.read())

    def _log_in(self, index: PrivateIndex) -> None:
        user = "__token__" if index.user is None else index.user
        basic = base64.b64encode(f"{user}:{index.secret}".encode())
        is_bearer = index.kind == "npm" and index.user is None
        self.login = [(b"authorization", b"Bearer " + index.secret.encode() if is_bearer else b"Basic " + basic)]
        self.secrets |= {basic, index.secret.encode(), quote(index.secret, safe="").encode()}

    def closeness(self, url: httpx.URL) -> int:
        """Measure how closely `url` matches this index.

        If `url` is under the index's base path, return the length of the base path. Otherwise, return 0.
        """
        return len(self.url.raw_path) * url.raw_path.startswith(self.url.raw_path)

    def is_page(self, url: httpx.URL) -> bool:
        """Return True if `url`, which must be on this index's host, is a package page."""
        return self._matches(self._kind.page, url)

    def is_here(self, url: httpx.URL) -> bool:
        """Return True if `url` has the same scheme, host and port as this index."""
        return address_of(url) == self.address and url.scheme == self.url.scheme

    def _matches(self, pattern: re.Pattern[str] | None, url: httpx.URL) -> bool:
        return bool(pattern and (base := self.closeness(url)) and pattern.fullmatch(url.raw_path.decode(), base))

    async def allowed(self, url: httpx.URL, indexes: Sequence[Index]) -> httpx.URL | None:
        """Check whether this index's token may be sent for `url`. Return the URL to request if so, and None if not.

        The token may be sent only for package pages, and for files that a package page links to. The link may also be
        on a page of another index in `indexes`, because one index can list files that are stored in another.
        """
        if self.is_page(url) or self._matches(self._kind.file, url):
            return url
        file = file_of(target := url.raw_path.decode())
        name = unquote(self._blank(file.encode()))
        others = [one for one in indexes if one._kind is self._kind and one.address != self.address]
        sources = [self, *others] if self.closeness(url) else [self]
        failure: Refused | None = None
        for index, page in product(sources, self._kind.page_of(file.partition("?")[0])):
            try:
                if name not in self._files and (found := await index.page(index.url.join(page), self._kind.accept)):
                    for link in self._kind.links(found.body):
                        self.note(found.url, link)
            except IndexRefusal as refusal:  # a public file elsewhere on its host may only look like a package
                if self.closeness(url) or refusal.is_of_login:
                    failure = failure or refusal
            except Refused as refused:  # a host that serves only files may fail a page request
                failure = failure or refused
        if name not in self._files:
            if failure:
                raise failure
            return None
        path, mark, query = self._files[name].partition("?")
        return self.url.copy_with(raw_path=(path + ".metadata" * (file != target) + mark + query).encode())

    def note(self, page: httpx.URL, link: str) -> httpx.URL | None:
        """Record that the package page `page` contains `link`, which allows the token to be sent for that link.

        Return the link's absolute URL, or None if the link is rejected. The link must point to this index's host. If
        `page` is on a different host, the link must also start with this index's base URL.
        """
        with suppress(httpx.InvalidURL, ValueError):
            if self.is_here(url := page.join(link)) and (address_of(page) == self.address or self.closeness(url)):
                if len(self._files) >= MAX_FILES:
                    self._files.clear()
                file = file_of(url.raw_path.decode())
                self._files[unquote(self._blank(file.encode()))] = file
                return self.url.copy_with(raw_path=url.raw_path)
        return None

    async def page(self, url: httpx.URL, accept: str) -> Page | None:
        """Fetch the index page at `url`, or return None if it does not exist. Raises Refused and httpx.HTTPError."""
        headers = [*self.login, (b"accept", accept.encode()), (b"accept-encoding", b"gzip")]
        for _ in range(MAX_REDIRECTS):
            body = bytearray()
            async with self._reading, aclosing(await send("GET", url, headers)) as answer:
                async for part in answer.aiter_bytes():
                    body += part
                    if len(body) > MAX_PAGE:
                        raise Refused(f"the package page exceeds the limit of {MAX_PAGE >> 20} MiB", 502)
            if answer.is_server_error or answer.status_code == httpx.codes.TOO_MANY_REQUESTS:
                raise Refused(f"the index returned HTTP {answer.status_code}", 502)  # clients try again
            if not (answer.has_redirect_location and (moved := self._moved(url, answer.headers["location"]))):
                break
            url = moved
        raise_refusal(answer)
        return Page(url, answer.headers.get("content-type", ""), bytes(body)) if answer.is_success else None

    def _moved(self, page: httpx.URL, location: str) -> httpx.URL | None:
        """Return the target of a page's redirect, or None if it must not be followed. Raises Refused."""
        if self.login or self.is_here(url := page.join(location)):
            return self.note(page, location)
        self._proxy.demand(url.host, port_of(url))
        return url


def address_of(url: httpx.URL) -> str:
    """Return HOST:PORT in the form used by a CONNECT request."""
    return joined(url.host, port_of(url))


def port_of(url: httpx.URL) -> int:
    """Return a URL's port, or the default port for its scheme."""
    return url.port or (443 if url.scheme == "https" else 80)


async def send(method: str, url: httpx.URL, headers: Headers) -> httpx.Response:
    """Send one request. Raises Refused and httpx.HTTPError.

    The request is built without the HTTP client, which would add cookies from earlier responses.
    """
    request = httpx.Request(method, url, headers={b"accept-encoding": b"identity", **dict(headers)})
    answer = await egress.package_client(url).send(request, stream=True)
    if is_of_proxy(answer.status_code, answer.headers.raw):  # the index has not seen the request
        await answer.aclose()
        raise egress.refusal(answer.status_code, address_of(url))
    return answer
