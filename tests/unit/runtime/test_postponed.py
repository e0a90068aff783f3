"""Acknowledgements of a burst of batches share an fsync, and nothing else is delayed or reordered."""

from mesh.protocol.effects import Persist, RecordKind, Send
from mesh.runtime.postponed import Postponed
from wire.ids import PeerId
from wire.types import Channel

MS = 1000
START = 5000 * MS
VOTE = Send(peer=PeerId("peer"), channel=Channel.MESH, message=b"vote")


def batch(number):
    ack = Send(peer=PeerId("peer"), channel=Channel.MESH, message=b"ack %d" % number, can_wait=True)
    return [Persist(kind=RecordKind.BATCH, body=b"%d" % number), ack]


def in_a_burst():
    postponed = Postponed()
    assert postponed.due(batch(1), START) == batch(1)
    assert postponed.due(batch(2), START + 2 * MS) == []
    return postponed


def test_a_burst_is_released_in_order_after_ten_milliseconds():
    postponed = in_a_burst()
    assert postponed.due(batch(3), START + 4 * MS) == []
    assert postponed.until == START + 10 * MS
    assert postponed.due([], START + 10 * MS) == batch(2) + batch(3)
    assert postponed.until is None


def test_any_other_message_releases_the_records_before_it():
    assert in_a_burst().due([VOTE], START + 3 * MS) == [*batch(2), VOTE]


def test_a_sender_that_waits_for_each_acknowledgement_is_delayed_once():
    postponed = in_a_burst()
    assert postponed.due([], START + 10 * MS) == batch(2)
    for number in range(3, 100):
        assert postponed.due(batch(number), START + (10 + 2 * number) * MS) == batch(number)


def test_a_record_without_an_acknowledgement_is_not_postponed():
    postponed, record = Postponed(), Persist(kind=RecordKind.TASK, body=b"task")
    postponed.due(batch(1), START)
    assert postponed.due([record], START + MS) == [record]
