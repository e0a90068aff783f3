"""Forward a run's requests to the model server, within the run's budget."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextlib import aclosing

import h11
import httpx
import trio
from msgspec.structs import replace

from lending.gateway.billing import Billing, OutputRate
from lending.gateway.budget import Budget
from lending.gateway.client import failure_of_transport, parsed_proxy, proxy_for
from lending.gateway.connection import Connection, Refused
from lending.gateway.endings import Ending
from lending.gateway.error_pages import is_of_proxy, safe_body
from lending.gateway.failures import (
    REFUSES_ALL,
    REPAIR_S,
    blame_request,
    error_in,
    failure_of,
    is_too_long,
    sanitize_message,
)
from lending.gateway.keys import renewed
from lending.gateway.litellm import unwrapped
from lending.gateway.messages import Access, UpstreamError
from lending.gateway.meter import BYTES_PER_TOKEN, USUAL_IMAGE, Meter
from lending.gateway.model_server import KeyHeader, ModelServer
from lending.gateway.named_prices import NAME_A_PRICE
from lending.gateway.omissions import Omission
from lending.gateway.prices import MAX_NAME, Prices
from lending.gateway.progress import PendingRequest, Progress
from lending.gateway.requests import OnOmitted, Upstream, check_request
from lending.gateway.waits import Waits
from lending.protocol.common.task_events import Wait
from lending.protocol.costs.spending import NO_USAGE, Usage

MAX_REQUESTS = 8  # the maximum concurrent requests for each task that a process can run; further requests wait
MAX_ANSWER = 128 * 1024 * 1024
MAX_MODELS = 16  # the most models that are reported for one run
USED_UP = UpstreamError(reason="this task has used up its budget", limit=True)
OUT_OF_QUOTA = UpstreamError(reason="the borrower's daily quota is used up", limit=True, of_quota=True)

_ERROR = re.compile(rb'"error": ?[{"]|"type": ?"error"')  # in a model's text these quotes would be escaped
# the other headers would reveal the account
_HEADERS = (b"content-type", b"retry-after", b"retry-after-ms", b"x-should-retry")

_Note = Callable[[UpstreamError | Ending], None]


class Inference:
    """Serves the model requests of one run. `on_failed` is called once, when the run cannot continue."""

    def __init__(
        self,
        access: Access,
        budget: Budget,
        client: httpx.AsyncClient,
        on_failed: Callable[[UpstreamError], None],
        pace: OutputRate,
        on_wait: Callable[[Wait], None],
        key_header: KeyHeader,
        on_omitted: OnOmitted,
        under_way: trio.Semaphore,
        await_stop: Callable[[], Awaitable[None]],
    ) -> None:
        self.models: list[str] = []  # the models that the run has spent tokens on
        self.unreported: list[tuple[str, Usage]] = []  # usage per model that has not been reported to the node yet
        self._on_omitted = on_omitted
        self._await_stop = await_stop
        self.progress = Progress(access, on_failed)
        self.waits = Waits(on_wait)
        self._access = access
        self._budget = budget
        self._prices = Prices(access.url, access.prices)
        self._billing = Billing(self._prices, pace)
        self._server = ModelServer(client, key_header)
        self._under_way = under_way
        self._last_failed: Upstream | None = None

    @property
    def trouble(self) -> UpstreamError | None:
        """The error that would fail the run if it ended now, if any."""
        return self.progress.trouble

    async def diagnose(self) -> UpstreamError | None:
        """Return `trouble` for a run that has failed, after checking whether its request or the server is at fault.

        For example, llama.cpp answers an over-long input with status 500 every time.
        """
        trouble, request = self.trouble, self._last_failed
        if trouble and trouble.suspect_status and request and await self._server.is_healthy(request):
            return blame_request(trouble)
        return trouble

    async def serve(self, request: h11.Request, connection: Connection) -> None:
        """Answer one request. Raises Refused."""
        async with self._under_way:
            try:
                body = await connection.body()
                self._access = renewed(self._access)
                upstream = check_request(request, body, self._access, self._on_omitted)
            except Refused as refused:
                if refused.status != 404:  # a 404 is no failure: agents probe for optional features
                    self.progress.refused(str(refused))
                raise
            if self.progress.final:
                if self.progress.final.of_quota:
                    await self._await_stop()
                raise Refused(self.progress.final.reason)
            if upstream.most_tokens and (failure := self._lacks_price(upstream.model)):
                raise self._refusal(upstream, failure)
            async with connection.while_awaited():
                if not await self._budget.reserve(most := self._billing.most(upstream), self.waits.for_quota):
                    raise await self._refusal_at_limit(upstream)
                await self._forward(upstream, most, connection)

    def _begin(self, upstream: Upstream) -> PendingRequest:
        return self.progress.begin(
            offers_tools=upstream.offers_tools, model=upstream.model, is_embedding=upstream.is_embedding
        )

    def _refusal(self, upstream: Upstream, failure: UpstreamError) -> Refused:
        """Record an error that no retry can fix, and return the exception to raise.

        The error ends the run, unless the request was incidental to the agent's work, such as generating a session
        title (see `progress.py`).
        """
        asked = self._begin(upstream)
        self.progress.failed(asked, failure)
        if asked.is_work:
            self.progress.give_up(failure)
        return Refused(failure.reason)

    async def _refusal_at_limit(self, upstream: Upstream) -> Refused:
        """Like `_refusal`, for a spending limit.

        A program that has run out of quota continues later. It must be told to stop before it sees the error, which
        it would otherwise store as the outcome of a step, or answer with a fallback.
        """
        if self._access.takes_turns or not self._budget.is_out_of_quota:
            return self._refusal(upstream, USED_UP)
        self.progress.give_up(OUT_OF_QUOTA)
        await self._await_stop()
        return Refused(OUT_OF_QUOTA.reason)

    def _lacks_price(self, model: str) -> UpstreamError | None:
        """Return an error if `model` has no known price, and a spending limit in dollars requires one."""
        unknown = f"the lender has no price for the model {model[:MAX_NAME]!r}"
        if self._prices.of(model) is not None:
            return None
        self._on_omitted(Omission.PRICE, model)
        if self._budget.account.limits.need_a_price:
            return UpstreamError(
                reason=f"{unknown}, so the lender's dollar quota cannot be enforced",
                remedy=NAME_A_PRICE,
                retry_after_s=REPAIR_S,
            )
        if self._budget.limit.need_a_price:
            advice = f"use --max-tokens, or ask the lender to {NAME_A_PRICE}"
            return UpstreamError(reason=f"{unknown}, so --max-usd cannot be enforced; {advice}", of_task=True)
        return None

    async def _forward(self, upstream: Upstream, reserved: Usage, connection: Connection) -> None:
        began, cut, size = trio.current_time(), False, upstream.size
        as_text = size.text_bytes - size.audio_bytes * 9 // 10  # 1,000 bytes of audio are at most 32 tokens
        meter = Meter(as_text + size.images * USUAL_IMAGE * BYTES_PER_TOKEN, hide_usage=upstream.hide_usage)
        billed = bool(upstream.most_tokens)  # an interrupted request costs tokens, too
        asked = self._begin(upstream)
        failure: UpstreamError | None = None

        def note(result: UpstreamError | Ending) -> None:
            nonlocal failure
            if not upstream.most_tokens:  # ignore requests that only count tokens: they are optional
                return
            if isinstance(result, UpstreamError):
                self._last_failed = upstream if result.suspect_status else self._last_failed
                self.progress.failed(asked, failure := result)
            else:
                self.progress.answered(asked, result)

        answer, awaited = None, asked.is_work and bool(upstream.most_tokens)
        if awaited:
            self.waits.begin()
        try:
            async with aclosing(await self._server.send(upstream)) as answer:
                if answer.is_success:
                    await self._pass_answer(answer, upstream, meter, connection, note)
                else:
                    billed = False
                    await self._pass_error(answer, upstream, connection, note)
        except httpx.HTTPError as error:
            billed = billed and answer is not None
            trouble = failure_of_transport(error, self._access.url, upstream.key)
            if isinstance(error, httpx.ReadError | httpx.RemoteProtocolError) and not self._access.takes_turns:
                trouble = replace(trouble, suspect_status=200)  # a server may abort every response to this request
            note(trouble)
            raise Refused(trouble.reason, 502) from None
        except trio.Cancelled:
            cut = True
            raise
        finally:
            if awaited:
                self.waits.end(None if self.progress.final else failure)
            meter.finish()
            parts = self._billing.by_model(upstream, meter, trio.current_time() - began, cut=cut) if billed else []
            self._settle(reserved, [(model[:MAX_NAME], part) for model, part in parts])
            for name in meter.uncounted:
                self._on_omitted(Omission.TOKENS, name)
            if parts and meter.ending.reason and not (cut or meter.has_counts):
                self._on_omitted(Omission.COUNTS, upstream.model)
        await connection.end()

    def _settle(self, reserved: Usage, parts: list[tuple[str, Usage]]) -> None:
        self.models = [*dict.fromkeys((*self.models, *dict(parts)))][:MAX_MODELS]
        self.unreported += parts
        self._budget.settle(reserved, sum((part for _, part in parts), NO_USAGE))

    async def _pass_answer(
        self, answer: httpx.Response, upstream: Upstream, meter: Meter, connection: Connection, note: _Note
    ) -> None:
        def result() -> UpstreamError | Ending:
            return failure_of(200, unwrapped(meter.error), {}, upstream.key) if meter.error else meter.ending

        async def write(data: bytes) -> None:  # mask only errors: a local server's key may be a common word
            await connection.write(_without(upstream.key, data) if _ERROR.search(data) else data)

        meter.streamed = "text/event-stream" in answer.headers.get("content-type", "")
        await connection.begin(answer.status_code, _passed(answer))
        try:
            async for part in answer.aiter_bytes():
                if answer.num_bytes_downloaded > MAX_ANSWER:
                    raise httpx.ReadError("the response ended prematurely")
                self.waits.heard()
                await write(meter.feed(part))
            await write(meter.finish())
            # SDKs return a partial answer as if it were complete. For a coding agent, `Progress` fails the turn.
            if meter.is_incomplete and not self._access.takes_turns:
                raise httpx.ReadError("the stream ended before its last event")
        except trio.Cancelled:  # the agent had the last event, and did not wait for the end of the stream
            if meter.error or meter.ending.reason:
                note(result())
            raise
        note(result())

    async def _pass_error(
        self, answer: httpx.Response, upstream: Upstream, connection: Connection, note: _Note
    ) -> None:
        proxy = parsed_proxy(address) if (address := proxy_for(self._access.url)) else None
        if proxy is not None and is_of_proxy(answer.status_code, answer.headers.raw):
            raise httpx.ProxyError(f"the proxy returned HTTP {answer.status_code}")
        body = safe_body(proxy, answer.headers.get("content-type", ""), await answer.aread())
        error = error_in(body)
        failure = failure_of(answer.status_code, error, answer.headers, upstream.key)
        if failure.of_task and not is_too_long(error) and await self._refuses_everything(upstream):
            failure = replace(REFUSES_ALL, words=sanitize_message(error.get("message"), upstream.key))
        note(failure)
        if answer.status_code in (401, 403):  # such an answer quotes a part of the key
            raise Refused(failure.reason, answer.status_code)
        await connection.begin(answer.status_code, _passed(answer))
        await connection.write(_without(upstream.key, body))

    async def _refuses_everything(self, refused: Upstream) -> bool:
        """After the model server has rejected a request, return True if it also rejects a minimal test request.

        If it does, the problem is on the lender's side rather than in the agent's request.
        """
        is_work = self._access.takes_turns and refused.offers_tools and refused.most_tokens > 0
        return is_work and not self.progress.accepted and await self._server.refuses_smallest(refused)


def _without(key: str, data: bytes) -> bytes:
    return data.replace(key.encode(), b"***") if key else data


def _passed(answer: httpx.Response) -> list[tuple[bytes, bytes]]:
    return [(name, value) for name, value in answer.headers.raw if name.lower() in _HEADERS]
