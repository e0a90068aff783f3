"""Uploads and downloads directories through a `tests.support.api_client.Client`. Omitted files are logged."""

from __future__ import annotations

import logging
from pathlib import Path

from tests.support.api_client import Client
from zenmesh import files
from zenmesh.files import Progress, check_out

__all__ = ["Progress", "check_out", "download", "upload"]

_log = logging.getLogger(__name__)


def upload(client: Client, path: Path, progress: Progress | None = None) -> bytes:
    """Upload a directory to the node and return its root hash. Raises DirectoryError, CallFailed or NotRunning."""
    return files.send_directory(path, files.NodeChunks(client.call_raw, progress), _log.warning)


def download(client: Client, root: bytes, path: Path, progress: Progress | None = None) -> None:
    """Download the directory `root` to `path`, which must be new or empty. Raises the same errors as `upload`."""
    files.download(root, files.NodeChunks(client.call_raw, progress), path, _log.warning)
