"""Reads which package indexes the user's own pip, npm and Go use."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mesh.agents.gateway.mirrors.names import public_hosts
from mesh.agents.sandbox.packages import INDEXES

_SETTINGS = {  # the name of the setting, and the files that may have it
    "pypi": ("index[-_]url", "~/.config/pip/pip.conf", "~/.pip/pip.conf", "/etc/pip.conf"),
    "npm": ("registry", "~/.npmrc"),
    "go": ("GOPROXY", "~/.config/go/env"),
}
_URL = re.compile(r"(https?://)(?:[^/\s]*@)?([^\s,|?#\"']+)")  # without its password


def own_indexes() -> dict[str, str]:
    """Return the address of each index that is not the public one, by its kind."""
    found = {kind: url for kind in INDEXES if (url := _URL.match(next(_settings(kind), "")))}
    return {kind: url[1] + url[2] for kind, url in found.items() if url[2].split("/")[0] not in public_hosts(kind)}


def _settings(kind: str) -> Iterator[str]:
    """Yield the user's index URLs for `kind`: first from the environment, then from configuration files."""
    variables = (name for variable in INDEXES[kind] for name in (variable, variable.upper()))
    yield from filter(None, map(os.environ.get, variables))
    name, *files = _SETTINGS[kind]
    for file in files:
        with suppress(OSError, UnicodeDecodeError):
            yield from re.findall(rf"^{name} *= *(\S+)", Path(file).expanduser().read_text(), re.MULTILINE)
