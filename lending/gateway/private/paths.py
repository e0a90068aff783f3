"""Hides tokens that are embedded in an index URL's path, as Cloudsmith, Gemfury and MyGet do.

The sandbox receives the URL with each token masked, and the gateway restores the tokens. URLs have no syntax that
marks a token, so a path segment is assumed to be a token if it looks random, or if it follows a segment such as
`token` or `auth`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from lending.gateway.addresses import allows_url
from lending.gateway.own_settings import extra_indexes, scoped_indexes

_ANNOUNCING = ("auth", "key", "priv", "t", "token")
_PART = re.compile(r"[\w.~=%+-]{8,}", re.ASCII)
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)  # Azure uses UUIDs as feed names
_WORD = re.compile(r"[A-Z]?[a-z]{3,}|[A-Z]{4,}(?![a-z])")
_SHORTEST_RANDOM = 16  # characters
_LONGEST_SHORT_NAME = 5  # such as "b2b2c"
_FEWEST_RUNS = 4  # runs of digits or letters that do not form a word


def tokens_in(url: str) -> list[str]:
    """Return the path segments of `url` that appear to be access tokens."""
    parts = url.split("/")[3:]
    pairs = zip(["", *parts], parts, strict=False)
    return [part for before, part in pairs if _PART.fullmatch(part) and (before in _ANNOUNCING or _is_random(part))]


def hidden(url: str) -> str:
    """Mask the tokens in a URL, so that the URL can be given to a sandbox."""
    parts, tokens = url.split("/"), tokens_in(url)
    return "/".join([*parts[:3], *("x" * len(part) if part in tokens else part for part in parts[3:])])


def restored(url: str, indexes: Iterable[str]) -> str:
    """Unmask the tokens in a URL that a sandbox requested, by copying them from the matching URL in `indexes`."""
    for index in sorted(indexes, key=lambda one: not url.startswith(hidden(one))):
        last = tokens_in(index)[-1]
        # The index's files may be in a sibling directory of its pages.
        front = index[: index.rindex(last) + len(last)] + "/"
        if url.startswith(hidden(front)):
            return front + url[len(front) :]
    return url


def with_tokens(indexes: Iterable[str], hosts: Collection[str]) -> tuple[str, ...]:
    """Return the package index URLs that have a token embedded in their path.

    The candidates are the pool's `indexes`, plus any of the lender's extra pip indexes and scoped npm registries
    whose host is allowed by `hosts`.
    """
    own = [url for url in (*extra_indexes(), *scoped_indexes().values()) if allows_url(url, hosts)] if hosts else []
    return tuple(dict.fromkeys(filter(tokens_in, (*(index.partition("=")[2] for index in indexes), *own))))


def _is_random(part: str) -> bool:
    """Return True if the URL path segment `part` looks like a random token rather than a name.

    A token is recognized by its mix of letters and digits, or by frequent changes between upper and lower case.
    """
    if len(part) < _SHORTEST_RANDOM or _UUID.fullmatch(part):
        return False
    pieces = re.split(r"[.~_-]", part)
    has_digits_inside = any(len(one) >= _SHORTEST_RANDOM and re.search(r"\d[a-z]", one) for one in pieces)
    runs = (re.findall(r"[A-Z]|[a-z]+|\d+", _WORD.sub("-", one)) for one in pieces if len(one) > _LONGEST_SHORT_NAME)
    return has_digits_inside or any(len(found) >= _FEWEST_RUNS for found in runs)
