"""Sends a run's requests to the model server, and diagnoses or works around rejected requests."""

from __future__ import annotations

import math
import re
from contextlib import aclosing, suppress
from dataclasses import dataclass

import httpx
import msgspec
import socksio
import trio

from lending.gateway.apis import smallest_request
from lending.gateway.client import CONNECT_S
from lending.gateway.failures import error_in
from lending.gateway.meter import Meter, as_object
from lending.gateway.requests import Upstream
from lending.gateway.timeouts import LOCAL_SILENCE_S, is_local

PROBE_S = 30  # a server that takes longer to answer a minimal request is not healthy

_FOREIGN = b"invalid_encrypted_content"
_BETAS = b"anthropic-beta"
_UNKNOWN_BETAS = re.compile(r"Unexpected value\(s\) (.+) for the .?anthropic-beta|invalid beta flag")


@dataclass(slots=True)
class KeyHeader:
    """Records which HTTP header a pool's model server expects the API key in. The pool's runs share this object.

    `is_other` is true if the server requires the alternative header (`Upstream.other_headers`) rather than the
    default one.
    """

    is_other: bool = False


class ModelServer:
    """One run's client for the model server. The methods raise `httpx.HTTPError`."""

    def __init__(self, client: httpx.AsyncClient, key_header: KeyHeader | None = None) -> None:
        self._client = client
        self._key_header = key_header or KeyHeader()
        self._refused_betas: set[str] = set()
        self._foreign: set[int] = set()  # hashes of the encrypted reasoning that the server last refused
        self._probed = False

    async def send(self, upstream: Upstream) -> httpx.Response:
        """Send a request, and return the response as a stream that the caller must close.

        OpenAI rejects a request that contains encrypted reasoning from another organization. This happens after a
        conversation moves to another lender. The request is then resent without that reasoning. All messages and tool
        calls are kept.
        """
        answer = await self._post(upstream, self._without_foreign(upstream.body))
        if answer.status_code == 400 and _FOREIGN in await answer.aread():
            items = msgspec.json.decode(upstream.body).get("input")
            self._foreign = {_hash_of(item) for item in items} - {0} if isinstance(items, list) else set()
            if self._foreign:
                return await self._post(upstream, self._without_foreign(upstream.body))
        return answer

    async def refuses_smallest(self, refused: Upstream) -> bool:
        """Return True if the server also refuses a minimal request. Only one probe is sent per run."""
        if self._probed:
            return False
        self._probed = True
        async with aclosing(await self._post_smallest(refused)) as answer:
            return answer.status_code in (400, 422)

    async def is_healthy(self, failed: Upstream) -> bool:
        """Return True if the server answers a minimal request for the same model and path. This never raises."""
        with trio.move_on_after(PROBE_S), suppress(httpx.HTTPError):
            async with aclosing(await self._post_smallest(failed)) as answer:
                meter = Meter(0)  # some servers report errors with status 200
                meter.streamed = "text/event-stream" in answer.headers.get("content-type", "")
                meter.feed(await answer.aread())
                meter.finish()
                return answer.is_success and not meter.error
        return False

    async def _post_smallest(self, like: Upstream) -> httpx.Response:
        return await self._post(like, msgspec.json.encode(smallest_request(like.url, like.model)))

    async def _post(self, upstream: Upstream, body: bytes) -> httpx.Response:
        """Send a request. If the server rejects the API key, retry with the key in the alternative header."""
        if upstream.other_headers is None:
            return await self._post_with(upstream.headers, upstream.url, body)
        choices, is_other = (upstream.headers, upstream.other_headers), self._key_header.is_other
        first = await self._post_with(choices[is_other], upstream.url, body)
        if first.status_code not in (401, 403):
            return first
        await first.aread()
        second = await self._post_with(choices[not is_other], upstream.url, body)
        if second.status_code in (401, first.status_code):
            await second.aclose()
            return first
        if second.is_success:
            self._key_header.is_other = not is_other
        return second

    async def _post_with(self, headers: dict[bytes, bytes], url: str, body: bytes) -> httpx.Response:
        """Send a request, retrying without any beta flags that the server rejects.

        Bedrock does not say which flag it rejected, so the retry omits all of them.
        """
        wanted = headers.get(_BETAS, b"").decode("latin-1").replace(",", " ").split()
        others = {name: value for name, value in headers.items() if name != _BETAS}
        while True:
            betas = [beta for beta in wanted if beta not in self._refused_betas]
            listed = {_BETAS: ",".join(betas).encode("latin-1")} if betas else {}
            answer = await self._connect_and_send(httpx.Request("POST", url, headers=others | listed, content=body))
            if answer.status_code != 400 or not betas:
                return answer
            if not (unknown := _UNKNOWN_BETAS.search(str(error_in(await answer.aread()).get("message")))):
                return answer
            self._refused_betas.update([beta for beta in betas if beta in (unknown[1] or "")] or betas)

    async def _connect_and_send(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Add a timeout and error handling to the SOCKS handshake, because httpx provides neither."""

        async def trace(event: str, _: object) -> None:
            in_handshake = event.endswith("setup_socks5_connection.started")
            handshake.deadline = trio.current_time() + CONNECT_S if in_handshake else math.inf

        request.extensions["trace"] = trace
        if is_local(str(request.url)):
            request.extensions["timeout"] = {**self._client.timeout.as_dict(), "read": LOCAL_SILENCE_S}
        with trio.CancelScope() as handshake, suppress(socksio.SOCKSError):
            return await self._client.send(request, stream=True)
        raise httpx.ProxyError("the proxy's response is not valid SOCKS 5")

    def _without_foreign(self, encoded: bytes) -> bytes:
        if not self._foreign or not isinstance((body := msgspec.json.decode(encoded)).get("input"), list):
            return encoded
        body["input"] = [item for item in body["input"] if _hash_of(item) not in self._foreign]
        for item in map(as_object, body["input"]):
            if item.get("type") in ("message", "function_call", "custom_tool_call"):
                item.pop("id", None)  # if an item has an ID, the server requires the reasoning that led to it
        return msgspec.json.encode(body)


def _hash_of(item: object) -> int:
    """Return the hash of an item of encrypted reasoning, or 0 for any other item."""
    fields = as_object(item)
    content = fields.get("encrypted_content")
    return hash(content) if fields.get("type") == "reasoning" and isinstance(content, str) else 0
