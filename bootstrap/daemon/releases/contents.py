"""Select the files that belong in a release: the user's modules and packages, but no secrets.

Any directory is a namespace package to Python, including one that holds the user's documents. A directory without
`__init__.py` is therefore included only if it contains modules, and if other code in the release may import it.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from bootstrap.daemon.releases.private_keys import contains_private_key
from lending.sandbox.sandbox import is_below
from wire.errors import UsageError
from zenmesh.common import own_files
from zenmesh.common.directories import user_home
from zenmesh.common.release_imports import split_search_path

MAX_FILES = 100_000
MAX_BYTES = 2 << 30
PROBE_S = 60.0
_PART = 4 << 20  # bytes that are searched for a private key at a time
_OVERLAP = 4096
_PROBE = Path(__file__).with_name("probe.py")
_CODE = re.compile(r".*\.(py|pyc|dylib|so(\.\d+)*)", re.DOTALL)
_SUPPORT = (".dist-info", ".egg-info", ".libs")  # package metadata, and the shared libraries of binary wheels
_HIDDEN_LIBRARIES = (".libs", ".dylibs")  # where auditwheel and delocate put a package's shared libraries
_COMPUTED_IMPORT = re.compile(  # the name starts with neither a literal nor the importer's own `__name__`
    rb"""\b(import_module|__import__|resolve_name)\((?!\s*(f?["'][\w.]|(f["']\{)?__))"""
)
_NOT_CODE = ("keys/node.key", "pyvenv.cfg", "conda-meta")  # these mark a node's home and a Python environment


@dataclass(frozen=True, slots=True)
class SearchDirectory:
    """The top-level names that can be imported from a directory on `sys.path`."""

    modules: list[str]  # including regular packages
    namespaces: list[str]


@dataclass(frozen=True, slots=True)
class Package:
    """A package or module of the worker, or of a project that was installed from a local directory."""

    name: str
    origin: str  # empty for a namespace package
    locations: list[str]


@dataclass(frozen=True, slots=True)
class Imports:
    """Where an interpreter finds a worker's modules."""

    directories: dict[str, SearchDirectory]  # those on `sys.path` that contain the user's code
    archives: list[str]  # the entries of `sys.path` that are zip files, or directories in zip files
    installed: list[str]  # the standard library and the site-packages directories
    packages: list[Package]


def find_imports(python: str, function: str, search: Sequence[str], environment: Mapping[str, str]) -> Imports:
    """Ask the interpreter `python` what it can import with the given search path. Raises UsageError."""
    before, after = split_search_path(search)
    request = json.dumps({"module": function.partition(":")[0], "before": before, "after": after})
    try:
        ran = subprocess.run(
            [python, "-P", _PROBE, request],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=PROBE_S,
        )
        return msgspec.convert(json.loads(ran.stdout.strip().rpartition(b"\n")[2]), Imports)
    except OSError as error:
        raise UsageError(f"failed to run {python}: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise UsageError(f"{python} timed out") from None
    except ValueError:
        raise UsageError(f"{python} failed: {ran.stderr.decode(errors='replace').strip()[-300:]}") from None


def is_secret(name: str, content: bytes) -> bool:
    """Return True if a file is an `.env` file or contains a private key. Code is never treated as a secret."""
    from zenmesh.files.borrower.secret_files import looks_secret

    return not _CODE.fullmatch(name) and (looks_secret(os.fsencode(name), 0, bytes) or contains_private_key(content))


class Contents:
    """The files of one release, by their original paths. The constructor raises UsageError if there are too many.

    `live` lists the paths that the worker can read anyway. Only code is copied from them. Nothing is copied from the
    paths in `hidden`.
    """

    def __init__(self, imports: Imports, live: Sequence[str], hidden: Sequence[Path]) -> None:
        self.entries: set[Path] = set()  # the top-level modules, packages and metadata
        self.files: set[Path] = set()
        self.folders: set[Path] = set()
        self.links: dict[Path, str] = {}  # symlinks that are not followed, with their targets
        self.omitted: set[Path] = set()
        self.archives = [_archive_of(Path(entry)) for entry in imports.archives]
        self.directories = dict(imports.directories)
        self.origins: dict[str, str] = {}  # of the modules that are not in `directories`
        self._live = [*live, *imports.installed]
        self._hidden = [Path(os.path.realpath(path)) for path in hidden]
        self._size = 0
        packages = [Path(location) for package in imports.packages for location in package.locations]
        self._projects = [*map(os.path.realpath, self.directories), *(str(one.parent.resolve()) for one in packages)]
        # The node provides `zenmesh`, so its source tree is only needed if the worker is defined there.
        if (root := Path(own_files.ROOT).resolve()) not in (path.parent.resolve() for path in packages):
            self.directories = {name: one for name, one in self.directories.items() if Path(name).resolve() != root}
        for package in imports.packages:
            for location in map(Path, package.locations):
                if package.origin or _has_code(location):
                    self._add_entry(location)
                if Path(package.origin) in self.files and str(location.parent) not in self.directories:
                    self.origins[package.name] = package.origin
        for directory, found in self.directories.items():
            modules = set(found.modules)
            for path in _children(Path(directory)):
                if _module_name(path) in modules or path.suffix in _SUPPORT:
                    self._add_entry(path)
        self._add_named_namespaces()
        if self._unused_namespaces() and any(_COMPUTED_IMPORT.search(path.read_bytes()) for path in self._sources()):
            for path in sorted(self._unused_namespaces()):
                # The user's home directory contains other projects, which the worker must not see.
                if not is_below(user_home().resolve(), [path.parent.resolve()]) and _has_code(path):
                    self._add_entry(path, with_data=False)

    def _sources(self) -> set[Path]:
        return {path for path in self.files if path.suffix == ".py"}

    def _unused_namespaces(self) -> set[Path]:
        paths = {Path(directory, name) for directory, found in self.directories.items() for name in found.namespaces}
        return paths.difference(self.entries)

    def _add_named_namespaces(self) -> None:
        """Add the namespace packages that the release's code imports, or names in a string.

        A string may be an argument of `import_module`, but also an ordinary path, so it adds only code and no data.
        """
        candidates = self._unused_namespaces()
        added_code: set[Path] = set()
        searched: set[Path] = set()
        while candidates and (sources := self._sources() - searched):
            searched.update(sources)
            names = {path.name for path in candidates}
            references = {one for source in sources for one in _references(source, names)}
            for path in sorted(candidates):
                if (path.name, True) in references:
                    candidates.remove(path)
                    if _has_code(path):
                        self._add_entry(path)
                elif (path.name, False) in references and path not in added_code:
                    added_code.add(path)
                    if _has_code(path):
                        self._add_entry(path, with_data=False)

    def _add_entry(self, path: Path, *, with_data: bool = True) -> None:
        self._add(path, (), with_data)
        if path in self.files or path in self.folders:
            self.entries.add(path)

    def _add(self, path: Path, parents: tuple[Path, ...], with_data: bool) -> None:
        """Add a file or a directory tree. `parents` are the real paths of the directories that led here."""
        is_link = path.is_symlink()
        real = Path(os.path.realpath(path)) if is_link or not parents else parents[-1] / path.name
        is_libraries = path.name in _HIDDEN_LIBRARIES
        with_data = with_data and not (is_libraries or is_below(path, self._live))
        is_hidden = is_below(real, self._hidden) if is_link else real in self._hidden
        if is_hidden or (path.name.startswith(".") and not is_libraries):
            self.omitted.add(path)
        elif is_link and not self._may_follow(path, real, parents):
            self.links[path] = str(real)
        elif os.path.isdir(path) and not any(os.path.exists(path / marker) for marker in _NOT_CODE):
            before = len(self.files)
            for child in _children(path):
                self._add(child, (*parents, real), with_data)
            if with_data or len(self.files) > before:
                self.folders.add(path)
        elif not (os.path.isfile(path) and os.access(path, os.R_OK)):
            self.omitted.add(path)
        elif path not in self.files:
            if _CODE.fullmatch(path.name) or (with_data and not _is_secret_file(path, real)):
                self._add_file(path)
            else:
                self.omitted.add(path)

    def _add_file(self, path: Path) -> None:
        self.omitted.discard(path)
        self.files.add(path)
        self._size += path.stat().st_size
        if len(self.files) > MAX_FILES or self._size > MAX_BYTES:
            raise UsageError(
                f"a release is limited to {MAX_FILES:,} files and {MAX_BYTES >> 30} GiB, and this one reached the"
                f" limit in {path.parent}. To give the worker access to data without copying it, add --read PATH"
            )

    def _may_follow(self, link: Path, real: Path, parents: tuple[Path, ...]) -> bool:
        """Return True if a symlink leads to code, or to data in the user's project.

        Any other symlink is copied as a symlink, so it resolves only if the sandbox exposes its target.
        """
        if any(is_below(parent, [real]) for parent in (*parents, Path(os.path.realpath(link.parent)))):
            return False  # a cycle
        is_exposed = is_below(real, self._live) and not is_below(link, self._live)
        if is_exposed and parents and real.is_dir() and not (real / "__init__.py").exists():
            return False  # the worker must see its data change, even if the directory also contains a script
        if _CODE.fullmatch(link.name) or _has_code(real):
            return True
        if is_below(real, self._live) or not os.path.exists(real):
            return False
        inside = (real.relative_to(project) for project in self._projects if is_below(real, [project]))
        return any("/." not in f"/{relative}" for relative in inside)


def _module_name(path: Path) -> str:
    """Return the name under which a path would be imported, even by an interpreter of another version."""
    return path.name.partition(".")[0] if _CODE.fullmatch(path.name) else path.name


def _archive_of(entry: Path) -> Path:
    return next(path for path in (entry, *entry.parents) if os.path.exists(path))


def _children(directory: Path) -> list[Path]:
    with suppress(OSError):
        return [directory / name for name in sorted(os.listdir(directory)) if name != "__pycache__"]
    return []


def _has_code(directory: Path) -> bool:
    """Return True if a module can be imported from `directory`, or from a package below it."""
    for _, folders, names in os.walk(directory):
        folders[:] = (name for name in folders if name.isidentifier() and name != "__pycache__")
        if any(map(_CODE.fullmatch, names)):
            return True
    return False


def _is_secret_file(path: Path, real: Path) -> bool:
    with open(path, "rb") as file:
        part = file.read(_PART)
        if any(is_secret(name, part) for name in {path.name, real.name}):
            return True
        while more := file.read(_PART):
            if contains_private_key(part[-_OVERLAP:] + more, is_start=False):
                return True
            part = more
    return False


def _references(source: Path, names: set[str]) -> Iterator[tuple[str, bool]]:
    """Yield each of `names` that a source file refers to, and whether it does so in an import statement.

    The file is not parsed, because it may be written for a newer Python than the node's.
    """
    text = source.read_text(errors="replace")
    for name in filter(text.__contains__, names):
        if re.search(rf"(?m)(^|[;:])[ \t]*(from[ \t]+|import[ \t]+([\w., \t]*,[ \t]*)?){name}\b", text):
            yield name, True
        elif re.search(rf"""["']{name}["'./:]""", text):
            yield name, False
