"""Types for the cost of using a model, and for spending limits. The node and its gateway both use them.

Money is counted in millionths of a US dollar, so sums are exact.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from msgspec import Meta, Struct
from msgspec.structs import astuple

if TYPE_CHECKING:  # agents and commands import this module, and must start fast
    from zenmesh import results


MAX_TOKENS = 1 << 53
USD = 1_000_000

Tokens = Annotated[int, Meta(ge=0, le=MAX_TOKENS)]
MicroUsd = Annotated[int, Meta(ge=0, le=MAX_TOKENS)]


class Usage(Struct, frozen=True, array_like=True):
    """Model token counts and their estimated cost. Sums and differences are clamped to 0..MAX_TOKENS."""

    input_tokens: Tokens = 0  # includes the cached tokens
    output_tokens: Tokens = 0
    cache_read_tokens: Tokens = 0
    cache_write_tokens: Tokens = 0
    priced_tokens: Tokens = 0  # the input and output of models with a known price
    micro_usd: MicroUsd = 0  # the cost of `priced_tokens`

    @property
    def total(self) -> int:
        return self.input_tokens + self.output_tokens

    @property
    def unpriced_tokens(self) -> int:
        return max(0, self.total - self.priced_tokens)

    def __add__(self, other: Usage) -> Usage:
        if self == other == NO_USAGE:
            return self
        return Usage(*(min(MAX_TOKENS, a + b) for a, b in zip(astuple(self), astuple(other), strict=True)))

    def __sub__(self, other: Usage) -> Usage:
        if self == other:
            return NO_USAGE
        return Usage(*(max(0, a - b) for a, b in zip(astuple(self), astuple(other), strict=True)))

    def tokens_shown(self) -> results.Tokens:
        """Return the token counts in the API's format."""
        return {"input_tokens": self.input_tokens, "output_tokens": self.output_tokens}

    def cost_shown(self) -> results.ModelCost:
        """Return the cost in the API's format."""
        return {
            "usd": self.micro_usd / USD if self.priced_tokens else None,
            "cache_read_tokens": self.cache_read_tokens,
            "cache_write_tokens": self.cache_write_tokens,
            "unpriced_tokens": self.unpriced_tokens,
        }


NO_USAGE = Usage()


class Limits(Struct, frozen=True, array_like=True):
    """The limits on spending. None means no limit."""

    tokens: int | None = None
    micro_usd: int | None = None
    unpriced_tokens: int | None = None

    @property
    def need_a_price(self) -> bool:
        """Whether models without a known price must be rejected.

        This is the case if there is a dollar limit, but no separate token quota for unpriced models.
        """
        return self.micro_usd is not None and self.unpriced_tokens is None

    def reached_by(self, usage: Usage) -> str:
        """Describe the first limit that `usage` reaches, such as "$10.00", or return "" if it reaches none."""
        if self.tokens is not None and usage.total >= self.tokens:
            return f"{self.tokens:,} tokens"
        if self.micro_usd is not None and usage.micro_usd >= self.micro_usd:
            return dollars(self.micro_usd)
        if self.unpriced_tokens is not None and usage.unpriced_tokens >= self.unpriced_tokens:
            return f"{self.unpriced_tokens:,} tokens on models without a price"
        return ""


NO_LIMITS = Limits()


class Allowance(Struct, frozen=True, array_like=True):
    """The amount that a run may spend without further approval from the borrower. None means no limit."""

    tokens: Tokens | None = None
    micro_usd: MicroUsd | None = None

    def __or__(self, other: Allowance) -> Allowance:
        """Return the element-wise maximum of two allowances."""
        pairs = zip(astuple(self), astuple(other), strict=True)
        return Allowance(*(None if None in pair else max(pair) for pair in pairs))

    def after(self, usage: Usage) -> Limits:
        """Return the limits that remain after subtracting `usage`."""
        pairs = (self.tokens, usage.total), (self.micro_usd, usage.micro_usd)
        return Limits(*(None if most is None else max(0, most - used) for most, used in pairs))


class Quota(Struct, frozen=True, array_like=True):
    """One borrower's daily limits for one pool, and how much the borrower's tasks have spent on `day`."""

    account: str
    day: int
    limits: Limits
    spent: Usage


def micro_usd(usd: float) -> int:
    return round(usd * USD)


def dollars(micro: int) -> str:
    """Format millionths of a dollar: "$1,200.50", or "$0.0042" below a cent."""
    return f"${max(micro, 100) / USD:.4f}" if 0 < micro < USD // 100 else f"${micro / USD:,.2f}"
