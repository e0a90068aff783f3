"""A listing by prefix follows the log, and reads only what it returns."""

from __future__ import annotations

from random import Random

import pytest

from crdt import namespace
from crdt.ops import Op, OpKind
from crdt.owner_log import Flag
from crdt.sorted_keys import SortedKeys
from tests.support.replicas import LogWriter
from tests.support.sync_pair import Ring
from tests.unit.crdt.test_shared import write


def op(kind: OpKind, key: str, collection: str = "memory") -> Op:
    return Op(collection=collection, key=key, kind=kind, value=None if kind is OpKind.DEL else b"1", observed=())


def listed(writer: LogWriter, prefix: str = "", after: str | None = None) -> list[str]:
    return [key for key, _ in writer.replica.items(writer.author.swarm, "memory", prefix, after)]


@pytest.mark.parametrize("seed", range(3))
def test_the_index_follows_writes_removals_and_cuts(seed: int) -> None:
    random, writer, states = Random(seed), LogWriter(Ring(), "alpha"), [set()]
    for _ in range(100):
        key, other, after = ("".join(random.choices("abé", k=random.randint(1, 3))) for _ in range(3))
        kind = random.choice([OpKind.PUT, OpKind.DEL])
        write(writer, op(kind, key), op(OpKind.ADD, other), op(OpKind.PUT, other, "other"))
        states.append(states[-1] | {key} if kind is OpKind.PUT else states[-1] - {key})
        assert listed(writer) == sorted(states[-1])
        assert listed(writer, key[0], after) == sorted(one for one in states[-1] if one[0] == key[0] and one > after)
    for seq in (40, 0):
        writer.replica.logs[writer.author].cut_at(seq, Flag.CLOSED)
        assert listed(writer) == sorted(states[seq])


def test_only_the_matches_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    writer, decode, read = LogWriter(Ring(), "alpha"), namespace.decode_entry, []
    write(writer, *(op(OpKind.PUT, f"{number:03}") for number in range(200)))
    monkeypatch.setattr(namespace, "decode_entry", lambda raw, term: read.append(raw) or decode(raw, term))
    assert len(listed(writer, "07")) == len(read) == 10


def test_sorted_keys_can_be_counted_and_reversed() -> None:
    keys = SortedKeys("bca")
    assert (len(keys), list(reversed(keys))) == (3, ["c", "b", "a"])
