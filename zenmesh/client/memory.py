"""The federation's memory: values, sets and counts that all swarms share, and each swarm's own values."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from zenmesh.client.session import Session, given
from zenmesh.common.waiting import Deadline
from zenmesh.errors import OperationFailed

_MISSING = object()


class Memory:
    """Keys are shared by all swarms, unless you write with `shared=False` and read with `swarm=`.

    A write returns once it is on this node's disk. With `replicated` it waits until enough other members hold it.
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def put(self, key: str, value: object, *, shared: bool = True, replicated: bool = False) -> None:
        """Write a JSON value. The last writer wins."""
        fields = {"key": key, "value": value, "replicated": replicated}
        self._session.call("shared/put" if shared else "memory/put", fields)

    def get(self, key: str, default: Any = None, *, swarm: str | None = None) -> Any:
        """Return a value, a set (as a list) or a count; `default` if this node knows no such key."""
        return self._get(key, default, swarm, Deadline())

    def watch(
        self, key: str, *, swarm: str | None = None, timeout: float | None = None, interval_s: float = 0.2
    ) -> Generator[Any]:
        """Yield the value once the key exists, and again after each change; None after a removal.

        Changes within `interval_s` show as one. Raises WaitTimeout `timeout` seconds after the watch began.
        """
        deadline = Deadline(timeout, f"the watch of {key!r} did not end")
        last = repr(_MISSING)  # as text: the caller may change the value, and 1 == True
        while True:
            value = self._get(key, _MISSING, swarm, deadline)
            if repr(value) != last:
                last = repr(value)
                yield None if value is _MISSING else value
            deadline.pause(interval_s)

    def add(self, key: str, element: object, *, replicated: bool = False) -> None:
        """Put an element into a set."""
        self._session.call("shared/add", {"key": key, "element": element, "replicated": replicated})

    def discard(self, key: str, element: object, *, replicated: bool = False) -> None:
        """Take an element out of a set, if it is there."""
        self._session.call("shared/discard", {"key": key, "element": element, "replicated": replicated})

    def incr(self, key: str, by: int = 1, *, once: str | None = None, replicated: bool = False) -> int:
        """Add to a count, and return it. Additions with the same `once` count once."""
        return int(
            self._session.call("shared/increment", given(key=key, by=by, id=once, replicated=replicated))["value"]
        )

    def remove(self, key: str, *, shared: bool = True, replicated: bool = False) -> None:
        """Remove a key. Raises OperationFailed if there is none."""
        self._session.call("shared/remove" if shared else "memory/remove", {"key": key, "replicated": replicated})

    def keys(self, prefix: str = "", *, swarm: str | None = None) -> list[str]:
        """List the keys that begin with `prefix`, sorted."""
        found = self._session.retry("memory/list" if swarm else "shared/list", given(prefix=prefix, swarm=swarm))
        return sorted(key for keys in found["keys"].values() for key in keys)

    def _get(self, key: str, default: Any, swarm: str | None, deadline: Deadline) -> Any:
        operation, fields = "memory/get" if swarm else "shared/get", given(key=key, swarm=swarm)
        try:
            return self._session.retry(operation, fields, deadline)["value"]
        except OperationFailed:  # a missing key is one such failure; the others must not be mistaken for it
            if key not in self.keys(key, swarm=swarm):
                return default
        return self._session.retry(operation, fields, deadline)["value"]
