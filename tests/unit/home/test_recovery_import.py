"""A recovered federation imports the shared entries exactly once, and has room for them."""

from __future__ import annotations

import pytest

from bootstrap.identity.switching import MembershipStatus
from consensus.genesis import Params
from frontends.cli.node.switching import _with_room_for_import
from mesh.protocol.node.leftovers import shared_records
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.carried_entries import CarriedEntries
from mesh.protocol.replication.shared import SharedAdd, SharedDiscard, SharedIncrement, SharedPut, SharedRemove
from tests.support.lenders import ask
from tests.support.small_swarms import formed


def test_import_is_repeated_after_a_crash_without_counting_twice() -> None:
    old = formed("alpha", "beta")
    for name, operation in [
        ("alpha", SharedIncrement(key="count", by=7)),
        ("beta", SharedIncrement(key="count", by=-10)),
        ("beta", SharedIncrement(key="zero", by=0)),
        ("beta", SharedPut(key="value", value=b"1.50")),
        ("beta", SharedPut(key="removed", value=b"1")),
        ("beta", SharedRemove(key="removed")),
        ("alpha", SharedAdd(key="set", element=b"1")),
        ("beta", SharedAdd(key="set", element=b"2")),
        ("beta", SharedAdd(key="set", element=b"3")),
        ("beta", SharedDiscard(key="set", element=b"3")),
    ]:
        ask(old, name, operation)
    old.settle()
    records = list(shared_records(old.node("alpha").context.replica))

    new = formed("alpha")
    service, shared = new.node("alpha").services.find(CarriedEntries), new.node("alpha").context.replica.shared
    for _ in range(2):  # the second time, as if the records that mark the entries as written were lost
        for record in records:
            service.restore(*record)
        service._write(new.world.now, Outbox())
        assert {key: kind.value for key, kind in shared.keys()} == {  # noqa: SIM118
            "count": "count",
            "zero": "count",
            "set": "set",
            "value": "value",
        }
        assert (shared.count("count"), shared.elements("set"), shared.value("value")) == (-3, [b"1", b"2"], b"1.50")
        assert not service.records()


def test_import_keeps_only_the_idempotency_keys_that_a_counter_remembers() -> None:
    old = formed("alpha", "beta")
    for name, operation in [
        ("alpha", SharedIncrement(key="count", by=1, id="removed")),
        ("beta", SharedRemove(key="count")),
        ("beta", SharedIncrement(key="count", by=10, id="counted")),
    ]:
        ask(old, name, operation)
        old.settle()
    new = formed("alpha")
    service = new.node("alpha").services.find(CarriedEntries)
    for record in shared_records(old.node("alpha").context.replica):
        service.restore(*record)
    service._write(new.world.now, Outbox())
    ask(new, "alpha", SharedIncrement(key="count", by=1, id="removed"))
    ask(new, "alpha", SharedIncrement(key="count", by=10, id="counted"))
    assert new.node("alpha").context.replica.shared.count("count") == 11


@pytest.mark.parametrize(
    ("entries", "size", "expected"), [(10, 100, (10_000, 4 << 20)), (30_000, 9 << 20, (60_000, 18 << 20))]
)
def test_quota_leaves_room_after_the_import(entries: int, size: int, expected: tuple[int, int]) -> None:
    usage = {"entries": entries, "bytes": size}
    leaving = MembershipStatus(genesis=None, others=[], is_member=True, has_backups=False, term=1, memory_usage=usage)
    params = _with_room_for_import(Params(), leaving)
    assert (params.entries_per_owner, params.bytes_per_owner) == expected
