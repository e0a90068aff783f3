"""Polls the fleet's secret file, so that the secret can be rotated without a restart."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import trio

from bootstrap.home.secret_file import read_secret
from consensus.secret import Secret
from mesh.protocol.events import InEvent, Notice
from mesh.protocol.members.fleet.notices import SecretChanged
from wire.errors import UsageError
from zenmesh.codes import Code, Coded

READ_AGAIN_S = 2.0

Post = Callable[[InEvent], None]

_LOGGER = logging.getLogger("zenmesh")


class SecretFile:
    """Tracks the secret in a file. Replacing the file rotates the secret, and removing the file clears it."""

    def __init__(self, path: str) -> None:
        self._path = Path(path).expanduser() if path else None
        self.secret: Secret | None = None
        self.problem = ""
        self._read()

    def warnings(self) -> list[str]:
        if not self.problem:
            return []
        return [Coded(Code.NO_SECRET, f"this node admits nobody by a secret, because {self.problem}")]

    async def watch(self, post: Post) -> None:
        while self._path is not None:
            await trio.sleep(READ_AGAIN_S)
            before = self.secret
            await trio.to_thread.run_sync(self._read)
            if self.secret != before:
                _LOGGER.info("%s", self.problem or f"loaded a new secret from {self._path}")
                post(Notice(body=SecretChanged(self.secret)))

    def _read(self) -> None:
        try:
            self.secret = read_secret(self._path) if self._path else None
            self.problem = ""
        except UsageError as error:
            self.secret, self.problem = None, str(error)
