"""Keeps requests at the vendor's standard price.

Vendors charge up to several times the standard price for faster service tiers and specific regions. A setting in a
borrower's repository is enough to make an agent request such a tier, so the gateway removes the field before it
forwards the request.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_CHOICES = {"servicetier": "service_tier", "speed": "speed", "inferencegeo": "inference_geo"}
_NON_PREMIUM_TIERS = ("default", "standard", "standard_only", "flex", "global")
_DEFAULTS: tuple[object, ...] = (None, "auto", "unspecified", {})  # the same as omitting the field
_ROUTING = "provider"  # OpenRouter has several sellers of one model, each with its own price


def remove_premium_tiers(body: dict[str, Any]) -> list[str]:
    """Remove the fields of a request that may raise its price. Return the names of those that had an effect."""
    names = [
        name
        for name, value in body.items()
        if name == _ROUTING or (_choice(name) and value not in _NON_PREMIUM_TIERS)
    ]
    return [name for name in names if body.pop(name) not in _DEFAULTS]


def premium_tier_in(body: Mapping[str, Any]) -> dict[str, str]:
    """Return the request's service tier fields that select a price above the standard one.

    Discounted tiers are omitted, because a discount applies only if the server's response confirms it.
    """
    return {choice: value for choice, value in tier_in(body).items() if value not in _NON_PREMIUM_TIERS}


def tier_in(fields: Mapping[str, Any]) -> dict[str, str]:
    """Return the service tier fields of a request or response, renamed to match the price table's field names."""
    named = ((_choice(name), value) for name, value in fields.items())
    return {choice: value.lower() for choice, value in named if choice and type(value) is str}


def _choice(name: str) -> str | None:
    return _CHOICES.get(name.casefold().replace("_", ""))
