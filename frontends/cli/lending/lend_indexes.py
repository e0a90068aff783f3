"""A lender's package indexes: parse `--index-token`, and detect the indexes that local package managers use."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Collection, Iterable, Iterator
from urllib.parse import urlsplit

from lending.gateway.addresses import allows_url
from lending.gateway.mirrors.names import INDEX_HOSTS
from lending.gateway.own_settings import own_indexes
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.packages import index_host
from wire.errors import UsageError


def token_entry(given: str, indexes: Iterable[str]) -> str:
    """Convert an `--index-token` value to an `index_tokens` entry. Raises UsageError.

    The entry always includes the index URL. This keeps the token from being sent to a different index if the user
    later changes `--index`.
    """
    kind, _, file = given.partition("=")
    index = next((index for index in indexes if index.startswith(f"{kind}=")), "")
    if re.match("https?://", file):
        index, _, file = given.partition(",")
    path = os.path.abspath(os.path.expanduser(file))
    if not (index and os.path.isfile(path)):  # the error does not echo the value, which may be the token itself
        raise UsageError(
            "--index-token must be KIND=FILE (together with --index) or KIND=URL,FILE, and the file must exist"
        )
    return f"{index},{path}"


def allowed_indexes(hosts: Collection[str], indexes: Collection[str]) -> list[str]:
    """Return the package indexes that the user's package managers are configured for, as `KIND=URL` strings.

    Only indexes whose host is in `hosts` are returned. `indexes` is also a list of `KIND=URL` strings. Any kind of
    index that it already contains is skipped.
    """
    named = {index.partition("=")[0] for index in indexes}
    return [f"{kind}={url}" for kind, url in own_indexes().items() if kind not in named and allows_url(url, hosts)]


def index_hints(pool: Pool) -> Iterator[str]:
    """Suggest `--index` options for package indexes that the user has configured but the pool does not use.

    An index is suggested only if the pool is allowed to reach either that index or its public counterpart, such as
    PyPI.
    """
    named = {index.partition("=")[0] for index in pool.indexes}
    chosen = set(pool.allow_hosts).difference(map(index_host, pool.indexes))
    lacking = [
        f"{kind}={url}"
        for kind, url in own_indexes().items()
        if kind not in named and chosen & {urlsplit(url).netloc, *INDEX_HOSTS[kind]}
    ]
    if lacking:
        options = (word for index in (*pool.indexes, *lacking) for word in ("--index", index))
        yield (
            "the sandbox does not use your package index yet: run"
            f" `{shlex.join(['zenmesh', 'lend', pool.type, *options])}`"
        )
