"""The timing of a node's own writes: batching, gossip, and the wait for others to hold them."""

from __future__ import annotations

import pytest

from crdt.ops import Op, OpKind
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Failure, FailureKind, MemoryPut, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.timers import Timers
from mesh.protocol.effects import Publish, Reply, Send
from mesh.protocol.events import Command
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.batch_pace import BatchPace, Stream
from mesh.protocol.replication.memory import COLLECTION
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Write, Writer
from tests.support.small_swarms import SimFederation, formed
from wire.time import SECOND

CONFIG = NodeConfig()
PAUSE, PATIENCE = CONFIG.gossip_interval, CONFIG.replicated_deadline


def writer_of(sim: SimFederation) -> Writer:
    sim.form()
    node = sim.node("alpha")
    return Writer(node.context, node.services.find(QuorumContact), node.services.find(Signing))


def submit(writer: Writer, out: Outbox, *, size: int = 1, replicated: bool = False) -> None:
    op = Op(collection=COLLECTION, key="k", kind=OpKind.PUT, value=b"v" * (size - 1), observed=())
    writer.submit(Write(request_id=1, op=op, replicated=replicated), out)


def write(writer: Writer, now: int, *, replicated: bool = False) -> Outbox:
    out = Outbox()
    submit(writer, out, replicated=replicated)
    writer.flush_all(now, out)
    return out


@pytest.mark.parametrize(("size", "later", "waiting"), [(399, 0, 1), (400, 0, 0), (1, 99, 1), (1, 100, 0)])
def test_after_a_batch_a_write_waits_until_the_next_is_full_or_due(size: int, later: int, waiting: int) -> None:
    sim = SimFederation("alpha", config=NodeConfig(flush_bytes=400, flush_interval=100))
    writer, out = writer_of(sim), Outbox()
    submit(writer, out)
    writer.flush(sim.world.now, out)
    assert writer.pending == 0, "the first leaves at once"
    submit(writer, out, size=size)
    writer.flush(sim.world.now + later, out)
    assert writer.pending == waiting


@pytest.mark.long
@pytest.mark.parametrize(("writers", "batches"), [(1, range(90, 101)), (3, range(28, 36))])
def test_concurrent_writers_share_the_batch_rate_of_one_writer(writers: int, batches: range) -> None:
    sim = formed("alpha", "beta", "gamma", config=NodeConfig(flush_shortest=SECOND // 100))
    context = sim.node("alpha").context
    counts = []
    for second in range(4):
        for number in range(500):
            for name in list(sim.swarms)[:writers]:
                put = MemoryPut(key=f"k{number}", value=b"%d" % second)
                sim.world.deliver(sim[name], Command(request_id=number, operation=put))
            sim.world.run(SECOND // 500)
        counts.append(context.replica.row(context.me.author).seq)
    assert counts[3] - counts[2] in batches


@pytest.mark.parametrize(
    ("after", "published"),
    [
        pytest.param([0], [1], id="the first"),
        pytest.param([0, PAUSE - 1], [1, 0], id="too soon after another"),
        pytest.param([0, PAUSE], [1, 1], id="a pause later"),
        pytest.param([0, PAUSE - 1, PAUSE, 2 * PAUSE - 1, 2 * PAUSE], [1, 0, 1, 0, 1], id="pauses are between two"),
    ],
)
def test_gossip_of_own_writes_is_rate_limited(after: list[int], published: list[int]) -> None:
    sim = SimFederation("alpha", config=NodeConfig(direct_members=0))
    writer = writer_of(sim)
    sent = [write(writer, sim.world.now + later).effects for later in after]
    assert [sum(isinstance(effect, Publish) for effect in effects) for effects in sent] == published


def test_with_gossip_writes_each_batch_goes_by_gossip_alone() -> None:
    sim = SimFederation("alpha", "beta", config=NodeConfig(gossip_writes=True))
    writer = writer_of(sim)
    for _ in range(3):
        effects = write(writer, sim.world.now).effects
        assert [type(effect) for effect in effects if isinstance(effect, Publish | Send)] == [Publish]


@pytest.mark.long
@pytest.mark.parametrize("config", [NodeConfig(gossip_writes=True), NodeConfig(direct_members=0)])
def test_a_replicated_write_is_confirmed_where_writes_go_by_gossip(config: NodeConfig) -> None:
    sim = SimFederation("alpha", "beta", "gamma", config=config)
    sim.form()
    sim.world.run(5 * SECOND)
    assert isinstance(sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"1", replicated=True)), Success)


def test_replicated_write_waits_until_its_timeout() -> None:
    sim = SimFederation("alpha", "beta")
    writer, now = writer_of(sim), sim.world.now
    timers = sim.node("alpha").context.timers = Timers()
    assert not any(isinstance(effect, Reply) for effect in write(writer, now, replicated=True).effects)
    out = Outbox()
    for later in (0, PATIENCE // 2, PATIENCE - 1):
        timers.tick(now + later, out)
        assert out.effects == []
    timers.tick(now + PATIENCE, out)
    (answer,) = out.effects
    assert isinstance(answer, Reply)
    assert isinstance(answer.outcome, Failure)
    assert answer.outcome.kind is FailureKind.NO_QUORUM
    timers.tick(now + 2 * PATIENCE, out)
    assert len(out.effects) == 1


@pytest.mark.parametrize(
    ("members", "gossip", "size", "per_second"),
    [(3, False, 0, 400), (9, False, 0, 200), (100, False, 0, 100), (3, True, 0, 100), (65, False, 128 * 1024, 2)],
)
def test_the_batch_rate_falls_as_the_federation_grows(
    members: int, gossip: bool, size: int, per_second: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = formed("alpha", config=NodeConfig(gossip_writes=gossip))
    monkeypatch.setattr(Context, "population", lambda context: members)
    pace, now = BatchPace(sim.node("alpha").context), sim.world.now + 10 * SECOND
    pace.wrote(Stream.MESSAGES, now, size)
    assert pace.due(Stream.MESSAGES) - now == SECOND // per_second
