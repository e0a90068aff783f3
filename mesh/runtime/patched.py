"""Checks that a library still has the names that zenmesh patches.

Python allows overriding or assigning a name that does not exist. If a library renamed a patched name, the patch would
silently do nothing. The patched libraries are pinned, but pip only warns when another package installs a different
version.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module

from wire.errors import UsageError


def require_names(library: str, names: Mapping[str, str]) -> None:
    """Raise UsageError unless `library` has all of `names`.

    `names` maps each "module" or "module:Class" to a space-separated list of attribute names.
    """
    if missing := list(_missing(names)):
        raise UsageError(
            f"the installed {library} is missing {', '.join(missing)}, which zenmesh must patch to run safely."
            f" Reinstall zenmesh to get the supported version of {library}"
        )


def _missing(names: Mapping[str, str]) -> Iterator[str]:
    for path, members in names.items():
        module, _, cls = path.partition(":")
        try:
            owner = getattr(import_module(module), cls) if cls else import_module(module)
        except (ImportError, AttributeError):
            yield path
        else:
            yield from (f"{path}.{name}" for name in members.split() if not _has(owner, name))


def _has(owner: object, name: str) -> bool:
    """Return True if `owner` has the attribute `name`, or is a class whose `__init__` uses that attribute."""
    constructors = (getattr(vars(base).get("__init__"), "__code__", None) for base in getattr(owner, "__mro__", ()))
    return hasattr(owner, name) or any(code and name in code.co_names for code in constructors)
