"""The federation's memory: shared values, sets and counters, and each swarm's own values."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from zenmesh.client.session import Session, without_none
from zenmesh.common.waiting import Deadline
from zenmesh.errors import OperationFailed

_MISSING = object()


class Memory:
    """The federation's replicated key-value store, available as `Client.memory`.

    By default, keys are shared by all swarms. Each swarm also has its own namespace: write to yours with
    `shared=False`, and read any swarm's with `swarm=NAME`.

    A write returns once this node has persisted it. With `replicated=True`, it also waits until enough other members
    have stored it.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def put(self, key: str, value: object, *, shared: bool = True, replicated: bool = False) -> None:
        """Set `key` to a JSON value. If writes conflict, the last writer wins."""
        fields = {"key": key, "value": value, "replicated": replicated}
        self._session.call("shared/put" if shared else "memory/put", fields)

    def get(self, key: str, default: Any = None, *, swarm: str | None = None) -> Any:
        """Return the value, set (as a list) or counter stored at `key`, or `default` if this node has no such key."""
        return self._get(key, default, swarm, Deadline())

    def watch(
        self, key: str, *, swarm: str | None = None, timeout: float | None = None, interval_s: float = 0.2
    ) -> Generator[Any]:
        """Yield the value of `key` once it exists, and again whenever it changes. Yield None when it is removed.

        The key is polled every `interval_s` seconds, so faster changes are coalesced. Raises `WaitTimeout` once
        `timeout` seconds have passed since the watch started.
        """
        deadline = Deadline(timeout, f"the watch of {key!r} did not end")
        last = repr(_MISSING)  # compare reprs: the caller may mutate the value, and 1 == True
        while True:
            value = self._get(key, _MISSING, swarm, deadline)
            if repr(value) != last:
                last = repr(value)
                yield None if value is _MISSING else value
            deadline.pause(interval_s)

    def add(self, key: str, element: object, *, replicated: bool = False) -> None:
        """Add a JSON value to the shared set at `key`."""
        self._session.call("shared/add", {"key": key, "element": element, "replicated": replicated})

    def discard(self, key: str, element: object, *, replicated: bool = False) -> None:
        """Remove an element from the shared set at `key`, if it is present."""
        self._session.call("shared/discard", {"key": key, "element": element, "replicated": replicated})

    def incr(self, key: str, by: int = 1, *, once: str | None = None, replicated: bool = False) -> int:
        """Increment the shared counter at `key`, and return its new value.

        `once` is an idempotency key: increments with the same `once` are counted only once.
        """
        return int(
            self._session.call("shared/increment", without_none(key=key, by=by, id=once, replicated=replicated))[
                "value"
            ]
        )

    def remove(self, key: str, *, shared: bool = True, replicated: bool = False) -> None:
        """Remove a key. Raises `OperationFailed` if it does not exist."""
        self._session.call("shared/remove" if shared else "memory/remove", {"key": key, "replicated": replicated})

    def keys(self, prefix: str = "", *, swarm: str | None = None) -> list[str]:
        """Return a sorted list of the keys that start with `prefix`."""
        found = self._session.retry(
            "memory/list" if swarm else "shared/list", without_none(prefix=prefix, swarm=swarm)
        )
        return sorted(key for keys in found["keys"].values() for key in keys)

    def _get(self, key: str, default: Any, swarm: str | None, deadline: Deadline) -> Any:
        operation, fields = "memory/get" if swarm else "shared/get", without_none(key=key, swarm=swarm)
        try:
            return self._session.retry(operation, fields, deadline)["value"]
        except OperationFailed:  # this may mean a missing key, but other failures must not be mistaken for that
            if key not in self.keys(key, swarm=swarm):
                return default
        return self._session.retry(operation, fields, deadline)["value"]
