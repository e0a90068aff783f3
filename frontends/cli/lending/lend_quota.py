"""Sets the default quota of a pool for `zenmesh lend`, and describes quotas and missing prices."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from lending.gateway.named_prices import named_price
from lending.gateway.price_table import use_table
from lending.protocol.costs.spending import dollars, micro_usd
from lending.protocol.effects.agent_io import TOKENS_PER_DAY, USD_PER_DAY, Pool
from wire.errors import UsageError

DEFAULT_QUOTA = {"usd_per_day": USD_PER_DAY, "unpriced_quota": TOKENS_PER_DAY}

_NAMED = ("usd_per_day", "tokens_per_day")
_GIVE_A_MODEL = ("preset", "model_api", "model_url")


def with_quota(table: dict[str, Any], before: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the pool's config.toml `table` with the default quota added or removed.

    The default quota is added when a pool first gets a model, unless the pool has an explicit limit. It is removed
    when the user sets an explicit limit, or when the pool no longer has a model.
    """
    had_model, has_model = (any(map(one.get, _GIVE_A_MODEL)) for one in (before, table))
    has_default = all(before.get(name) == value for name, value in DEFAULT_QUOTA.items())
    if has_default and (not has_model or given.keys() & _NAMED):
        return {name: value for name, value in table.items() if name not in DEFAULT_QUOTA or name in given}
    return table | DEFAULT_QUOTA if has_model and not had_model and not table.keys() & _NAMED else table


def quota_text(pool: Pool) -> str:
    limits = [dollars(micro_usd(pool.usd_per_day))] * bool(pool.usd_per_day)
    limits += [f"{pool.tokens_per_day:,} tokens"] * bool(pool.tokens_per_day)
    text = f"{' and '.join(limits)} per borrower per day" if limits else "no limit"
    unpriced = pool.unpriced_quota
    return f"{text}; {unpriced:,} tokens for models with no known price" if unpriced else text


def default_quota_notice(pool: Pool, before: Mapping[str, Any], given: Mapping[str, Any]) -> Iterator[str]:
    """Yield a notice if `with_quota` has just given `pool` the default quota. The CLI prints the quota instead."""
    if pool.usd_per_day and "usd_per_day" not in {**before, **given}:
        yield (
            f"{pool.type} has the default quota of {quota_text(pool)}. To change it, pass usd_per_day or"
            " tokens_per_day to lend(); 0 means no limit"
        )


def price_warnings(pool: Pool) -> Iterator[str]:
    """Yield a warning for each model that has no price. Raises UsageError if the gateway would refuse the model."""
    for model in unpriced_models(pool) if pool.usd_per_day else ():
        remedy = (
            "download newer prices with `zenmesh lent update`, or specify dollars per million tokens with --price"
            f" {model}=INPUT,OUTPUT,CACHE_READ,CACHE_WRITE"
        )
        if not pool.unpriced_quota:
            raise UsageError(f"--usd-per-day: no price is known for the model {model}; {remedy}")
        yield f"no price is known for {model}, so its quota is measured in tokens; to measure it in dollars, {remedy}"


def unpriced_models(pool: Pool) -> list[str]:
    if not pool.models:
        return []
    use_table(pool.price_table)
    from lending.gateway.prices import Prices  # slow to load

    prices = Prices(pool.model_url, pool.prices)
    return [model for model in pool.models if prices.of(model) is None]


def cache_warnings(prices: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each model price that does not specify rates for cached tokens.

    The warning states the rates that zenmesh will assume. They have a large effect on the cost, because most of an
    agent's input is read from the cache.
    """
    for price in (named_price(text) for text in prices if text.rpartition("=")[2].count(",") == 1):
        if price.input:
            yield (
                f"{price.model} is assumed to cost ${price.cache_read.normalize():f} per million tokens for cache"
                f" reads and ${price.cache_write.normalize():f} for cache writes"
                f" (${price.cache_write_1h.normalize():f} for the one-hour cache). If your vendor charges different"
                " rates, use --price"
                f" {price.model}={price.input},{price.output},CACHE_READ,CACHE_WRITE,CACHE_WRITE_1H"
            )
