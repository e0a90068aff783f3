"""Computes a request's maximum cost and its actual cost.

The server reports token counts for a complete response. For an interrupted response, the counts are estimated from
the text received, the cached fraction of the run's previous prompt, and the server's observed output rate.

Some servers give no breakdown of their counts by media type. It cannot be recovered, so the gateway charges the most
expensive one that fits the request and the response. A spending limit then still holds.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from lending.gateway.meter import MEDIA, Meter
from lending.gateway.prices import Prices, priced
from lending.gateway.requests import Upstream
from lending.gateway.reservations import IMAGE_TOKENS, UNSEEN_AUDIO_S, Size
from lending.protocol.costs.spending import MAX_TOKENS, NO_USAGE, Usage

TOKENS_PER_SECOND = 100  # the assumed top speed for output that the gateway cannot see, such as hidden reasoning
_AUDIO_COUNTS = ("input_audio_tokens", "input_video_tokens", "audio_seconds")


@dataclass(slots=True)
class OutputRate:
    """The highest output token rate observed in any complete response from a server."""

    tokens_per_s: float = 0


class Billing:
    """Computes the cost of each model request in one run."""

    def __init__(self, prices: Prices, pace: OutputRate) -> None:
        self._prices = prices
        self._pace = pace
        self._cached_share = 0.0

    def most(self, upstream: Upstream) -> Usage:
        """Return the worst-case usage to reserve for a request: maximum input and output, at the highest price."""
        if not upstream.most_tokens:
            return NO_USAGE
        prompt, price = upstream.size.prompt, self._prices.of(upstream.model, upstream.tier)
        fresh = Usage(prompt, min(MAX_TOKENS, upstream.size.answer))
        for_an_hour, for_12_hours = (prompt * (ttl in upstream.body) for ttl in (b'"1h"', b'"12h"'))
        written = priced(replace(fresh, cache_write_tokens=prompt), price, for_an_hour, None, for_12_hours)
        inputs = ("text", *MEDIA) if upstream.size.images or upstream.size.unseen else ("text",)
        timed = {"audio_seconds": max(upstream.size.audio_s, UNSEEN_AUDIO_S)} if upstream.size.audio_s else {}
        costs = (
            priced(
                fresh, price, kinds=timed | {f"input_{read}_tokens": prompt, f"output_{output}_tokens": MAX_TOKENS}
            )
            for read in inputs
            for output in ("text", *MEDIA, "reasoning")
            if output == "text" or getattr(price, f"output_{output}_mtok", None)
        )
        return max(written, *costs, key=lambda usage: usage.micro_usd)

    def by_model(self, upstream: Upstream, meter: Meter, took_s: float, *, cut: bool) -> list[tuple[str, Usage]]:
        """Return a request's usage as (model, usage) pairs.

        The requested model comes first. It is followed by any other models that the server consulted for this
        response, which the API reports as advisors.

        Set `cut` if the response was interrupted. The output that was generated but not received is then estimated.
        """
        unseen_s = took_s if cut and not (meter.ending.reason or meter.error) else 0
        usage = meter.usage(min(upstream.size.answer, int(unseen_s * self._pace.tokens_per_s)))
        if upstream.is_embedding:  # it has no output, and does not use the prompt cache
            usage = Usage(usage.input_tokens)
        elif not meter.has_counts:
            usage = replace(usage, cache_read_tokens=int(usage.input_tokens * self._cached_share))
        elif not unseen_s and usage.total:
            self._cached_share = usage.cache_read_tokens / usage.input_tokens
            pace = min(TOKENS_PER_SECOND, usage.output_tokens / max(took_s, 0.001))
            self._pace.tokens_per_s = max(self._pace.tokens_per_s, pace)
        price = self._prices.of(upstream.model, {**upstream.tier, **meter.tier})
        advice = [(model, priced(part, self._prices.of(model) or price)) for model, part in meter.advice]
        if not usage.total:
            return []
        own = _possible(usage - sum((part for _, part in advice), NO_USAGE))
        outputs = _possible_outputs(meter, own)
        guesses = (read | written for read in _possible_inputs(upstream.size, meter, own) for written in outputs)
        costs = (
            priced(own, price, meter.cached_for_an_hour, meter.kinds | guess, meter.cached_for_12_hours)
            for guess in guesses
        )
        return [(upstream.model, max(costs, key=lambda cost: cost.micro_usd)), *advice]


def _possible_inputs(size: Size, meter: Meter, usage: Usage) -> list[dict[str, int]]:
    """Return the ways to count the prompt's media that the server has not counted. The first is as text."""
    rest = usage.input_tokens - sum(meter.kinds.get(f"input_{kind}_tokens", 0) for kind in MEDIA)
    unknown = max(0, rest - meter.as_text.get("input_text_tokens", 0))
    guesses: list[dict[str, int]] = [{}]
    if size.audio_s and meter.kinds.keys().isdisjoint(_AUDIO_COUNTS):
        guesses.append({"input_audio_tokens": unknown, "audio_seconds": size.audio_s})
    if size.has_video and "input_video_tokens" not in meter.kinds:
        guesses.append({"input_video_tokens": unknown})
    if "input_image_tokens" not in meter.kinds and (most := rest if size.has_pages else size.images * IMAGE_TOKENS):
        guesses.append({"input_image_tokens": min(unknown, most)})
    return guesses


def _possible_outputs(meter: Meter, usage: Usage) -> list[dict[str, int]]:
    """Like `_possible_inputs`, for the media in the response."""
    rest = usage.output_tokens - sum(count for name, count in meter.kinds.items() if name.startswith("output_"))
    rest -= meter.as_text.get("output_text_tokens", 0) + meter.as_text.get("thought_tokens", 0)
    uncounted = {f"output_{kind}_tokens" for kind in meter.generated} - meter.kinds.keys()
    return [{}, *({name: max(0, rest)} for name in uncounted)]


def _possible(usage: Usage) -> Usage:
    """Limit the number of cached tokens to the number of input tokens.

    Some servers report more cached tokens than input tokens, and the price table rejects such counts.
    """
    from_cache = min(usage.cache_read_tokens, usage.input_tokens)
    to_cache = min(usage.cache_write_tokens, usage.input_tokens - from_cache)
    return replace(usage, cache_read_tokens=from_cache, cache_write_tokens=to_cache)
