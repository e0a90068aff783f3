"""Parse the model prices that a lender configures."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import NamedTuple

ANY_MODEL = "*"
PRICE_FORM = (
    "MODEL=INPUT,OUTPUT[,CACHE_READ[,CACHE_WRITE[,CACHE_WRITE_1H]]] in dollars per million tokens, such as"
    " my-model=0.5,2"
)
NAME_A_PRICE = "run `zenmesh lent update`, or `zenmesh lend TYPE --price MODEL=INPUT,OUTPUT,CACHE_READ,CACHE_WRITE`"

# The prices of a cache read and a cache write, as multiples of the input price, for current model families.
_CACHE_RATES = {r"claude|gpt-(5\.[6-9]|[6-9]|[12]\d)": ("0.1", "1.25"), r"gpt-5|gemini": ("0.1", "1")}
_HOUR_RATE = 2  # the multiple for a write to the one-hour cache, which only Anthropic's API has
_PRICE = re.compile(r"(\S{1,200})=((?:\d{1,6}(?:\.\d{1,9})?(?:, ?(?=\d)|\Z)){2,5})", re.ASCII)


class NamedPrice(NamedTuple):
    """A model's prices, in dollars per million tokens."""

    model: str
    input: Decimal
    output: Decimal
    cache_read: Decimal
    cache_write: Decimal
    given_for_1h: Decimal | None = None

    @property
    def cache_write_1h(self) -> Decimal:
        """The price of a write to the one-hour cache."""
        if self.given_for_1h is not None:
            return self.given_for_1h
        return max(self.cache_write, _HOUR_RATE * self.input)


def named_price(text: str) -> NamedPrice:
    """Parse a price in the format `PRICE_FORM`. Raises ValueError.

    Omitted cache rates default to the usual rates for the model's family, or to the input rate for an unknown family.
    """
    if not (found := _PRICE.fullmatch(text)):
        raise ValueError(PRICE_FORM)
    rates = [Decimal(rate) for rate in found[2].split(",")]
    shares = next((pair for family, pair in _CACHE_RATES.items() if re.search(family, found[1])), ("1", "1"))
    usual = [rates[0] * Decimal(share) for share in shares]
    return NamedPrice(found[1], *rates, *usual[len(rates) - 2 :])
