"""A lender's package indexes: the option for a token, and a hint if the sandbox is not told of her own index."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from mesh.agents.sandbox.packages import INDEXES
from mesh.protocol.agent_io import Pool
from wire.errors import UsageError

_SETTINGS = {  # the name of the setting, and the files that may have it
    "pypi": ("index[-_]url", "~/.config/pip/pip.conf", "~/.pip/pip.conf", "/etc/pip.conf"),
    "npm": ("registry", "~/.npmrc"),
    "go": ("GOPROXY", "~/.config/go/env"),
}
_URL = re.compile(r"(https?://)(?:[^/\s]*@)?([^\s,|?#\"']+)")  # without its password


def token_entry(given: str, indexes: Iterable[str]) -> str:
    """Return the entry of `index_tokens` for `--index-token`. Raises UsageError.

    The entry always names its index, so that the token never follows a later change of `--index`.
    """
    kind, _, file = given.partition("=")
    index = next((index for index in indexes if index.startswith(f"{kind}=")), "")
    if re.match("https?://", file):
        index, _, file = given.partition(",")
    path = os.path.abspath(os.path.expanduser(file))
    if not (index and os.path.isfile(path)):  # the value is not quoted, because it may be the token itself
        raise UsageError("--index-token takes KIND=FILE beside --index, or KIND=URL,FILE. The file must exist")
    return f"{index},{path}"


def index_hints(pool: Pool) -> Iterator[str]:
    """Suggest `--index` for each index in the user's pip, npm or Go settings whose host the pool allows."""
    named = {index.partition("=")[0] for index in pool.indexes}
    for kind in (kind for kind in INDEXES if kind not in named):
        found = _URL.match(next(_settings(kind), ""))
        if found and found[2].partition("/")[0] in pool.allow_hosts:
            url = found[1] + found[2]
            yield f"your own {kind} index is {url}, but the sandbox does not know that: add --index {kind}={url}"


def _settings(kind: str) -> Iterator[str]:
    """Yield the user's index URLs for `kind`: first from the environment, then from configuration files."""
    variables = (name for variable in INDEXES[kind] for name in (variable, variable.upper()))
    yield from filter(None, map(os.environ.get, variables))
    name, *files = _SETTINGS[kind]
    for file in files:
        with suppress(OSError, UnicodeDecodeError):
            yield from re.findall(rf"^{name} *= *(\S+)", Path(file).expanduser().read_text(), re.MULTILINE)
