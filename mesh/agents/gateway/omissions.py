"""Tells the lender once what her gateway removes from requests, and what it cannot count.

Vendors add tools, headers and kinds of tokens at any time. Without a note, she would learn of them from her bill.
"""

from __future__ import annotations

import logging
import re
from enum import StrEnum

from mesh.agents.gateway.named_prices import NAME_A_PRICE

LOGGER = logging.getLogger("zenmesh.agents")

MAX_NAMES = 8  # of one kind, since an agent chooses them

_NAME = re.compile(r"[\w./:@\[\]-]{1,80}", re.ASCII)


class Omission(StrEnum):
    """A kind of thing that the gateway leaves out. Its value is the note for the lender."""

    TOOL = "the gateway removes the tool {}, which may run at the vendor; --vendor-tools allows all such tools"
    TIER = "the gateway removes the field {}, which may raise the price; --premium-tiers allows it"
    HEADER = "the gateway removes the header {}; --model-header sends it with a fixed value"
    FIELD = "the gateway refuses requests with the field {}"
    PATH = "the gateway does not pass requests for {}"
    TOKENS = "the gateway cannot count {} in the model's answers, so costs may be too low"
    COUNTS = "the server reports no tokens for {}, so the gateway estimates them"
    PRICE = f"no price is known for {{}}, so costs leave it out; {NAME_A_PRICE}"


class Omissions:
    """The omissions that are known, of one run or of one pool."""

    def __init__(self) -> None:
        self._names: dict[Omission, list[str]] = {}

    @property
    def notes(self) -> list[str]:
        return [kind.value.format(name) for kind, names in self._names.items() for name in names]

    def add(self, kind: Omission, name: str) -> str:
        """Record an omission. If it is new, return its name as it may be shown; else return ""."""
        name, known = name if _NAME.fullmatch(name) else "(unnamed)", self._names.setdefault(kind, [])
        if name in known or len(known) >= MAX_NAMES:
            return ""
        known.append(name)
        return name

    def tell(self, type_: str, kind: Omission, name: str) -> None:
        """Record an omission of the pool `type_`, and log it if it is new."""
        if name := self.add(kind, name):
            LOGGER.warning("agents of type %s: %s", type_, kind.value.format(name))
