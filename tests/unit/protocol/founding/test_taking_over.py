"""The creator is lost before the handover. Nodes draft a block, root keys sign it, and the others continue."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from consensus.blocks import Core, RenewTx, block_hash, encode_tx, sign_core
from consensus.certificates import YEAR_MS
from consensus.membership import MemberState
from mesh.protocol.commands import (
    DraftTakeover,
    FailureKind,
    GetStatus,
    MemoryGet,
    Outcome,
    TakeOver,
)
from mesh.protocol.effects import Send
from mesh.protocol.governance.replica_driver import ReplicaDriver
from tests.support import images
from tests.support.governed import propose, refused, result, voting
from tests.support.lost_creator import READY, of_before, start
from tests.support.outcomes import mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation
from tests.support.small_world import Host
from tests.support.takeovers import OTHERS
from wire import cbor
from wire.ids import PeerId, swarm_id_of
from wire.keys import SigningKey
from wire.time import SECOND
from wire.types import ContentType, MessageType


@pytest.fixture
@images.cached
def sim() -> SimFederation:
    """All nodes but alpha run the new version."""
    sim = of_before(*OTHERS)
    start(sim, *OTHERS)
    return sim


def draft(sim: SimFederation, name: str) -> Any:
    return result(sim.world.ask(sim[name], DraftTakeover()))


def row(sim: SimFederation, drafted: Any, name: str, key: SigningKey | None = None) -> str:
    """Return an operator's signature, made from the request alone and without a node."""
    block = bytes.fromhex(drafted["block"])
    epoch = sim.node(next(one for one in OTHERS if sim[one].machine)).context.chain.epoch
    core = Core(bytes.fromhex(drafted["federation_id"]), epoch, 0, drafted["height"], block_hash(block))
    root = sim.swarms[name].root
    return (swarm_id_of(root.public) + sign_core(core, key or root, ContentType.TAKEOVER)).hex()


def submit(sim: SimFederation, name: str, drafted: Any, signers: Iterable[str]) -> Outcome:
    rows = tuple(row(sim, drafted, signer) for signer in signers)
    return sim.world.ask(sim[name], TakeOver(block=drafted["block"], signatures=rows))


def states(sim: SimFederation, name: str) -> dict[str, MemberState]:
    return {member.name: member.state for member in sim.node(name).context.chain.members()}


def governed(sim: SimFederation) -> bool:
    return all(
        node.context.chain.governed and node.services.find(ReplicaDriver).replica.voting for node in sim.nodes()
    )


def test_the_others_take_over_and_decide(sim: SimFederation) -> None:
    federation = sim.node("beta").context.federation
    drafted = draft(sim, "beta")
    assert draft(sim, "gamma") == drafted, "whoever drafts it drafts the same"
    assert (drafted["creator"], drafted["needed"], len(drafted["members"])) == ("alpha", 3, 4)
    assert (drafted["supporters"], drafted["learners"], drafted["out_of_reach"]) == (
        sorted(OTHERS),
        ["alpha"],
        ["alpha"],
    )
    done = result(submit(sim, "delta", drafted, OTHERS))
    assert (done["height"], done["signed_by"], done["voters"]) == (drafted["height"], sorted(OTHERS), sorted(OTHERS))
    assert sim.node("delta").services.find(ReplicaDriver).replica.voting, "it goes on at once, whoever speaks next"
    sim.world.run_until(lambda: governed(sim))
    assert {node.context.federation for node in sim.nodes()} == {federation}
    assert states(sim, "gamma") == {"alpha": MemberState.LEARNER, **dict.fromkeys(OTHERS, MemberState.ACTIVE)}
    values: Any = result(sim.world.ask(sim["gamma"], MemoryGet(key="plan")))["values"]
    assert values == {"alpha": "by alpha"}
    assert result(propose(sim, "beta"))["status"] == "APPROVED"


@pytest.mark.long
def test_a_takeover_survives_a_crash_of_all_nodes(sim: SimFederation) -> None:
    drafted = draft(sim, "beta")
    result(submit(sim, "beta", drafted, OTHERS))
    sim.world.run(SECOND)
    for name in OTHERS:
        sim.world.crash(sim[name])
    start(sim, *OTHERS)
    assert governed(sim)
    assert result(propose(sim, "gamma"))["status"] == "APPROVED"


@pytest.mark.long
def test_a_node_that_was_away_follows_and_gets_its_vote(sim: SimFederation) -> None:
    sim.world.stop(sim["delta"])
    sim.world.run(SECOND)
    drafted = draft(sim, "beta")
    assert (drafted["learners"], drafted["out_of_reach"]) == (["alpha", "delta"], ["alpha", "delta"])
    result(submit(sim, "beta", drafted, OTHERS))
    sim.world.run_until(lambda: governed(sim))
    assert states(sim, "beta")["delta"] is MemberState.LEARNER
    start(sim, "delta")
    sim.world.run_until(lambda: states(sim, "delta")["delta"] is MemberState.ACTIVE)


