"""Looks up a model's price: first in the lender's configured prices, then in the `genai-prices` table.

The table is slow to load and uses a lot of memory, so the node never imports this module. The automatic updater of
`genai-prices` is not enabled.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache

from genai_prices import types as table
from genai_prices.data_snapshot import get_snapshot
from msgspec.structs import replace

from lending.gateway.addresses import is_bedrock
from lending.gateway.meter import MEDIA
from lending.gateway.named_prices import ANY_MODEL, named_price
from lending.protocol.costs.spending import MAX_TOKENS, USD, Usage

MAX_NAME = 200  # characters of a model's name

# These vendors' models cannot be self-hosted, so an unknown server that offers one must be a proxy for the vendor.
# Other models may run locally for free.
_CLOSED_VENDORS = ("anthropic", "openai", "google")
_OPEN_MODELS = re.compile(r"gpt-oss|gemma")
# Affixes of model names: Anthropic's context window, OpenRouter's routes, and Google's "models/" prefix.
_AFFIXES = re.compile(r"^models/|\[1m\]$|(:(nitro|floor|exacto|online|thinking|extended))+$")

Price = table.ModelPrice


class Prices:
    """Looks up model prices for the model server at `url`.

    `named` lists the prices that the lender has configured, in the format that `named_price` parses.
    """

    def __init__(self, url: str, named: Iterable[str] = ()) -> None:
        seller = next((one.id for one in get_snapshot().providers if re.match(one.api_pattern, url)), "")
        self._sellers = ("aws", "") if not seller and is_bedrock(url) else (seller,)  # the table lacks Bedrock Mantle
        self._named = {
            one.model.removesuffix("[1m]"): Price(
                input_mtok=one.input,
                output_mtok=one.output,
                cache_read_mtok=one.cache_read,
                cache_write_mtok=one.cache_write,
                cache_write_1h_mtok=one.cache_write_1h,
            )
            for one in map(named_price, named)
        }

    def of(self, model: str, tier: Mapping[str, str] | None = None) -> Price | None:
        """Return the current price of `model`, or None if it is unknown."""
        names = (model, _AFFIXES.sub("", model)) if len(model) <= MAX_NAME else ()
        if named := [self._named[name] for name in (*names, ANY_MODEL) if name in self._named]:
            return named[0]
        found = (_listed(seller, name.lower()) for seller in self._sellers for name in names)
        listed = next(filter(None, found), None)
        return None if listed is None else listed.get_prices(datetime.now(UTC), dict(tier or {}))


def priced(
    usage: Usage,
    price: Price | None,
    cached_for_an_hour: int = 0,
    kinds: Mapping[str, int] | None = None,
    cached_for_12_hours: int = 0,
) -> Usage:
    """Return a copy of `usage` with its cost calculated from `price`.

    Separate rates apply to long prompts, and to the `kinds` of tokens that `Meter` counts, such as audio input.
    """
    if price is None:
        return usage
    tokens = table.Usage(
        input_tokens=usage.input_tokens,
        output_tokens=usage.output_tokens,
        cache_read_tokens=usage.cache_read_tokens,
        cache_write_tokens=usage.cache_write_tokens,
        cache_write_1h_tokens=min(cached_for_an_hour, usage.cache_write_tokens),
        **_parts_of(usage, kinds or {}),
    )
    dollars = price.calc_price(tokens)["total_price"]
    if twice := min(cached_for_12_hours, usage.cache_write_tokens):  # the table lacks this rate: twice the usual one
        all_written = table.Usage(input_tokens=usage.input_tokens, cache_write_tokens=usage.input_tokens)
        dollars += price.calc_price(all_written)["input_price"] * twice / usage.input_tokens
    cost = math.ceil(dollars * USD)
    return replace(usage, priced_tokens=min(MAX_TOKENS, usage.total), micro_usd=min(MAX_TOKENS, cost))


def _parts_of(usage: Usage, kinds: Mapping[str, int]) -> dict[str, int]:
    """Limit the counts in `kinds` so that they fit within `usage`, because the price table rejects any others.

    Media input counts as cached only if the server says so, or if it exceeds the uncached input.
    """
    parts: dict[str, int] = {}
    cached, output = usage.cache_read_tokens, usage.output_tokens
    fresh = usage.input_tokens - cached - usage.cache_write_tokens
    for kind in MEDIA:
        read, reread = f"input_{kind}_tokens", f"cache_{kind}_read_tokens"
        if count := min(kinds.get(read, 0), fresh + cached):
            parts[read], parts[reread] = count, min(count, cached, max(kinds.get(reread, 0), count - fresh))
            fresh, cached = fresh - count + parts[reread], cached - parts[reread]
    for name in (f"output_{kind}_tokens" for kind in (*MEDIA, "reasoning", "citation")):
        if count := min(kinds.get(name, 0), output):
            parts[name], output = count, output - count
    if seconds := kinds.get("audio_seconds"):
        parts |= {"audio_seconds": seconds, "input_audio_seconds": seconds}
    return parts


@lru_cache(maxsize=256)
def _listed(seller: str, model: str) -> table.ModelInfo | None:
    providers = get_snapshot().providers
    if not seller and _OPEN_MODELS.search(model):
        return None
    sellers, name = ((seller,), model) if seller else (_CLOSED_VENDORS, model.rpartition("/")[2])
    found = (one.find_model(name, all_providers=providers) for one in providers if one.id in sellers)
    return next(filter(None, found), None)
