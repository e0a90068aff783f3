"""A project's sandbox requirements: `hosts`, `tools` and `env` in its `.zenmesh.toml`.

These names may contain only shell-safe characters. They come from a borrower, and appear in suggested commands that a
lender may paste into a shell.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

MAX_NEEDS = 24  # per kind
MAX_NAME = 100  # characters of a host or a tool
MAX_VARIABLE = 512  # characters of NAME=VALUE

_PORT = r"(?:[1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2})"
HOST = rf"^[a-z0-9][a-z0-9.-]*(?::{_PORT})?\Z"
TOOL = r"^[A-Za-z0-9][A-Za-z0-9_.+-]*\Z"
_OF_SANDBOX = r"(?:PATH|HOME|TMPDIR|(?:LD|ZENMESH)_\w*|(?:HTTPS?|NO)_PROXY|(?:https?|no)_proxy)="
VARIABLE = rf"^(?!{_OF_SANDBOX})[A-Za-z_][A-Za-z0-9_]*=[^\x00]*\Z"


def are_names(value: object, pattern: str, longest: int = MAX_NAME) -> bool:
    """Return True if `value` is a list of strings that match `pattern` and are within the size limits."""
    if not isinstance(value, list) or len(value) > MAX_NEEDS:
        return False
    return all(isinstance(one, str) and len(one) <= longest and re.match(pattern, one) for one in value)


def are_variables(value: object) -> bool:
    """Return True if `value` is a table of environment variables that a project may set."""
    if not isinstance(value, dict) or not all(isinstance(one, str) and "=" not in key for key, one in value.items()):
        return False
    return are_names(entries_of(value), VARIABLE, MAX_VARIABLE)


def entries_of(variables: dict[str, str]) -> list[str]:
    """Return each variable as NAME=VALUE."""
    return [f"{name}={value}" for name, value in sorted(variables.items())]


def lend_options(hosts: Sequence[str], tools: Sequence[str] = ()) -> str:
    """Return the `zenmesh lend` options that add these hosts and tools without removing existing ones."""
    return " ".join([*(f"--add-host {host}" for host in hosts), *(f"--add-tool {tool}" for tool in tools)])


def effect_of(hosts: Sequence[str], tools: Sequence[str], who: str = "all tasks in that pool") -> str:
    """Describe the access that a lender would grant by using the options that `lend_options()` returns."""
    opened = {"exchange any data with": hosts, "read and run the installed": tools}
    rights = (f"{right} {', '.join(names)}" for right, names in opened.items() if names)
    effect = f"This lets {who} {', and '.join(rights)}"
    return f"{effect}, including all packages in the same environment" if tools else effect
