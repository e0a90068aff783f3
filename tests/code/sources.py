"""Lists the project's files for tests of the code itself: all that git tracks or would track."""

from __future__ import annotations

import ast
import functools
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[2]
PACKAGES = ("wire", "crdt", "consensus", "mesh", "lending", "bootstrap", "frontends", "chaos", "zenmesh")
PURE = ("wire", "crdt", "consensus", "mesh/protocol", "lending/protocol")

# These are generated or follow another project's interface, so their style is not checked.
_FOREIGN = ("packaging/fastecdsa-shim/",)
_MADE_BY_TOOLS = ("package-lock.json", ".lock", ".tar.gz", ".png")


@dataclass(frozen=True)
class Source:
    """A project file, with its path relative to the repository's root."""

    path: str
    text: str

    @property
    def is_python(self) -> bool:
        return self.path.endswith(".py")

    @property
    def module(self) -> str:
        """The dotted name under which the file is imported."""
        return self.path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")

    @functools.cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)

    def within(self, *folders: str) -> bool:
        return any(PurePosixPath(self.path).is_relative_to(folder) for folder in folders)


@functools.cache
def all_sources() -> tuple[Source, ...]:
    """Return the project's own text files, sorted by path."""
    with tempfile.TemporaryDirectory() as empty:  # a source archive has no repository, but it has the ignore rules
        subprocess.run(["git", "init", "--quiet", "--bare", empty], check=True)
        git = "git", f"--git-dir={empty}", "--work-tree=.", "ls-files"
        listed = subprocess.check_output([*git, "-z", "--others", "--exclude-per-directory=.gitignore"], cwd=ROOT)
    paths = sorted(filter(None, listed.decode().split("\0")))
    return tuple(
        Source(path, (ROOT / path).read_text())
        for path in paths
        if not path.startswith(_FOREIGN) and not path.endswith(_MADE_BY_TOOLS) and (ROOT / path).is_file()
    )


def modules(*folders: str) -> tuple[Source, ...]:
    """Return the Python files below `folders`, or all Python files if no folder is given."""
    return tuple(source for source in all_sources() if source.is_python and (not folders or source.within(*folders)))
