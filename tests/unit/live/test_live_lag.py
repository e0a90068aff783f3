"""The replication lag of a write, computed from the traces of several nodes."""

from __future__ import annotations

from typing import Any

from chaos.live.lag import Lag, lags


def written(at: int, seq: int) -> dict[str, Any]:
    return {"wall_ms": at, "kind": "batch_written", "seq": seq, "term": 1}


def had(at: int, seq: int, swarm: str = "a", kind: str = "batch_applied") -> dict[str, Any]:
    return {"wall_ms": at, "kind": kind, "swarm": swarm, "term": 1, "seq": seq}


def test_write_lag_ends_when_the_last_node_has_it() -> None:
    traced = {"a": [written(10, 1), written(20, 2)], "b": [had(11, 1), had(22, 2)], "c": [had(17, 1), had(23, 2)]}
    assert lags(traced, "abc") == {"a": Lag(median=5, longest=7)}


def test_write_that_a_node_never_received_is_not_counted() -> None:
    traced = {"a": [written(10, 1), written(20, 2)], "b": [had(11, 1), had(29, 2)], "c": [had(12, 1)]}
    assert lags(traced, "abc") == {"a": Lag(median=2, longest=2)}


def test_snapshot_delivers_all_earlier_missing_writes() -> None:
    snapshot = had(50, 2, kind="snapshot_installed")
    traced = {"a": [written(10, 1), written(20, 2)], "b": [had(15, 1), snapshot]}
    assert lags(traced, "ab") == {"a": Lag(median=18, longest=30)}


def test_only_the_requested_nodes_are_counted() -> None:
    traced = {"a": [written(10, 1)], "b": [had(11, 1)], "liar": [had(90, 1)]}
    assert lags(traced, "ab") == {"a": Lag(median=1, longest=1)}


def test_what_a_node_wrote_before_the_run_does_not_count() -> None:
    traced = {"a": [written(10, 1), written(9000, 2)], "b": [had(8000, 1), had(9003, 2)]}
    assert lags(traced, "ab", only={("a", 2)}) == {"a": Lag(median=3, longest=3)}


def test_a_node_that_is_alone_has_no_lag() -> None:
    assert lags({"a": [written(10, 1)]}, "a") == {}
