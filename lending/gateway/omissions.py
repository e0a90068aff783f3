"""Warns the lender when the gateway removes part of a request or cannot count some usage.

Vendors add tools, headers and token types at any time. Without a warning, the lender would only find out from the
bill. Each warning is logged once.
"""

from __future__ import annotations

import logging
import re
from enum import StrEnum

from lending.gateway.named_prices import NAME_A_PRICE

LOGGER = logging.getLogger("zenmesh.agents")

MAX_NAMES = 8  # per kind; bounded because the agent chooses the names

_NAME = re.compile(r"[\w./:@\[\]-]{1,80}", re.ASCII)


class Omission(StrEnum):
    """A kind of item that the gateway removes or cannot count. The value is the warning for the lender."""

    TOOL = (
        "the gateway removed the tool {}, which may run on the vendor's servers; use --vendor-tools to allow all such"
        " tools"
    )
    TIER = "the gateway removed the field {}, which may increase the price; use --premium-tiers to allow it"
    HEADER = "the gateway removed the header {}; use --model-header to send it with a fixed value"
    FIELD = "the gateway rejects requests with the field {}"
    PATH = "the gateway does not forward requests for {}"
    TOKENS = "the gateway cannot count {} in the model's responses, so reported costs may be too low"
    COUNTS = "the server does not report token counts for {}, so the gateway estimates them"
    PRICE = f"no price is known for {{}}, so reported costs exclude its usage; {NAME_A_PRICE}"


class Omissions:
    """Records the items that the gateway removed from requests or could not count, for one run or one pool."""

    def __init__(self) -> None:
        self._names: dict[Omission, list[str]] = {}

    @property
    def notes(self) -> list[str]:
        return [kind.value.format(name) for kind, names in self._names.items() for name in names]

    def add(self, kind: Omission, name: str) -> str:
        """Record an item that the gateway removed or could not count, and return its sanitized name.

        Return "" if the item was already recorded, or if `MAX_NAMES` items of this kind have been recorded.
        """
        name, known = name if _NAME.fullmatch(name) else "(unnamed)", self._names.setdefault(kind, [])
        if name in known or len(known) >= MAX_NAMES:
            return ""
        known.append(name)
        return name

    def tell(self, type_: str, kind: Omission, name: str) -> None:
        """Record an item that the gateway removed or could not count.

        Log a warning if it is new to the pool `type_`.
        """
        if name := self.add(kind, name):
            LOGGER.warning("agents of type %s: %s", type_, kind.value.format(name))
