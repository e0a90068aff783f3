"""Relays a run's requests to private package indexes, and to the lender's mirrors of public indexes.

The relay adds the lender's token to requests, and removes the token from responses.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing

import h11
import httpx
import msgspec

from lending.gateway.addresses import joined
from lending.gateway.connection import Connection, Refused
from lending.gateway.hosts import Proxy, path_of, target_of
from lending.gateway.messages import Access, PrivateIndex, UpstreamError
from lending.gateway.mirrors import npm, pypi
from lending.gateway.mirrors.names import intercepted_hosts
from lending.gateway.mirrors.pages import Mirror, Page
from lending.gateway.private.certificates import identity_for
from lending.gateway.private.index import MAX_REDIRECTS, Headers, Index, address_of, port_of, send
from lending.gateway.private.paths import restored, tokens_in
from lending.gateway.private.refusals import IndexRefusal, raise_refusal

LOGGER = logging.getLogger("zenmesh.gateway")

_ASKED = (b"accept", b"user-agent", b"if-none-match", b"if-modified-since")  # no header that could change the route
_ANSWERED = (
    *(b"content-type", b"content-length", b"content-range", b"accept-ranges"),
    *(b"cache-control", b"etag", b"last-modified", b"vary", b"location", b"retry-after"),
)

_NO_TOKEN = ". The lender's token is only sent for package pages and files"
_MIRRORS: dict[str, Mirror] = {"pypi": pypi.answers, "npm": npm.answers}


class Relay:
    """Relays one run's requests to package indexes. May raise OSError, ValueError and ZenmeshError."""

    def __init__(
        self,
        access: Access,
        proxy: Proxy,
        on_reached: Callable[[str], None],
        on_refusal: Callable[[UpstreamError], None] = lambda _: None,
    ) -> None:
        self._indexes = [Index(index, self._blank, proxy) for index in access.indexes]
        self._secrets: list[bytes] = []  # the longest first
        self._on_refusal = on_refusal
        self._proxy, self._on_reached = proxy, on_reached
        self._mirrors: dict[str, tuple[Mirror, Index]] = {}  # by each public HOST:PORT
        for kind, url in access.mirrors.items():
            private = (one for one in access.indexes if (one.kind, one.url.rstrip("/")) == (kind, url.rstrip("/")))
            index = Index(next(private, PrivateIndex(kind=kind, url=url, user=None, secret="")), self._blank, proxy)
            self._mirrors |= {f"{host}:443": (_MIRRORS[kind], index) for host in intercepted_hosts(kind)}
        self._servers = {address: httpx.URL(f"https://{address}") for address in self._mirrors}
        self._with_tokens = [str(httpx.URL(url)) for url in access.with_tokens]
        self._in_paths = {token.encode() for url in self._with_tokens for token in tokens_in(url)}
        named = [url for url in map(httpx.URL, self._with_tokens) if proxy.allows(url.host, port_of(url))]
        self._servers |= {address_of(url): url for url in named}
        self._servers |= {index.address: index.url for index in self._indexes}
        self._tls: ssl.SSLContext | None = None
        self.authority = b""  # the CA certificate that a sandbox must trust
        if hosts := frozenset(url.host for url in self._servers.values() if url.scheme == "https"):
            self._tls, self.authority = identity_for(hosts)

    def takes(self, request: h11.Request) -> bool:
        """Return True if a proxy request is for a host that the gateway intercepts."""
        server = self._servers.get(_address_in(request))
        return server is not None and (request.method == b"CONNECT" or server.scheme == "http")

    async def serve(self, request: h11.Request, outer: Connection) -> None:
        """Answer a plain HTTP request, or the single request inside a CONNECT tunnel. Raises Refused."""
        server = self._servers[_address_in(request)]
        if request.method == b"CONNECT":
            async with outer.tunnel(self._tls if server.scheme == "https" else None) as inner:
                await self._serve(await inner.request(), server, inner)
        else:
            path, version = path_of(target_of(request)[0]), request.http_version
            direct = h11.Request(method=request.method, target=path, headers=request.headers, http_version=version)
            await self._serve(direct, server, outer)

    async def _serve(self, request: h11.Request, server: httpx.URL, connection: Connection) -> None:
        # A token that the project itself sends is not masked.
        self._in_paths.difference_update(request.target.split(b"/"))
        self._renew_tokens()
        try:
            await self._answer(request, server, connection)
        except IndexRefusal as refusal:
            self._on_refusal(refusal.failure(request.target))
            raise
        except (httpx.HTTPError, httpx.InvalidURL, msgspec.DecodeError) as error:
            LOGGER.warning("the index for %s: %s", server, self._blank(repr(error).encode()).decode())
            raise Refused(
                "the index returned an incomplete response; see the lender's log for details", 502
            ) from None

    def _renew_tokens(self) -> None:
        indexes = {*self._indexes, *(index for _, index in self._mirrors.values())}
        for index in indexes:
            index.renew()
        self._secrets = sorted(self._in_paths.union(*(index.secrets for index in indexes)), key=len, reverse=True)

    async def _answer(self, request: h11.Request, server: httpx.URL, connection: Connection) -> None:
        if request.method not in (b"GET", b"HEAD"):
            raise Refused("access to this index is read-only", 403)
        try:
            url = httpx.URL(restored(str(server.copy_with(raw_path=request.target)), self._with_tokens))
        except (httpx.InvalidURL, ValueError):
            raise Refused("the request does not specify a path") from None
        if address_of(url) not in self._mirrors:
            await self._from_index(request, url, connection)
        elif not await self._from_mirror(request, url, connection):
            if not self._proxy.allows(url.host, 443):
                raise Refused("not found on the lender's mirror", 404)
            await self._from_index(request, url, connection)

    async def _from_mirror(self, request: h11.Request, url: httpx.URL, connection: Connection) -> bool:
        """Answer a request for a public index from the lender's mirror.

        Return False if the mirror lacks the resource.
        """
        mirror, index = self._mirrors[address_of(url)]
        self._on_reached(index.address)
        accept = dict(request.headers).get(b"accept", b"*/*").decode("ascii", "ignore")
        async with aclosing(mirror(index, url, accept)) as answers:
            async for found in answers:
                if isinstance(found, Page):
                    await self._send_page(request, found, connection)
                    return True
                if await self._send_file(request, index, found, connection):
                    return True
        return False

    async def _send_page(self, request: h11.Request, page: Page, connection: Connection) -> None:
        headers = {b"content-type": self._blank(page.type.encode()), b"content-length": b"%d" % len(page.body)}
        await connection.begin(200, headers.items())
        if request.method == b"GET":
            await connection.write(self._blank(page.body))
        await connection.end()

    async def _send_file(self, request: h11.Request, index: Index, url: httpx.URL, connection: Connection) -> bool:
        """Send the agent the mirror's file at `url`. Return False if there is no such file."""
        headers = [*_passed(request, in_parts=url.path.endswith(".whl")), *index.login]
        for _ in range(MAX_REDIRECTS):
            if not index.is_here(url):
                await self._refer(request, url, connection)
                return True
            async with aclosing(await send(request.method.decode(), url, headers)) as answer:
                raise_refusal(answer)
                if answer.status_code == httpx.codes.NOT_FOUND:
                    return False
                if not answer.has_redirect_location:
                    await self._pass_on(answer, connection)
                    return True
            url = url.join(answer.headers["location"])
        raise Refused("too many redirects from the lender's mirror", 502)

    async def _refer(self, request: h11.Request, url: httpx.URL, connection: Connection) -> None:
        """Handle a request for a file that a mirror stores on another host. That host must be in `allow_hosts`.

        The agent is normally redirected to `url`. If the gateway intercepts that host too, a redirect would loop, so
        the gateway fetches the file itself.
        """
        if address_of(url) in self._mirrors:  # a redirect would loop back to this mirror
            self._proxy.demand(url.host, 443)
            await self._from_index(request, url, connection)
        else:
            await connection.begin(302, [(b"location", self._blank(str(url).encode())), (b"content-length", b"0")])
            await connection.end()

    async def _from_index(self, request: h11.Request, url: httpx.URL, connection: Connection) -> None:
        """Forward a request to its host, adding the token if the request is for a package."""
        self._on_reached(address_of(url))
        indexes = [index for index in self._indexes if index.address == address_of(url)]
        is_wheel = url.path.endswith(".whl") and not any(index.is_page(url) for index in indexes)
        headers, owner = _passed(request, in_parts=is_wheel), None
        for index in sorted(indexes, key=lambda one: -one.closeness(url)):
            if allowed := await index.allowed(url, self._indexes):
                url, headers, owner = allowed, [*headers, *index.login], index
                break
        async with aclosing(await send(request.method.decode(), url, headers)) as answer:
            if owner:
                raise_refusal(answer)
            # The client follows the redirect; other hosts never receive the token.
            if owner and answer.has_redirect_location:
                owner.note(url, answer.headers["location"])
            await self._pass_on(answer, connection, _NO_TOKEN if indexes and not owner else "")

    async def _pass_on(self, answer: httpx.Response, connection: Connection, hint: str = "") -> None:
        if answer.is_error:  # its text may quote the request, in any form
            status = {401: 403}.get(answer.status_code, answer.status_code)  # pip would prompt for a password on 401
            raise Refused(f"the index returned HTTP {answer.status_code}{hint}", status)
        await connection.begin(answer.status_code, self._headers_of(answer))
        async for part in self._blanked(answer.aiter_bytes()):
            await connection.write(part)
        await connection.end()

    def _headers_of(self, answer: httpx.Response) -> Headers:
        # The body is forwarded decompressed.
        stale = [b"content-length"] if "content-encoding" in answer.headers else []
        lower = ((name.lower(), value) for name, value in answer.headers.raw)
        return [(name, self._blank(value)) for name, value in lower if name in _ANSWERED and name not in stale]

    def _blank(self, data: bytes) -> bytes:
        """Mask every token in `data`. Some indexes include the token in their links."""
        for secret in self._secrets:
            data = data.replace(secret, b"x" * len(secret))
        return data

    async def _blanked(self, parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        held = b""  # withheld because it may be the start of a token
        async for part in parts:
            data = self._blank(held + part)
            cut = max(0, len(data) - max(map(len, self._secrets), default=0))
            held = data[cut:]
            if cut:
                yield data[:cut]
        if held:
            yield held


def _address_in(tunnel: h11.Request) -> str:
    """Return a request's HOST:PORT, parsed exactly as the proxy parses it. Raises Refused.

    Any difference in parsing would let an alternative spelling of the host bypass interception.
    """
    _, host, port = target_of(tunnel)
    return joined(host, port)


def _passed(request: h11.Request, *, in_parts: bool) -> Headers:
    """Return the request headers to forward to the package index.

    The Range header is forwarded only if `in_parts` is true. The gateway masks tokens in the index's pages, and an
    agent could bypass the masking by requesting a page a few bytes at a time.
    """
    return [(name, value) for name, value in request.headers if name in _ASKED or (in_parts and name == b"range")]