@pytest.mark.long
def test_returning_creator_follows_the_takeover_as_an_ordinary_queen(sim: SimFederation) -> None:
    result(submit(sim, "beta", draft(sim, "beta"), OTHERS))
    sim.world.run_until(lambda: governed(sim))
    start(sim, "alpha")
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    sim.settle()
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"


@pytest.mark.long
def test_a_creator_in_a_new_term_waits_for_the_blocks_that_others_show(sim: SimFederation) -> None:
    """The creator must not order its new term while peers report later blocks, since that height is decided."""
    drafted = draft(sim, "beta")
    result(submit(sim, "beta", drafted, OTHERS))
    sim.world.run_until(lambda: governed(sim))
    sim.world.tamper = without_blocks
    begin_anew(sim)
    assert len(sim.node("alpha").context.links.members()) == len(OTHERS)
    assert sim.node("alpha").context.chain.height == drafted["height"] - 1
    sim.world.tamper = None
    assert result(propose(sim, "beta"))["status"] == "APPROVED"
    is_back(sim)
    assert not any("offence" in name for node in sim.nodes() for name in node.context.counters)


def without_blocks(host: Host, peer: PeerId, send: Send) -> bytes | None:
    """Hold back all CHAIN_BLOCKS."""
    code, _ = cbor.decode(send.message)  # type: ignore[misc]
    return None if code == MessageType.CHAIN_BLOCKS else send.message


def begin_anew(sim: SimFederation) -> None:
    """Run `zenmesh recover --new-term`, and start the node."""
    alpha = sim.swarms["alpha"]
    alpha.term = 2
    alpha.certify(sim.node("beta").context.federation)
    start(sim, "alpha")


def is_back(sim: SimFederation) -> None:
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    sim.settle()
    assert sim.node("beta").context.chain.creator.term == 2


@pytest.mark.long
def test_a_creator_that_continued_while_partitioned_is_on_a_fork(sim: SimFederation) -> None:
    """Each side keeps the block that it got first, and treats the other one as an offence."""
    drafted = draft(sim, "beta")
    sim.world.partition([sim["alpha"]], [sim[name] for name in OTHERS])
    start(sim, "alpha", config=CREATORS_RULE)
    result(sim.world.ask(sim["alpha"], sim.renewal("alpha", YEAR_MS + 1)))
    assert sim.node("alpha").context.chain.height == drafted["height"]
    sim.config = READY
    result(submit(sim, "beta", drafted, OTHERS))
    sim.world.run_until(lambda: all(sim.node(name).context.chain.governed for name in OTHERS))
    assert result(propose(sim, "beta"))["status"] == "APPROVED", "the others go on"
    sim.world.heal()
    sim.world.run(60 * SECOND)
    assert not sim.node("alpha").context.chain.governed
    assert sim.node("alpha").context.counters["offence_chain"] > 0
    assert result(propose(sim, "gamma"))["status"] == "APPROVED"
    sim.world.stop(sim["alpha"])
    sim["alpha"].wipe()  # its chain is given up, and the root key begins a new term
    begin_anew(sim)
    is_back(sim)


def said(outcome: Outcome) -> str:
    failure = refused(outcome)
    assert failure.kind in (FailureKind.REJECTED, FailureKind.NO_QUORUM, FailureKind.USAGE)
    return failure.message


def test_status_names_the_takeover_as_the_remedy(sim: SimFederation) -> None:
    status: Any = result(sim.world.ask(sim["beta"], GetStatus()))
    remedy = "start its node; if it is permanently lost, run `zenmesh takeover request` (requires 3 of 4 root keys)"
    assert status["consensus"]["handover"]["remedy"] == remedy
    assert (status["quorum"]["state"], status["quorum"]["remedy"]) == ("MINORITY", remedy)


def test_takeover_is_refused_while_the_creator_is_reachable(sim: SimFederation) -> None:
    drafted = draft(sim, "beta")
    start(sim, "alpha", config=CREATORS_RULE)
    for outcome in (sim.world.ask(sim["beta"], DraftTakeover()), submit(sim, "beta", drafted, OTHERS)):
        assert mentions(said(outcome), "alpha", "governs", "is reachable")
    assert "the creator's node" in said(sim.world.ask(sim["alpha"], DraftTakeover()))
    assert not sim.node("beta").context.chain.governed


