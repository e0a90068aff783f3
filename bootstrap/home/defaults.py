"""`config.defaults`: the options with which a home was made around an existing config.toml.

Such a config.toml is often read-only, shared by many machines, or written anew by a tool. So zenmesh leaves it as it
is, and keeps the swarm's name and the other options here. A field in config.toml takes precedence.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from bootstrap.home import checksummed_file

FILE = "config.defaults"

_KIND = "config defaults"


def write_defaults(home: Path, settings: Mapping[str, object]) -> None:
    """Save the top-level fields `settings`. Raises StoreError."""
    checksummed_file.write(home / FILE, _KIND, {name: json.dumps(value) for name, value in settings.items()})


def read_defaults(home: Path) -> dict[str, object]:
    """Return the saved fields. Most homes have none. Raises ConfigError."""
    if not (home / FILE).exists():
        return {}
    fields = checksummed_file.read(home / FILE, _KIND, "remove it, and set `swarm` and `project` in config.toml")
    return {name: json.loads(text) for name, text in fields.items()}
