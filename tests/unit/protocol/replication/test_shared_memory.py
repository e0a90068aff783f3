"""Values, sets and counts that all swarms write: nothing is lost or counted twice, whatever happens to the nodes."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

import msgspec
import pytest

from crdt.owner_log import Limits
from mesh.protocol.commands import Failure, FailureKind, Leave, Operation, Success
from mesh.protocol.events import Command
from mesh.protocol.replication.shared import (
    SharedAdd,
    SharedDiscard,
    SharedGet,
    SharedIncrement,
    SharedList,
    SharedPut,
    SharedRemove,
)
from mesh.protocol.replication.writer import TIDY_PAUSE
from tests.support.cases import in_soak
from tests.support.governed import refused, result
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation, formed
from wire.rng import Rng
from wire.time import MILLISECOND

NAMES = ("alpha", "beta", "gamma", "delta")
TOTAL = 1000


def tell(sim: SimFederation, name: str, operation: Operation) -> dict[str, object]:
    """Write, and wait until all nodes have it."""
    done = result(sim.world.ask(sim[name], operation))
    sim.settle()
    return done


def shown(sim: SimFederation, key: str) -> object:
    """Return the value that all nodes show, after checking that they agree."""
    found = [sim.world.ask(sim[name], SharedGet(key=key)) for name in sim.swarms]
    values = [msgspec.json.encode(one.result["value"]) if isinstance(one, Success) else b"null" for one in found]
    assert len(set(values)) == 1, values
    return msgspec.json.decode(values[0])


def test_a_removal_that_cannot_list_all_contributors_is_refused(monkeypatch) -> None:
    sim = formed("alpha", "beta")
    for name in sim.swarms:
        tell(sim, name, SharedIncrement(key="builds"))
    monkeypatch.setattr("crdt.ops.MAX_ENTRY", 120)
    outcome = sim.world.ask(sim["alpha"], SharedRemove(key="builds"))
    assert isinstance(outcome, Failure)
    assert "too many swarms" in outcome.message
    assert shown(sim, "builds") == 2


class Counters:
    """Simulated agents that increment a counter. Each increment has its own id, and is retried until acknowledged."""

    def __init__(self, sim: SimFederation, names: Sequence[str]) -> None:
        self._sim = sim
        self._numbers = count(10_000)
        self._left = {name: [f"{name}-{n}" for n in range(TOTAL // len(names))] for name in names}
        self._asked: dict[str, dict[int, str]] = {name: {} for name in names}

    def step(self, name: str, most: int) -> None:
        """Ask for up to `most` additions, and read the answers so far."""
        host = self._sim[name]
        for number, id_ in list(self._asked[name].items()):
            outcome = host.replies.pop(number, None)
            if outcome is not None:
                del self._asked[name][number]
            if isinstance(outcome, Failure):
                self._left[name].append(id_)
        for _ in range(min(most, len(self._left[name]))):
            number, id_ = next(self._numbers), self._left[name].pop()
            self._asked[name][number] = id_
            self._sim.world.deliver(host, Command(request_id=number, operation=SharedIncrement(key="done", id=id_)))

    def crashed(self, name: str) -> None:
        """Queue the node's pending increments again, because a crash leaves their outcome unknown."""
        self._left[name] += self._asked[name].values()
        self._asked[name].clear()

    def finished(self) -> bool:
        return not any(self._left.values()) and not any(self._asked.values())


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *in_soak(*range(1, 4))])
def test_concurrent_additions_by_four_swarms_are_all_counted(seed: int) -> None:
    """The network is partitioned and nodes are killed while they count."""
    sim = formed(*NAMES, seed=seed)
    world, rng, counters = sim.world, Rng(seed), Counters(sim, NAMES)
    for turn in count():
        assert turn < 5_000, "the additions do not come to an end"
        for name in NAMES:
            counters.step(name, rng.randbelow(8))
        world.run(rng.randbelow(120) * MILLISECOND)
        if turn == 10:
            world.partition([sim["alpha"], sim["beta"]], [sim["gamma"], sim["delta"]])
        if turn in (15, 30, 45):
            victim = NAMES[rng.randbelow(4)]
            world.crash(sim[victim])
            counters.crashed(victim)
            world.start(sim[victim])
        if turn == 60:
            world.heal()
        if turn > 60 and counters.finished():
            break
    sim.settle()
    assert shown(sim, "done") == TOTAL


def test_last_writer_wins_even_if_its_clock_is_behind() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim["beta"].clock_skew_ms = -3_000
    sim.form()
    for number, name in enumerate(["alpha", "beta", "gamma", "beta", "alpha", "beta"]):
        tell(sim, name, SharedPut(key="plan", value=b'{"step": %d}' % number))
        assert shown(sim, "plan") == {"step": number}
    tell(sim, "beta", SharedRemove(key="plan"))
    assert shown(sim, "plan") is None
    tell(sim, "gamma", SharedPut(key="plan", value=b"1.50"))
    assert shown(sim, "plan") == 1.5


def test_set_deduplicates_equal_elements_with_different_encodings() -> None:
    sim = formed("alpha", "beta", "gamma")
    tell(sim, "alpha", SharedAdd(key="found", element=b'{"a": 1, "b": "\xc3\xbc"}'))
    tell(sim, "beta", SharedAdd(key="found", element=b'{"b":"\\u00fc","a":1}'))
    tell(sim, "gamma", SharedAdd(key="found", element=b'"x"'))
    assert shown(sim, "found") == ["x", {"a": 1, "b": "ü"}]
    tell(sim, "gamma", SharedDiscard(key="found", element=b'{"a":1,"b":"\xc3\xbc"}'))
    assert shown(sim, "found") == ["x"]
    tell(sim, "alpha", SharedAdd(key="found", element=b'{"a":1,"b":"\xc3\xbc"}'))
    tell(sim, "beta", SharedDiscard(key="found", element=b'"never there"'))
    assert shown(sim, "found") == ["x", {"a": 1, "b": "ü"}]
    tell(sim, "beta", SharedRemove(key="found"))
    assert shown(sim, "found") is None
    tell(sim, "alpha", SharedAdd(key="found", element=b'"x"'))
    assert shown(sim, "found") == ["x"]


