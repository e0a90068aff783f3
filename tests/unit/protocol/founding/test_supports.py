"""A member sends SUPPORT when it is ready to govern. The receiver counts it, keeps it, or records an offence."""

from __future__ import annotations

import pytest

from consensus.blocks import GovernTx, SupportStatement, TakeoverTx, encode_tx, support
from mesh.protocol.commands import DraftTakeover
from mesh.protocol.founding.handover import Handover
from mesh.protocol.outbox import pack
from tests.support.governed import result
from tests.support.lost_creator import of_before, start
from tests.support.small_swarms import CREATORS_RULE
from tests.support.takeovers import OTHERS
from wire import cbor, cose
from wire.ids import swarm_id_of
from wire.time import SECOND
from wire.types import Channel, ContentType, MessageType


@pytest.mark.matrix
@pytest.mark.parametrize(
    "says",
    [
        pytest.param({"swarm": b"o" * 16}, id="other than the sender"),
        pytest.param({"federation": b"o" * 32}, id="from another federation"),
        pytest.param(None, id="of nothing"),
    ],
)
def test_support_that_is_invalid_in_any_block_is_an_offence(says: dict[str, object] | None) -> None:
    """An invalid support is dropped as an offence. If it were kept, one member could block a handover or takeover."""
    sim = of_before(*OTHERS)
    start(sim, "alpha", *OTHERS, config=CREATORS_RULE)
    for name in ("alpha", "gamma"):
        context = sim.node(name).context
        beta, federation = sim.swarms["beta"], context.federation
        good = {"federation": federation, "swarm": swarm_id_of(beta.root.public), "term": 1}
        payload = b"x" if says is None else cbor.encode_struct(SupportStatement(**{**good, **says}))  # type: ignore[arg-type]
        raw = cose.seal(ContentType.SUPPORT, payload, beta.queen(), federation)
        sim.world.hear(sim[name], sim["beta"], Channel.MESH, pack(MessageType.SUPPORT, raw))
        assert sim.node(name).services.find(Handover).supports() == {}
        assert sum(count for what, count in context.counters.items() if what.startswith("offence_")) == 1


@pytest.mark.long
def test_a_support_in_another_queens_name_is_an_offence() -> None:
    sim = of_before(*OTHERS)
    start(sim, *OTHERS, config=CREATORS_RULE)
    context = sim.node("gamma").context
    beta = swarm_id_of(sim.swarms["beta"].root.public)
    raw = support(context.federation, beta, 1, sim.swarms["beta"].queen(2))
    sim.world.hear(sim["gamma"], sim["beta"], Channel.MESH, pack(MessageType.SUPPORT, raw))
    assert context.counters["offence_signature"] == 1


@pytest.mark.matrix
@pytest.mark.parametrize("term", [0, 2])
def test_support_from_another_term_is_ignored(term: int) -> None:
    """A support for another term is ignored but is no offence, since its sender's chain may be ahead or behind."""
    sim = of_before(*OTHERS)
    start(sim, *OTHERS, config=CREATORS_RULE)
    context = sim.node("gamma").context
    beta = sim.swarms["beta"]
    raw = support(context.federation, swarm_id_of(beta.root.public), term, beta.queen(2))
    sim.world.hear(sim["gamma"], sim["beta"], Channel.MESH, pack(MessageType.SUPPORT, raw))
    assert sim.node("gamma").services.find(Handover).supports() == {}
    assert not any("offence" in name for name in context.counters)


@pytest.mark.long
def test_a_support_that_arrives_before_the_block_with_its_term_counts_later() -> None:
    """beta's support arrives before the creator's block with beta's new term."""
    sim = of_before(*OTHERS)
    start(sim, "alpha", *OTHERS, config=CREATORS_RULE)
    beta = sim.swarms["beta"]
    raw = support(sim.node("gamma").context.federation, swarm_id_of(beta.root.public), 2, beta.queen(2))
    sim.world.hear(sim["gamma"], sim["beta"], Channel.MESH, pack(MessageType.SUPPORT, raw))
    sim.world.stop(sim["beta"])
    beta.term = 2
    beta.certify(sim.node("gamma").context.federation)
    start(sim, "beta", config=CREATORS_RULE)
    sim.settle()
    assert list(sim.node("gamma").services.find(Handover).supports()) == [swarm_id_of(beta.root.public)]


@pytest.mark.long
def test_a_support_from_an_earlier_term_does_not_count() -> None:
    """A SUPPORT from beta's earlier term does not count: the takeover draft lists only delta and gamma."""
    sim = of_before(*OTHERS)
    start(sim, *OTHERS)
    start(sim, "alpha", config=CREATORS_RULE)
    beta = sim.swarms["beta"]
    sim.world.stop(sim["beta"])
    beta.term = 2
    beta.certify(sim.node("gamma").context.federation)
    start(sim, "beta", config=CREATORS_RULE)
    sim.settle()
    sim.world.stop(sim["alpha"])
    sim.world.run(SECOND)
    assert result(sim.world.ask(sim["gamma"], DraftTakeover()))["supporters"] == ["delta", "gamma"]


@pytest.mark.matrix
@pytest.mark.parametrize("kind", [GovernTx, TakeoverTx])
def test_a_handover_transaction_from_a_member_is_an_offence(kind: type[GovernTx | TakeoverTx]) -> None:
    """A member submits its own handover transaction, with queens of its choice."""
    sim = of_before(*OTHERS)
    start(sim, "alpha", *OTHERS, config=CREATORS_RULE)
    context = sim.node("alpha").context
    beta = sim.swarms["beta"]
    tx = encode_tx(kind((support(context.federation, swarm_id_of(beta.root.public), 1, beta.queen()),)))
    sim.world.hear(sim["alpha"], sim["beta"], Channel.MESH, pack(MessageType.TX_SUBMIT, tx))
    assert not context.chain.governed
    assert sum(count for what, count in context.counters.items() if what.startswith("offence_")) == 1
