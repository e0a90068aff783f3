"""Make a worker process import its code from a release, which is a copy of the user's files.

    RELEASE/release.json    the manifest
    RELEASE/files/PATH      the copy of the file whose absolute path is PATH

Modules keep their original `__file__`, so paths that a worker derives from it remain valid. This module runs in the
user's interpreter, and may therefore import only the standard library.
"""

from __future__ import annotations

import json
import linecache
import os
import sys
from collections.abc import Sequence
from importlib import machinery, util
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

RELEASE_VARIABLE = "ZENMESH_RELEASE"  # the release's directory
MANIFEST = "release.json"
FILES = "files"
DEFAULT_PATH = "..."  # in a worker's search path, this stands for the interpreter's own `sys.path`
_LOADERS = (
    (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
    (machinery.SourceFileLoader, machinery.SOURCE_SUFFIXES),
    (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
)


def split_search_path(search: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the entries of a worker's search path that precede the interpreter's own, and those that follow."""
    index = search.index(DEFAULT_PATH) if DEFAULT_PATH in search else len(search)
    return list(search[:index]), list(search[index + 1 :])


def import_from_release(directory: str) -> None:
    """Redirect all later imports of the user's code to the release in `directory`."""
    with open(os.path.join(directory, MANIFEST), "rb") as file:
        manifest = json.load(file)
    release = _Release(os.path.join(directory, FILES), manifest)
    sys.path[:] = [release.copy_of(entry) if release.is_archive(entry) else entry for entry in sys.path]
    sys.meta_path[:] = [release, *sys.meta_path, _NewModuleFinder()]
    sys.path_hooks.insert(0, release.finder_for)
    sys.path_importer_cache.clear()


class _Release:
    def __init__(self, files: str, manifest: dict[str, list[str]]) -> None:
        self._files = files
        self._directories = manifest["directories"]
        self._entries = tuple(f"{path}/" for path in manifest["entries"])
        self._archives = tuple(f"{path}/" for path in manifest["archives"])
        self._origins = dict(zip(manifest["names"], manifest["origins"], strict=True))

    def copy_of(self, path: str) -> str:
        return self._files + path

    def original_of(self, copy: str) -> str:
        return copy.removeprefix(self._files)

    def is_archive(self, entry: str) -> bool:
        return f"{entry}/".startswith(self._archives)

    def find_spec(self, name: str, path: object = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a module that is outside the copied directories, such as one that an import hook provides."""
        if name not in self._origins:
            return None
        return self.relocate(util.spec_from_file_location(name, self.copy_of(self._origins[name])))

    def finder_for(self, entry: str) -> _CopyFinder:
        """Return the finder for a directory on `sys.path` or in a package. Raises ImportError if not copied."""
        path = os.path.abspath(entry)
        is_copied = path in self._directories or f"{path}/".startswith(self._entries)
        if not (is_copied and os.path.isdir(self.copy_of(path))):
            raise ImportError(f"{path} is not part of the release")
        return _CopyFinder(self, self.copy_of(path))

    def relocate(self, spec: ModuleSpec | None) -> ModuleSpec | None:
        """Give the spec of a copied module its original paths."""
        if spec is not None and spec.submodule_search_locations is not None:
            spec.submodule_search_locations = list(map(self.original_of, spec.submodule_search_locations))
        if spec is None or not spec.origin:
            return spec
        copy, original = spec.origin, self.original_of(spec.origin)
        if isinstance(spec.loader, machinery.SourceFileLoader):
            spec.origin, spec.loader = original, _CopyLoader(spec.name, original, copy)
        elif _is_unchanged(original, copy):
            # A compiled module finds its shared libraries and data relative to the file that it is loaded from.
            return util.spec_from_file_location(spec.name, original)
        return spec


def _is_unchanged(original: str, copy: str) -> bool:
    try:
        first, second = os.stat(original), os.stat(copy)
    except OSError:
        return False
    return (first.st_size, first.st_mtime_ns) == (second.st_size, second.st_mtime_ns)


class _CopyFinder(machinery.FileFinder):
    def __init__(self, release: _Release, copy: str) -> None:
        super().__init__(copy, *_LOADERS)
        self._release = release

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        if spec := super().find_spec(fullname, target):
            return self._release.relocate(spec)
        spec = self.find_original(fullname)
        return spec if spec is not None and spec.loader is None else None  # a namespace package shadows nothing

    def find_original(self, fullname: str) -> ModuleSpec | None:
        return machinery.FileFinder(self._release.original_of(self.path), *_LOADERS).find_spec(fullname)


class _NewModuleFinder:
    """Finds a module that was created after the release, for example by the worker itself.

    This finder comes last, so a new file never shadows a module of the release or an installed one.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        for entry in sys.path if path is None else path:
            finder = sys.path_importer_cache.get(entry)
            if isinstance(finder, _CopyFinder) and (spec := finder.find_original(name)):
                return spec
        return None


class _CopyLoader(machinery.SourceFileLoader):
    def __init__(self, fullname: str, path: str, copy: str) -> None:
        super().__init__(fullname, path)
        self._copy = copy

    def get_data(self, path: str) -> bytes:
        return super().get_data(self._copy if path == self.path else path)

    def get_code(self, fullname: str) -> CodeType:
        """Compile the copy. Cached bytecode is ignored, because it belongs to the original file."""
        source = self.get_data(self.path)
        code = self.source_to_code(source, self.path)
        # Tracebacks and `inspect` would otherwise quote the original file, which may have been edited.
        lines = [f"{line}\n" for line in util.decode_source(source).split("\n")]
        linecache.cache[self.path] = len(source), None, lines, self.path
        return code
