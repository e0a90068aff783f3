"""Ask Python's import system where a worker's modules are, without importing any of them.

    python -P probe.py REQUEST

The request and the output are JSON objects; `contents.Imports` describes the output. This script runs in the user's
interpreter, and can therefore rely only on the standard library.
"""

from __future__ import annotations

import json
import os
import pkgutil
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from importlib import metadata, util
from importlib.machinery import ModuleSpec
from urllib.parse import unquote, urlsplit

_INSTALLED = ("site-packages", "dist-packages", "lib-dynload")
_QUOTED_NAME = re.compile(r"""["']([^\W\d]\w*(?:\.\w+)*)["']""")


def _is_installed(entry: str) -> bool:
    standard = sysconfig.get_path("stdlib")
    archive = os.path.join(os.path.dirname(standard), "python{}{}.zip".format(*sys.version_info))
    return os.path.basename(entry) in _INSTALLED or entry in (standard, archive)


def _find(name: str) -> ModuleSpec | None:
    """Return a module's spec. Return None for a submodule of a regular package, as finding it would run code."""
    parent = name.rpartition(".")[0]
    if name.partition(".")[0] in (*sys.stdlib_module_names, "zenmesh"):
        return None
    if parent and not ((spec := _find(parent)) and spec.origin is None):
        return None
    with suppress(Exception):  # an import hook may raise anything
        spec = util.find_spec(name)
        if name == "lending" and spec is not None and _is_part_of_zenmesh(spec):
            from zenmesh.common.shadowed import find_shadowed  # installed next to that package

            return find_shadowed(name)
        return spec
    return None


def _is_part_of_zenmesh(spec: ModuleSpec) -> bool:
    package = os.path.dirname(spec.origin or "")
    return os.path.basename(package) == spec.name and os.path.isfile(f"{package}/../zenmesh_launcher.py")


def _local_project_names() -> Iterator[str]:
    """Yield the possible module names of the projects that were installed from local directories (PEP 610).

    No standard lists the modules that an editable install provides, so this includes every name in its import hook.
    """
    for project in metadata.distributions():
        with suppress(OSError, ValueError, LookupError, TypeError):
            source = json.loads(project.read_text("direct_url.json") or "")
            is_editable = source["dir_info"].get("editable")
            # conda's packages name the directory in which they were built, on another machine.
            is_local = is_editable or os.path.isdir(unquote(urlsplit(source["url"]).path))
            if not is_local or project.name == "zenmesh":  # the node provides zenmesh
                continue
            yield from (project.read_text("top_level.txt") or "").split()
            for file in project.files or ():
                if not is_editable:
                    yield file.parts[0].partition(".")[0]
                elif file.suffix == ".py":
                    yield from _QUOTED_NAME.findall(file.read_text())


def _locations(spec: ModuleSpec) -> list[str]:
    paths = spec.submodule_search_locations if spec.submodule_search_locations is not None else [spec.origin or ""]
    return [os.path.normpath(path) for path in paths if os.path.isabs(path) and os.path.exists(path)]


def describe_imports(module: str, before: list[str], after: list[str]) -> dict[str, object]:
    sys.path[:] = dict.fromkeys([*before, *sys.path, *after])
    entries = [os.path.normpath(entry) for entry in sys.path if os.path.isabs(entry)]
    own = [entry for entry in entries if not _is_installed(entry)]
    directories = {}
    for directory in filter(os.path.isdir, own):
        with suppress(OSError):
            names = sorted(filter(str.isidentifier, os.listdir(directory)))
            specs = [spec for spec in map(_find, names) if spec and spec.origin is None]
            directories[directory] = {
                "modules": [found.name for found in pkgutil.iter_modules([directory])],
                "namespaces": [spec.name for spec in specs if os.path.join(directory, spec.name) in _locations(spec)],
            }
    names = sorted({module.partition(".")[0], *filter(None, _local_project_names())} - {"__pycache__"})
    return {
        "directories": directories,
        "archives": [entry for entry in own if not os.path.isdir(entry) and pkgutil.get_importer(entry)],
        "installed": [entry for entry in entries if entry not in own and os.path.exists(entry)],
        "packages": [
            {"name": spec.name, "origin": spec.origin or "", "locations": _locations(spec)}
            for spec in map(_find, names)
            if spec is not None
        ],
    }


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    answer = json.dumps(describe_imports(**json.loads(sys.argv[1])))
    sys.stdout.write(f"\n{answer}\n")  # on a new line, because a .pth file may have printed something
