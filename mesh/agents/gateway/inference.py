"""Pass the requests of one run to the model server, within its budget.

Agents cannot be trusted to report that their model failed: some call it a success, others try again for minutes.
So the gateway keeps the run's trouble itself. A retry that succeeds clears it. Trouble that will not pass
soon ends the run, and the task can go to another lender.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import aclosing

import h11
import httpx
import trio

from mesh.agents.gateway.budget import Budget
from mesh.agents.gateway.connection import Connection, Refused
from mesh.agents.gateway.failures import BAD_KEY, CUT, UNREACHABLE, error_in, trouble_of
from mesh.agents.gateway.messages import Access, Trouble
from mesh.agents.gateway.meter import Meter
from mesh.agents.gateway.requests import Upstream, check_request

MAX_REQUESTS = 8  # under way for one run; more wait
MAX_ANSWER = 128 * 1024 * 1024
MAX_FAILURES = 5  # one after the other, before the run ends
PATIENCE_S = 30  # the run also ends if the server asks for a longer pause

_ERROR = re.compile(rb'"error": ?[{"]|"type": ?"error"')  # in a model's text these quotes would be escaped
_HEADERS = (b"content-type", b"retry-after", b"retry-after-ms", b"x-should-retry")  # others name the account


class Inference:
    """The model of one run. `on_failed` is called once, when the run cannot go on."""

    def __init__(
        self, access: Access, budget: Budget, client: httpx.AsyncClient, on_failed: Callable[[Trouble], None]
    ) -> None:
        self.trouble: Trouble | None = None
        self._access = access
        self._budget = budget
        self._client = client
        self._on_failed = on_failed
        self._under_way = trio.Semaphore(MAX_REQUESTS)
        self._failures = 0
        self._failed_at = float("-inf")
        self._failed_bytes = 0  # of the largest request that failed
        self._final: Trouble | None = None

    async def serve(self, request: h11.Request, connection: Connection) -> None:
        """Answer one request. Raises Refused."""
        async with self._under_way:
            upstream = check_request(request, await connection.body(), self._access)
            if self._final:
                raise Refused(self._final.reason)
            if not await self._budget.reserve(upstream.most_tokens):
                reason = "the tokens that this task may spend are used up"
                self._give_up(Trouble(reason=reason, limit=True))
                raise Refused(reason)
            await self._forward(upstream, connection)

    async def _forward(self, upstream: Upstream, connection: Connection) -> None:
        began, cut_after_s = trio.current_time(), 0.0
        meter = Meter(len(upstream.body), hide_usage=upstream.hide_usage)
        billed = bool(upstream.most_tokens)  # a request that is cut costs tokens, too
        request = httpx.Request("POST", upstream.url, headers=upstream.headers, content=upstream.body)

        def note(trouble: Trouble | None) -> None:
            if upstream.most_tokens:  # many servers cannot count tokens, and agents do without
                self._note(trouble, began, len(upstream.body))

        try:
            async with aclosing(await self._client.send(request, stream=True)) as answer:
                if answer.is_success:
                    await self._pass_answer(answer, meter, connection, note)
                else:
                    billed = False
                    await self._pass_error(answer, connection, note)
        except httpx.HTTPError as error:
            unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.ProxyError)
            billed = billed and not unsent
            note(trouble := UNREACHABLE if unsent else CUT)
            raise Refused(trouble.reason, 502) from None
        except trio.Cancelled:
            cut_after_s = trio.current_time() - began
            raise
        finally:
            meter.finish()
            self._budget.settle(upstream.most_tokens, *(meter.tokens(cut_after_s) if billed else (0, 0)))
        await connection.end()

    async def _pass_answer(
        self, answer: httpx.Response, meter: Meter, connection: Connection, note: Callable[[Trouble | None], None]
    ) -> None:
        async def write(data: bytes) -> None:  # only errors: the key of a local server may be a common word
            await connection.write(self._without_key(data) if _ERROR.search(data) else data)

        meter.streamed = "text/event-stream" in answer.headers.get("content-type", "")
        await connection.begin(answer.status_code, _passed(answer))
        try:
            async for part in answer.aiter_bytes():
                if answer.num_bytes_downloaded > MAX_ANSWER:
                    raise httpx.ReadError("the answer does not end")
                await write(meter.feed(part))
            await write(meter.finish())
        except trio.Cancelled:  # the agent had the last event, and did not wait for the end of the stream
            note(trouble_of(200, meter.error, {}))
            raise
        note(trouble_of(200, meter.error, {}))

    async def _pass_error(
        self, answer: httpx.Response, connection: Connection, note: Callable[[Trouble | None], None]
    ) -> None:
        body = await answer.aread()
        if trouble := trouble_of(answer.status_code, error_in(body), answer.headers):
            note(trouble)
        if trouble is BAD_KEY:  # such an answer quotes a part of the key
            raise Refused(trouble.reason, answer.status_code)
        await connection.begin(answer.status_code, _passed(answer))
        await connection.write(self._without_key(body))

    def _without_key(self, data: bytes) -> bytes:
        return data.replace(self._access.key.encode(), b"***") if self._access.key else data

    def _note(self, trouble: Trouble | None, began: float, size: int) -> None:
        """Agents ask for titles and the like beside their work, and such a success mends nothing. Sizes tell them
        apart: a retry is about as large as the request that failed, and the work is much larger than a title."""
        if self._final:
            return
        is_later = began > self._failed_at
        if trouble is None:
            self._failures = 0
            if size >= self._failed_bytes * (0.9 if is_later else 2):
                self.trouble, self._failed_bytes = None, 0
            return
        self.trouble, self._failed_at = trouble, trio.current_time()
        self._failed_bytes = max(size, self._failed_bytes)
        self._failures += is_later
        if self._failures >= MAX_FAILURES or trouble.retry_after_s > PATIENCE_S:
            self._give_up(trouble)

    def _give_up(self, trouble: Trouble) -> None:
        if not self._final:
            self.trouble = self._final = trouble
            self._on_failed(trouble)


def _passed(answer: httpx.Response) -> list[tuple[bytes, bytes]]:
    return [(name, value) for name, value in answer.headers.raw if name.lower() in _HEADERS]
