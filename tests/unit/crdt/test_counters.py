"""Counters: their sums, bounds and encoding."""

import pytest

from crdt.counters import MAX_COUNTER, MAX_STATE, GCounter, PNCounter
from tests.support.offences import charged
from wire import cbor
from wire.errors import DecodeError, Offence, ProposalTooLarge, UsageError

ALICE, BOB = b"a", b"b"


@pytest.mark.parametrize(
    ("type_", "story", "value"),
    [
        pytest.param(GCounter, "", 0, id="grow-only: starts at zero"),
        pytest.param(GCounter, "a+2 a+3", 5, id="grow-only: an actor's additions add up"),
        pytest.param(GCounter, "a+2 b+3", 5, id="grow-only: concurrent additions add up"),
        pytest.param(GCounter, "a+2 = a+1 b+1 =", 4, id="grow-only: merging twice counts once"),
        pytest.param(PNCounter, "a+2 b-5", -3, id="up and down: goes below zero"),
        pytest.param(PNCounter, "a+2 = a-2 b-2", -2, id="up and down: concurrent decrements add up"),
    ],
)
def test_a_counter_has_the_expected_value_after_each_history(type_, story, value):
    """In a story, "a+2" means that Alice adds 2, and "=" that the copies merge. They also merge at the end."""
    copies = dict.fromkeys((ALICE, BOB), type_())
    for word in [*story.split(), "="]:
        if word == "=":
            copies = dict.fromkeys(copies, copies[ALICE].join(copies[BOB]))
        else:
            actor = word[0].encode()
            copies[actor] = copies[actor].join(copies[actor].add(actor, int(word[1:])))
    assert copies[ALICE].value == value


@pytest.mark.parametrize(
    "act",
    [
        pytest.param(lambda: GCounter().add(ALICE, 0), id="grow-only: nothing"),
        pytest.param(lambda: GCounter().add(ALICE, 5).add(ALICE, 0), id="grow-only: nothing more"),
        pytest.param(lambda: GCounter().add(ALICE, 5).add(ALICE, -1), id="grow-only: less"),
        pytest.param(lambda: GCounter().add(ALICE, MAX_COUNTER).add(ALICE, 1), id="grow-only: a total over 63 bits"),
        pytest.param(lambda: GCounter().add(b"", 1), id="an actor without a name"),
        pytest.param(lambda: GCounter().add(b"a" * 65, 1), id="an actor with too long a name"),
        pytest.param(lambda: PNCounter().add(ALICE, 0), id="up and down: nothing"),
        pytest.param(lambda: PNCounter().add(ALICE, -MAX_COUNTER).add(ALICE, -1), id="decrements over 63 bits"),
    ],
)
def test_invalid_counter_operations_are_refused(act):
    with pytest.raises(UsageError):
        act()


def test_the_delta_of_a_sum_carries_the_actors_total_alone():
    shared = GCounter().add(BOB, 7).join(GCounter().add(ALICE, 2))
    assert shared.add(ALICE, 3) == GCounter().add(ALICE, 5)


def test_a_counter_is_encoded_as_documented():
    counter = PNCounter().add(BOB, 2).join(PNCounter().add(ALICE, 1)).join(PNCounter().add(ALICE, -5))
    raw = cbor.encode([4, [[b"a", 1], [b"b", 2]], [[b"a", 5]]])
    assert (counter.encode(), PNCounter.decode(raw)) == (raw, counter)


@pytest.mark.parametrize(
    "plain",
    [
        pytest.param([4, []], id="a part is missing"),
        pytest.param([4, [], [], []], id="a part too many"),
        pytest.param({"a": 1}, id="no list"),
        pytest.param([3, [], []], id="another type tag"),
        pytest.param([4, [[b"a", 0]], []], id="a zero"),
        pytest.param([4, [[b"a", True]], []], id="a total that only equals one"),
        pytest.param([4, [[b"", 1]], []], id="an actor without a name"),
        pytest.param([4, [[b"z" * 65, 1]], []], id="an actor with too long a name"),
        pytest.param([4, [[b"a", 1 << 63]], []], id="a total over 63 bits"),
        pytest.param([4, [[b"b", 1], [b"a", 1]], []], id="rows out of order"),
        pytest.param([4, [], [[b"a", 1], [b"a", 2]]], id="an actor twice"),
    ],
)
def test_malformed_counters_are_refused(plain):
    with pytest.raises(DecodeError):
        PNCounter.decode(cbor.encode(plain))


def test_a_counter_over_its_limit_is_neither_sent_nor_read():
    full = PNCounter(GCounter({number.to_bytes(64): 1 for number in range(MAX_STATE // 64)}))
    with pytest.raises(ProposalTooLarge, match=str(MAX_STATE)):
        full.encode()
    with charged(Offence.OVERSIZE, DecodeError):
        PNCounter.decode(bytes(MAX_STATE + 1))
