"""Remembers the idempotency keys of the tool calls whose outcome the client has not received.

MCP has no idempotency keys, and a model that has received no outcome often repeats its call. Each such call therefore
has an empty file, which is named after its key and survives the server. The file is locked while a request is waiting
for the outcome, so that identical calls that are made in parallel remain separate tasks.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import secrets
from hashlib import sha256
from pathlib import Path

_PREFIX = "mcp/"
_KEY = re.compile(rf"{_PREFIX}[0-9a-f]{{32}}-[0-9a-f]{{16}}-[0-9a-f]{{16}}")  # the arguments, the server, the call


class PendingCalls:
    """The pending calls of all servers with the same `scope`, which names the node and the working directory."""

    def __init__(self, directory: Path, scope: str) -> None:
        self._directory = directory
        self._scope = scope
        self._server = secrets.token_hex(8)

    def claim(self, tool: str, arguments: object) -> PendingCall:
        """Lock and return an identical call that no request is waiting for, or else a new call. Raises OSError."""
        digest = self._hash_call(tool, arguments)
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in sorted(self._directory.glob(f"{digest}-*")):
            if (call := PendingCall(path)).lock():
                return call
        name = f"{digest}-{self._server}-{secrets.token_hex(8)}"
        draft = self._directory / f".{name}"  # no other server may find the file before it is locked
        draft.touch(0o600)
        (call := PendingCall(draft, is_new=True)).lock()
        call.path = draft.rename(self._directory / name)
        return call

    def find(self, key: str) -> PendingCall | None:
        """Return the call that a task's key belongs to, without locking it. Return None for any other key."""
        return PendingCall(self._directory / key.removeprefix(_PREFIX)) if _KEY.fullmatch(key) else None

    def is_own(self, call: PendingCall) -> bool:
        """Return True if this server received the original call."""
        return f"-{self._server}-" in call.key

    def matches(self, call: PendingCall, tool: str, arguments: object) -> bool:
        return call.path.name.startswith(self._hash_call(tool, arguments))

    def _hash_call(self, tool: str, arguments: object) -> str:
        return sha256(json.dumps([self._scope, tool, arguments], sort_keys=True).encode()).hexdigest()[:32]


class PendingCall:
    """One call's file."""

    def __init__(self, path: Path, *, is_new: bool = False) -> None:
        self.path = path
        self.is_new = is_new
        self._descriptor: int | None = None

    @property
    def key(self) -> str:
        """The idempotency key of the call's task."""
        return _PREFIX + self.path.name

    def lock(self) -> bool:
        """Return False if another request is waiting for this call, or if its outcome has been returned."""
        try:
            self._descriptor = os.open(self.path, os.O_RDWR)
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if self.path.exists():
                return True
        except (FileNotFoundError, BlockingIOError):
            pass
        self.unlock()
        return False

    def unlock(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def finish(self) -> None:
        """Record that the client receives the outcome. An identical call then starts a new task."""
        self.path.unlink(missing_ok=True)

    def reopen(self) -> None:
        """Record that the client has stopped waiting, and will ignore the outcome even if it was sent."""
        self.path.touch(0o600)
        self.unlock()