def test_takeover_is_refused_once_the_queens_govern(sim: SimFederation) -> None:
    drafted = draft(sim, "beta")
    result(submit(sim, "beta", drafted, OTHERS))
    for outcome in (sim.world.ask(sim["beta"], DraftTakeover()), submit(sim, "beta", drafted, OTHERS)):
        assert "queens already govern" in said(outcome)


@pytest.mark.long
def test_no_takeover_is_drafted_if_no_queen_is_ready() -> None:
    sim = of_before(*OTHERS)
    start(sim, *OTHERS, config=CREATORS_RULE)
    assert "no queen is ready" in said(sim.world.ask(sim["beta"], DraftTakeover()))


@pytest.mark.long
def test_a_node_that_may_not_sign_drafts_nothing(sim: SimFederation) -> None:
    """A read-only node drafts no takeover, because its own queen would not be among the new voters."""
    for name in OTHERS[1:]:
        sim.world.stop(sim[name])
    sim.restart("beta")
    told = said(sim.world.ask(sim["beta"], DraftTakeover()))
    assert "takeover request: read-only" in told


def test_a_node_that_is_behind_drafts_nothing(sim: SimFederation) -> None:
    """The creator's later blocks, which another member holds, must come first."""
    context = sim.node("beta").context
    context.links.members()[0].shows(context.chain.height + 1, context.chain.height)
    assert "has newer blocks" in said(sim.world.ask(sim["beta"], DraftTakeover()))


def test_too_few_signatures_are_refused_with_the_names_of_the_missing_members(sim: SimFederation) -> None:
    outcome = submit(sim, "beta", draft(sim, "beta"), ["beta", "gamma", "gamma"])
    assert refused(outcome).kind is FailureKind.NO_QUORUM
    assert mentions(said(outcome), "2 of 4", "requires 3", ": alpha, delta")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        pytest.param(
            lambda rows: [*rows[:2], rows[2][:-2] + ("00" if rows[2][-2:] != "00" else "01")],
            "the signature of",
            id="a changed signature",
        ),
        pytest.param(lambda rows: [*rows[:2], rows[2][:-2]], "the signature of", id="a signature that was cut"),
        pytest.param(lambda rows: [rows[0][:32] + rows[1][32:], *rows], "not made with its root key", id="another's"),
        pytest.param(lambda rows: [*rows, "00" * 80], "is not a member of this federation", id="a stranger's"),
        pytest.param(lambda rows: [*rows, "what"], "must be hexadecimal", id="no signature"),
    ],
)
def test_a_signature_that_does_not_count_is_named(sim: SimFederation, spoil: Any, why: str) -> None:
    drafted = draft(sim, "beta")
    rows = spoil([row(sim, drafted, name) for name in OTHERS])
    outcome = sim.world.ask(sim["beta"], TakeOver(block=drafted["block"], signatures=tuple(rows)))
    assert why in said(outcome)
    assert not sim.node("beta").context.chain.governed


def test_queen_key_is_not_accepted_as_a_root_key(sim: SimFederation) -> None:
    drafted = draft(sim, "beta")
    rows = tuple(row(sim, drafted, name, sim.swarms[name].queen()) for name in OTHERS)
    outcome = sim.world.ask(sim["beta"], TakeOver(block=drafted["block"], signatures=rows))
    assert mentions(said(outcome), "not made with", "root key")


def test_a_block_that_does_not_extend_the_chain_is_redrafted(sim: SimFederation) -> None:
    drafted = {**draft(sim, "beta"), "block": "00"}
    assert "create a new request" in said(submit(sim, "beta", drafted, OTHERS))


def test_root_keys_order_nothing_else(sim: SimFederation) -> None:
    """A takeover is refused if the root keys sign an ordinary block, even one that the creator could order."""
    chain = sim.node("beta").context.chain
    renewed = encode_tx(RenewTx(bytes.fromhex(sim.renewal("alpha", YEAR_MS + 1).certificate)))
    drafted = {**draft(sim, "beta"), "block": chain.draft([renewed], 0).block.hex()}
    assert "takeover failed: " in said(submit(sim, "beta", drafted, OTHERS))
    assert chain.height + 1 == drafted["height"]


@pytest.mark.long
def test_takeover_among_three_members_needs_the_creators_root_key() -> None:
    sim = of_before("beta", "gamma")
    start(sim, "beta", "gamma")
    drafted = draft(sim, "beta")
    assert mentions(said(submit(sim, "beta", drafted, ["beta", "gamma"])), "2 of 3", "requires 3", ": alpha")
    result(submit(sim, "beta", drafted, ["alpha", "beta", "gamma"]))
    sim.world.run_until(lambda: governed(sim))
    assert result(propose(sim, "beta"))["status"] == "APPROVED"
