"""Unpacks the archives that the tests trust, on every supported Python."""

from __future__ import annotations

import tarfile
from pathlib import Path


def extract(archive: Path, directory: Path) -> None:
    """Unpack an archive and keep its file modes. `extractall` has no parameter `filter` before Python 3.11.4."""
    with tarfile.open(archive) as files:
        files.extraction_filter = lambda member, path: member
        files.extractall(directory)
