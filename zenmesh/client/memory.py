"""The federation's memory: shared values, sets and counters, and each swarm's own values."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any

from zenmesh.client.session import Session, without_none
from zenmesh.common.waiting import Deadline
from zenmesh.errors import OperationFailed, UsageError

_MISSING = object()
_KEYS_PER_REQUEST = 500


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
        self,
        key: str | None = None,
        *,
        swarm: str | None = None,
        timeout: float | None = None,
        interval_s: float = 0.2,
        prefix: str | None = None,
    ) -> Generator[Any]:
        """Yield the value of `key` once it exists, and again whenever it changes. Yield None when it is removed.

        With `prefix` instead of `key`, watch all keys that start with it, and yield `(key, value)` pairs.

        The node pushes each change. If a key changes again before you read it, you get only its latest value. Raises
        `WaitTimeout` once `timeout` seconds have passed since the watch started. `interval_s` is the polling
        interval on a task's socket, which cannot push changes.
        """
        start = key if prefix is None else prefix
        if start is None or None not in (key, prefix):
            raise UsageError("watch requires either a key or a prefix")
        deadline = Deadline(timeout, f"the watch on {start!r} did not finish")
        # Compare digests of reprs, because the caller may mutate a value and because 1 == True.
        known: dict[str, bytes] = {}
        for values, complete in self._changes(start, prefix is None, swarm, deadline, interval_s):
            if complete:
                values = dict.fromkeys(known, _MISSING) | values
            for name, value in values.items():
                digest = None if value is _MISSING else sha256(repr(value).encode()).digest()
                if known.pop(name, None) != digest:
                    shown = None if value is _MISSING else value
                    yield shown if prefix is None else (name, shown)
                if digest is not None:
                    known[name] = digest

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
        return self._keys(prefix, swarm, Deadline())

    def _keys(self, prefix: str, swarm: str | None, deadline: Deadline) -> list[str]:
        found = self._session.retry(
            "memory/list" if swarm else "shared/list", without_none(prefix=prefix, swarm=swarm), deadline
        )
        return sorted(key for keys in found["keys"].values() for key in keys)

    def _changes(
        self, prefix: str, exact: bool, swarm: str | None, deadline: Deadline, interval_s: float
    ) -> Iterator[tuple[dict[str, Any], bool]]:
        """Yield batches of values that may have changed, as dictionaries keyed by memory key.

        Each batch comes with a flag that is True if the batch contains every matching key.
        """
        fields = without_none(prefix=prefix, exact=exact, swarm=swarm)
        with suppress(UsageError):  # a task's socket lacks the operation; polling raises any other error again
            for page in self._session.follow("memory/watch", fields, deadline, _has_changes):
                omitted = self._get_many(page["omitted"], swarm, deadline)
                yield page["values"] | omitted | dict.fromkeys(page["removed"], _MISSING), page["complete"]
        while True:
            keys = [prefix] if exact else self._keys(prefix, swarm, deadline)
            yield {key: self._get(key, _MISSING, swarm, deadline) for key in keys}, True
            deadline.pause(interval_s)

    def _get_many(self, keys: list[str], swarm: str | None, deadline: Deadline) -> dict[str, Any]:
        """Return the values of `keys`, with `_MISSING` for those that do not exist."""
        values = dict.fromkeys(keys, _MISSING)
        for start in range(0, len(keys), _KEYS_PER_REQUEST):
            wanted = keys[start : start + _KEYS_PER_REQUEST]
            while wanted:
                page = self._session.retry("memory/watch", without_none(keys=wanted, swarm=swarm), deadline)
                values |= page["values"]
                wanted = page["omitted"]
        return values

    def _get(self, key: str, default: Any, swarm: str | None, deadline: Deadline) -> Any:
        operation, fields = "memory/get" if swarm else "shared/get", without_none(key=key, swarm=swarm)
        try:
            return self._session.retry(operation, fields, deadline)["value"]
        except OperationFailed:  # this may mean a missing key, but other failures must not be mistaken for that
            if key not in self._keys(key, swarm, deadline):
                return default
        return self._session.retry(operation, fields, deadline)["value"]


def _has_changes(page: dict[str, Any]) -> bool:
    return bool(page["complete"] or page["values"] or page["removed"])
