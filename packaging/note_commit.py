"""A build hook for hatchling: a wheel notes the commit that it was built from, for `zenmesh version`."""

from __future__ import annotations

import runpy
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class NoteCommit(BuildHookInterface):
    """Fills in `bootstrap/commit.txt`. An editable installation keeps the placeholder, because its commit changes."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the file outside of the source tree, which may be read-only."""
        self._scratch = tempfile.TemporaryDirectory()
        sys.path.insert(0, self.root)  # zenmesh is not installed where it is built
        commit = runpy.run_path(str(Path(self.root, "bootstrap", "version.py")))["commit"]()
        if commit and version != "editable":
            note = Path(self._scratch.name, "commit.txt")
            note.write_text(f"{commit}\n")
            build_data["force_include"][str(note)] = "bootstrap/commit.txt"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the file."""
        self._scratch.cleanup()
