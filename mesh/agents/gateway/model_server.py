"""Send a run's requests to the model server, and find out why it refuses one."""

from __future__ import annotations

from contextlib import aclosing

import httpx
import msgspec

from mesh.agents.gateway.apis import smallest_request
from mesh.agents.gateway.meter import as_object
from mesh.agents.gateway.requests import Upstream

_FOREIGN = b"invalid_encrypted_content"


class ModelServer:
    """The model server, as one run uses it. The methods raise `httpx.HTTPError`."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self._client = client
        self._foreign: set[int] = set()  # hashes of the encrypted reasoning that the server last refused
        self._probed = False

    async def send(self, upstream: Upstream) -> httpx.Response:
        """Return the answer as a stream, which the caller closes.

        OpenAI encrypts a model's reasoning for one organization, and refuses it in another. A conversation that has
        moved goes on without that reasoning. It keeps its messages and its tool calls.
        """
        answer = await self._post(upstream, self._without_foreign(upstream.body))
        if answer.status_code == 400 and _FOREIGN in await answer.aread():
            items = msgspec.json.decode(upstream.body).get("input")
            self._foreign = {_hash_of(item) for item in items} - {0} if isinstance(items, list) else set()
            if self._foreign:
                return await self._post(upstream, self._without_foreign(upstream.body))
        return answer

    async def refuses_smallest(self, refused: Upstream) -> bool:
        """Return True if the server also refuses a minimal request. Only a run's first call sends one."""
        if self._probed:
            return False
        self._probed = True
        body = msgspec.json.encode(smallest_request(refused.url, refused.model))
        async with aclosing(await self._post(refused, body)) as answer:
            return answer.status_code in (400, 422)

    async def _post(self, upstream: Upstream, body: bytes) -> httpx.Response:
        request = httpx.Request("POST", upstream.url, headers=upstream.headers, content=body)
        return await self._client.send(request, stream=True)

    def _without_foreign(self, encoded: bytes) -> bytes:
        if not self._foreign or not isinstance((body := msgspec.json.decode(encoded)).get("input"), list):
            return encoded
        body["input"] = [item for item in body["input"] if _hash_of(item) not in self._foreign]
        for item in map(as_object, body["input"]):
            if item.get("type") in ("message", "function_call", "custom_tool_call"):
                item.pop("id", None)  # with its id, the server demands the reasoning that led to an item
        return msgspec.json.encode(body)


def _hash_of(item: object) -> int:
    """Return the hash of an item of encrypted reasoning, or 0 for any other item."""
    fields = as_object(item)
    content = fields.get("encrypted_content")
    return hash(content) if fields.get("type") == "reasoning" and isinstance(content, str) else 0
