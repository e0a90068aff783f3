"""Every message that the protocol can produce fits the registry's limit, and the queue and frame that carry it."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest
from msgspec import inspect

from consensus.bft.messages import Heard
from consensus.bft.replica import BODIES
from lending.protocol.backups.messages import BackupLag
from lending.protocol.messages.senders import SENDERS
from lending.protocol.messages.step_messages import StepAnswer, StepPart, StepRequest
from lending.protocol.shared.calls.messages import SharedCall, SharedReply
from lending.protocol.shared.messages import FROM_FLEET, ArchivePage, ArchiveRequest, FleetHosting, ProgressCopied
from mesh.protocol.members.fleet.messages import FleetAnswer, FleetRequest
from mesh.protocol.members.pairing.exchange import PairRequest, PairResponse
from mesh.protocol.messages import (
    ChainRequest,
    Cloned,
    Held,
    Hello,
    Ping,
    ProbeReport,
    ProbeRequest,
    Refusal,
    RelayList,
    Seek,
)
from mesh.protocol.shared_log import messages as shared_log
from mesh.runtime.lanes import Lane, has_block
from wire.frame import MAX_BODY, encode_frame, pack_message
from wire.types import REGISTRY, Channel, MessageType

BOUNDED: dict[MessageType, type[msgspec.Struct]] = {
    **BODIES,
    MessageType.BACKUP_LAG: BackupLag,
    MessageType.BACKUP_LAG_ACK: BackupLag,
    MessageType.FLEET_HOST: FleetHosting,
    MessageType.PROGRESS_COPIED: ProgressCopied,
    MessageType.ARCHIVE_REQUEST: ArchiveRequest,
    MessageType.ARCHIVE_PAGE: ArchivePage,
    MessageType.SHARED_CALL: SharedCall,
    MessageType.SHARED_REPLY: SharedReply,
    MessageType.STEP: StepRequest,
    MessageType.STEP_PART: StepPart,
    MessageType.STEP_ANSWER: StepAnswer,
    MessageType.HEARD: Heard,
    MessageType.HELLO: Hello,
    MessageType.REFUSAL: Refusal,
    MessageType.PING: Ping,
    MessageType.PONG: Ping,
    MessageType.CHAIN_REQUEST: ChainRequest,
    MessageType.HELD: Held,
    MessageType.CLONED: Cloned,
    MessageType.SEEK: Seek,
    MessageType.PAIR_REQUEST: PairRequest,
    MessageType.PAIR_RESPONSE: PairResponse,
    MessageType.FLEET_REQUEST: FleetRequest,
    MessageType.FLEET_ANSWER: FleetAnswer,
    MessageType.LOG_WANTED: shared_log.LogWanted,
    MessageType.LOG_PREPARE: shared_log.LogPrepare,
    MessageType.LOG_PROMISE: shared_log.LogPromise,
    MessageType.LOG_FETCH: shared_log.LogFetch,
    MessageType.LOG_SURVEY: shared_log.LogSurvey,
    MessageType.LOG_ACK: shared_log.LogAck,
    MessageType.RELAYS: RelayList,
    MessageType.PROBE_REQUEST: ProbeRequest,
    MessageType.PROBE_REPORT: ProbeReport,
    MessageType.PROBE_ALARM: ProbeRequest,
}
WAYS = [(kind, channel) for kind, spec in REGISTRY.items() for channel in spec.channels if channel != Channel.GOSSIP]
HEAD = 5  # bytes in the header of a CBOR item of up to 4 GiB


def largest(kind: inspect.Type) -> int:
    """The maximum size of a value of this type, in bytes of CBOR."""
    match kind:
        case inspect.StructType():
            return HEAD + sum(largest(field.type) for field in kind.fields)
        case inspect.BytesType(max_length=int(most)):
            return HEAD + most
        case inspect.StrType(max_length=int(most)):
            return HEAD + 4 * most
        case inspect.VarTupleType(max_length=int(most)):
            return HEAD + most * largest(kind.item_type)
        case inspect.LiteralType():
            return HEAD + max(len(str(value).encode()) for value in kind.values)
        case inspect.IntType() | inspect.EnumType():
            return 9
        case inspect.NoneType() | inspect.BoolType():
            return 1
        case inspect.UnionType():
            return max(largest(one) for one in kind.types)
        case _:
            raise AssertionError(f"a field without a bound: {kind}")


@pytest.mark.parametrize(("kind", "body"), BOUNDED.items(), ids=[kind.name for kind in BOUNDED])
def test_the_largest_message_of_a_type_is_allowed(kind: MessageType, body: type[msgspec.Struct]) -> None:
    assert largest(inspect.type_info(body)) <= REGISTRY[kind].limit


@pytest.mark.parametrize(("kind", "channel"), WAYS, ids=[f"{kind.name}-{channel.name}" for kind, channel in WAYS])
def test_two_messages_of_maximum_size_fit_the_queue_and_one_fits_a_frame(kind: MessageType, channel: Channel) -> None:
    messages = [pack_message(kind, bytes([number]) * REGISTRY[kind].limit) for number in range(2)]
    stats: Counter[str] = Counter()
    lane = Lane(channel, stats, has_block(channel, messages[0]))
    assert [lane.put(message) for message in messages] == [True, True]
    assert not stats, "nothing was dropped"
    assert len(encode_frame(messages[:1], compress=False)) < MAX_BODY


def test_the_envelopes_of_the_fleet_fit_the_messages_that_they_enclose() -> None:
    overhead = 4 * 9
    for envelope, kinds in (MessageType.FROM_FLEET, FROM_FLEET), (MessageType.TO_FLEET, SENDERS):
        assert max(REGISTRY[kind].limit for kind in kinds) + overhead <= REGISTRY[envelope].limit
