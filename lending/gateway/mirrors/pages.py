"""The types that the PyPI and npm mirrors share."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from typing import NamedTuple, Protocol

import httpx


class Page(NamedTuple):
    """A page of an index, and the address where it was found."""

    url: httpx.URL
    type: str
    body: bytes


class Source(Protocol):
    """The lender's index."""

    url: httpx.URL

    async def page(self, url: httpx.URL, accept: str) -> Page | None:
        """Fetch the index page at `url`, or return None if it does not exist. Raises Refused and httpx.HTTPError."""


# The candidate responses for a public URL, most likely first: a page, or a URL where the mirror may have the file.
Answers = AsyncGenerator[Page | httpx.URL, None]
Mirror = Callable[[Source, httpx.URL, str], Answers]  # the last argument is the client's Accept header
