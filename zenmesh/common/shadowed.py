"""Let programs import their own `lending` package, even if zenmesh's package of that name would shadow it.

Python prefers an installed package to a directory without `__init__.py`, and to a project's editable install.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

from zenmesh.common.own_files import PACKAGES, ROOT

_LAUNCHER = "zenmesh_launcher.py"


def _is_installation(directory: str) -> bool:
    return os.path.abspath(directory) == ROOT or os.path.isfile(os.path.join(directory, _LAUNCHER))


def _uses_internal_packages() -> bool:
    """Return True if this is one of zenmesh's own processes, or a program that has imported its internals."""
    files = {name: os.path.join(name, "__init__.py") for name in PACKAGES if name not in ("lending", "zenmesh")}
    files |= {"__main__": _LAUNCHER, "zenmesh_launcher": _LAUNCHER}
    return any(
        os.path.abspath(getattr(sys.modules.get(name), "__file__", None) or "/") == os.path.join(ROOT, file)
        for name, file in files.items()
    )


def find_shadowed(name: str) -> ModuleSpec | None:
    """Return the spec that Python would find for a top-level name if zenmesh were not installed."""
    path = [entry for entry in sys.path if isinstance(entry, str) and not _is_installation(entry)]
    for finder in sys.meta_path:
        if not hasattr(finder, "find_spec"):  # Python 3.11 still allows legacy finders
            continue
        spec = finder.find_spec(name, path if finder is PathFinder else None)
        if spec is not None and spec.origin != os.path.join(ROOT, name, "__init__.py"):
            return spec
    return None


def import_shadowed(name: str) -> None:
    """Replace zenmesh's package `name`, which is being imported, with the program's own, if there is one."""
    if _uses_internal_packages() or (spec := find_shadowed(name)) is None:
        return
    from importlib.util import module_from_spec

    sys.modules[name] = module = module_from_spec(spec)
    if spec.loader is not None:
        spec.loader.exec_module(module)