def test_additions_that_a_removal_did_not_observe_survive() -> None:
    sim = formed("alpha", "beta")
    tell(sim, "alpha", SharedAdd(key="found", element=b'"old"'))
    tell(sim, "alpha", SharedIncrement(key="done", by=5))
    sim.world.partition([sim["alpha"]], [sim["beta"]])
    for operation in (SharedAdd(key="found", element=b'"new"'), SharedIncrement(key="done", by=2)):
        result(sim.world.ask(sim["alpha"], operation))
    for key in ("found", "done"):
        result(sim.world.ask(sim["beta"], SharedRemove(key=key)))
    sim.world.heal()
    sim.settle()
    assert (shown(sim, "found"), shown(sim, "done")) == (["new"], 2)


def test_a_removed_counter_restarts_at_zero() -> None:
    sim = formed("alpha", "beta")
    assert tell(sim, "alpha", SharedIncrement(key="done", by=5))["value"] == 5
    assert tell(sim, "beta", SharedIncrement(key="done", by=-7))["value"] == -2
    tell(sim, "beta", SharedRemove(key="done"))
    assert shown(sim, "done") is None
    assert tell(sim, "alpha", SharedIncrement(key="done"))["value"] == 1
    assert tell(sim, "beta", SharedIncrement(key="done", by=0))["value"] == 1


def test_a_key_has_one_type_at_a_time() -> None:
    sim = formed("alpha", "beta")
    tell(sim, "alpha", SharedIncrement(key="n"))
    for operation in (SharedPut(key="n", value=b"1"), SharedAdd(key="n", element=b"1")):
        told = refused(sim.world.ask(sim["beta"], operation))
        assert told.kind is FailureKind.USAGE
        assert mentions(told.message, "'n'", "counter", "`memory incr`")
    sim.world.partition([sim["alpha"]], [sim["beta"]])
    result(sim.world.ask(sim["alpha"], SharedPut(key="x", value=b"1")))
    result(sim.world.ask(sim["beta"], SharedAdd(key="x", element=b"2")))
    sim.world.heal()
    sim.settle()
    assert result(sim.world.ask(sim["alpha"], SharedList()))["keys"] == {"count": ["n"], "set": ["x"], "value": []}
    assert shown(sim, "x") == [2]
    tell(sim, "alpha", SharedRemove(key="x"))
    assert shown(sim, "x") == 1, "what stood behind the set shows once that is removed"


@pytest.mark.parametrize(
    ("operation", "why"),
    [
        (SharedPut(key="k", value=b"{"), "cannot write: invalid or unsupported JSON"),
        (SharedAdd(key="k", element=b"1e999"), "cannot write: invalid or unsupported JSON"),
        (SharedAdd(key="k", element=b'"%s"' % (b"x" * 16_384)), "the entry is 16405 bytes"),
        (SharedPut(key="ü" * 65, value=b"1"), "a key must be 1 to 128 bytes long, got 130"),
        (SharedRemove(key="k"), "key 'k' not found in this node's copy of the shared memory"),
        (SharedGet(key="k"), "key 'k' not found in this node's copy of the shared memory"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_invalid_shared_operation_is_rejected_immediately(operation: Operation, why: str) -> None:
    sim = formed("alpha")
    assert refused(sim.world.ask(sim["alpha"], operation, limit=0)).message.startswith(why)


def test_shared_values_remain_after_their_writer_leaves() -> None:
    sim = formed("alpha", "beta", "gamma")
    tell(sim, "gamma", SharedIncrement(key="done", by=5))
    tell(sim, "gamma", SharedAdd(key="found", element=b"1"))
    tell(sim, "gamma", SharedPut(key="plan", value=b"1"))
    result(sim.world.ask(sim["gamma"], Leave()))
    sim.world.crash(sim["gamma"])
    for key, value in (("done", 5), ("found", [1]), ("plan", 1)):
        found = result(sim.world.ask(sim["alpha"], SharedGet(key=key)))["value"]
        assert msgspec.json.decode(msgspec.json.encode(found)) == value
        result(sim.world.ask(sim["alpha"], SharedRemove(key=key)))
        assert isinstance(sim.world.ask(sim["alpha"], SharedGet(key=key)), Failure)


@pytest.mark.long
def test_a_full_log_drops_entries_that_no_longer_have_an_effect() -> None:
    """One swarm adds work and another removes it. Neither may reach its quota over time."""
    sim = SimFederation("alpha", "beta")
    sim.limits = Limits(entries_per_owner=20)
    sim.form()
    for number in range(60):
        element = b"%d" % number
        tell(sim, "alpha", SharedAdd(key="open", element=element))
        tell(sim, "beta", SharedDiscard(key="open", element=element))
        sim.world.run(TIDY_PAUSE)
    assert shown(sim, "open") is None
    for number in range(20):
        sim.world.ask(sim["alpha"], SharedAdd(key="open", element=b"%d" % number))
    over = refused(sim.world.ask(sim["alpha"], SharedAdd(key="open", element=b'"one too many"')))
    assert (over.kind, over.message[:17]) == (FailureKind.REJECTED, "quota: 21 entries")
