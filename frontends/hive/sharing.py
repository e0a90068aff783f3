"""Syncs memory between the hive and the federation.

A key in a shared namespace maps to the swarm's own entry `hive/NAMESPACE/KEY`. A key in the global namespace maps to
the shared value `hive/KEY`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence

from frontends.hive.stores import FEDERATION, SWARM, Entry, Place
from zenmesh import Client, OperationFailed, UsageError
from zenmesh.results import Status

GLOBAL = f"{FEDERATION}global"
NAMESPACE = re.compile(r"\w[\w.:-]{0,63}", re.ASCII)
MAX_ENTRIES = 1000  # per swarm, and for the global namespace
MAX_KEY, MAX_VALUE = 128, 16_000  # bytes
_PREFIX = "hive/"


class Sharing:
    """Copies entries between the hive and the shared memory, in both directions. Its only state is a cache."""

    def __init__(self, node: Client, shared: Sequence[str], warn: Callable[[str], None]) -> None:
        self._memory, self._shared, self._warn = node.memory, shared, warn
        self._cache: dict[str | None, tuple[object, dict[str, object]]] = {}  # by swarm; None for shared values

    def publish(self, status: Status, entries: Sequence[Entry]) -> None:
        """Update this swarm's entries to match the hive's shared namespaces."""
        newest: dict[str, str] = {}
        for entry in reversed(entries):
            if entry.namespace in self._shared:
                newest.setdefault(f"{entry.namespace}/{entry.key}", entry.value)
        if len(newest) > MAX_ENTRIES:
            self._warn(f"only the newest {MAX_ENTRIES:,} entries are shared")
        wanted = {key: value for key, value in list(newest.items())[:MAX_ENTRIES] if self._fits(key, value)}
        present = self._read(status, status["swarm"])
        for key in present:
            if key not in wanted:
                self._memory.remove(_PREFIX + key, shared=False)
        for key, value in wanted.items():
            if present.get(key) != value:
                self._put(key, value, shared=False)

    def publish_global(self, entries: Sequence[Entry]) -> set[Entry]:
        """Write the entries of the hive's global namespace to the federation's shared memory.

        Return the entries that were written successfully.
        """
        stored = [entry for entry in entries if entry.namespace == GLOBAL]
        newest = {entry.key: entry.value for entry in stored}
        done = {key for key, value in newest.items() if self._fits(key, value) and self._put(key, value, shared=True)}
        if done:
            self._cache.pop(None, None)
        return {entry for entry in stored if entry.key in done}

    def fetch(self, status: Status) -> dict[Place, object]:
        """Return the entries to copy from the federation into the hive.

        These are the entries in the global namespace, and those that other members have shared from their own hives.
        """
        values = {(GLOBAL, key): value for key, value in self._read(status, None).items()}
        for swarm in (member["swarm"] for member in status["members"] if member["swarm"] != status["swarm"]):
            for path, value in self._read(status, swarm).items():
                namespace, _, key = path.partition("/")
                if key and NAMESPACE.fullmatch(namespace):
                    values[f"{SWARM}{swarm}:{namespace}", key] = value
        return values

    def _read(self, status: Status, swarm: str | None) -> dict[str, object]:
        version = status["height"], status["version_vector"].get(swarm) if swarm else status["state_root"]
        if swarm not in self._cache or self._cache[swarm][0] != version:
            keys = self._memory.keys(_PREFIX, swarm=swarm)
            if len(keys) > MAX_ENTRIES:
                self._warn(f"only the first {MAX_ENTRIES:,} entries of {swarm or GLOBAL} are copied to the hive")
            values = {key.removeprefix(_PREFIX): self._memory.get(key, swarm=swarm) for key in keys[:MAX_ENTRIES]}
            self._cache[swarm] = version, values
        return self._cache[swarm][1]

    def _fits(self, key: str, value: str) -> bool:
        if len((_PREFIX + key).encode()) > MAX_KEY:
            self._warn(f"{key[:MAX_KEY]} is not shared: its name exceeds the limit of {MAX_KEY - len(_PREFIX)} bytes")
        elif len(json.dumps(value, ensure_ascii=False).encode()) > MAX_VALUE:
            self._warn(f"{key} is not shared: its value exceeds the limit of {MAX_VALUE:,} bytes")
        else:
            return True
        return False

    def _put(self, key: str, value: str, *, shared: bool) -> bool:
        try:
            if not shared or self._memory.get(_PREFIX + key) != value:
                self._memory.put(_PREFIX + key, value, shared=shared)
        except (UsageError, OperationFailed) as error:
            self._warn(f"{key} is not shared: {error}")
            return False
        return True
