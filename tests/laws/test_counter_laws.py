"""Counters form a join semilattice, converge on the sum of all additions, and have one encoding each."""

from contextlib import suppress
from functools import reduce

from hypothesis import given
from hypothesis import strategies as st

from crdt.counters import GCounter, PNCounter
from wire import cbor
from wire.errors import RemoteError

ACTORS = (b"a", b"bb", b"c")
JUNK = st.sampled_from([0, 1, -1, 1 << 63, (1 << 64) - 1, True, None, b"", b"a", b"z" * 65, "a", [], [[]], {}])

actors = st.sampled_from(ACTORS)
g_counters = st.dictionaries(actors, st.integers(1, 4)).map(GCounter)
counters = st.builds(PNCounter, g_counters, g_counters)


@given(counters, counters, counters)
def test_join_is_commutative_associative_and_idempotent(one, other, third):
    before = one.encode(), other.encode()
    joined = one.join(other)
    assert joined == other.join(one), "commutative"
    assert joined.join(third) == one.join(other.join(third)), "associative"
    assert one.join(one) == one, "idempotent"
    assert joined.join(one) == joined == joined.join(other), "an upper bound of both"
    assert one.join(PNCounter()) == one == PNCounter().join(one), "the empty value is neutral"
    assert (one.encode(), other.encode()) == before, "both sides are left alone"


@given(st.data())
def test_copies_converge_although_deltas_are_late_repeated_reordered_or_lost(data):
    """The model is a list of additions. A delta also delivers its actor's earlier additions of the same sign."""
    copies, known, log = dict.fromkeys(ACTORS, PNCounter()), {actor: set() for actor in ACTORS}, []

    def deliver(receiver, number):
        writer, amount, raw = log[number]
        copies[receiver] = copies[receiver].join(PNCounter.decode(raw))
        known[receiver] |= {at for at in range(number + 1) if log[at][0] == writer and log[at][1] * amount > 0}
        assert copies[receiver].value == sum(log[at][1] for at in known[receiver])

    for actor, amount in data.draw(st.lists(st.tuples(actors, st.integers(-9, 9).filter(bool)), max_size=12)):
        log.append((actor, amount, copies[actor].add(actor, amount).encode()))
        deliver(actor, len(log) - 1)
        for receiver, number in data.draw(st.lists(st.tuples(actors, st.integers(0, len(log) - 1)), max_size=3)):
            deliver(receiver, number)

    merged = reduce(PNCounter.join, copies.values())
    assert merged.value == sum(amount for _, amount, _ in log)
    deltas = [PNCounter.decode(raw) for _, _, raw in data.draw(st.permutations(log))]
    assert reduce(PNCounter.join, deltas, PNCounter()).encode() == merged.encode()


@given(counters, counters)
def test_a_counter_round_trips_and_has_one_encoding(one, other):
    assert PNCounter.decode(one.encode()) == one
    assert one.join(other).encode() == other.join(one).encode()
    assert (one == other) == (one.encode() == other.encode())


@given(st.binary(max_size=80))
def test_random_bytes_raise_only_remote_errors(raw):
    accept_or_refuse(raw)


@given(counters, st.data())
def test_mutated_bytes_raise_only_remote_errors(counter, data):
    raw = bytearray(counter.encode())
    at = data.draw(st.integers(0, len(raw) - 1))
    raw[at : at + data.draw(st.integers(0, 3))] = data.draw(st.binary(max_size=3))
    accept_or_refuse(bytes(raw))


@given(counters, st.data())
def test_mutated_rows_raise_only_remote_errors(counter, data):
    plain = cbor.decode(counter.encode())
    holder, index = data.draw(st.sampled_from(list(places(plain))))
    match data.draw(st.sampled_from(["replace", "insert", "remove", "double", "swap"])):
        case "replace":
            holder[index] = data.draw(JUNK)
        case "insert":
            holder.insert(index, data.draw(JUNK))
        case "remove":
            del holder[index]
        case "double":
            holder.insert(index, holder[index])
        case _:
            holder[index], holder[0] = holder[0], holder[index]
    accept_or_refuse(cbor.encode(plain))


def places(plain):
    """Yield the list and index of every item in `plain`, at any depth."""
    if isinstance(plain, list):
        for index, item in enumerate(plain):
            yield plain, index
            yield from places(item)


def accept_or_refuse(raw):
    """Assert that decoding `raw` raises RemoteError, or that `raw` is the canonical form of a joinable counter."""
    with suppress(RemoteError):
        counter = PNCounter.decode(raw)
        assert counter.encode() == raw
        assert counter.join(PNCounter()) == counter == counter.join(counter)
