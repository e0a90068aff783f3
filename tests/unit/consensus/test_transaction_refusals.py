"""Each transaction has its effect, and each reason to refuse one has its own message."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.blocks import (
    MAX_TX,
    PromoteTx,
    TermBumpTx,
    decode_tx,
    encode_tx,
    join_tx,
    leave_tx,
    promote_tx,
    term_bump_tx,
)
from consensus.certificates import YEAR_MS
from consensus.genesis import Params
from consensus.invitations import MAX_WITHOUT_VOTE
from consensus.membership import MemberState
from consensus.tickets import seal_join
from consensus.transactions import PROMOTE_HEIGHTS
from tests.support.chain_builder import CREATED_MS, DAY_MS, ChainBuilder, certificate, peer, queen, root, swarm
from tests.support.outcomes import raises
from wire import cbor, cose
from wire.errors import DecodeError, ProtocolViolation, RemoteError, Stale
from wire.ids import sha256
from wire.types import ContentType

Make = Callable[[ChainBuilder], bytes]
ZERO = bytes(32)


@pytest.fixture
def builder() -> ChainBuilder:
    """alpha governs, beta is active, gamma a learner, delta has left."""
    builder = ChainBuilder()
    builder.order(builder.join("beta"), builder.join("gamma"), builder.join("delta"))
    builder.order(builder.promote("beta"), builder.leave("delta"))
    return builder


def standing(builder: ChainBuilder, name: str) -> tuple[MemberState, int, int]:
    member = builder.chain.member(swarm(name))
    assert member is not None
    return member.state, member.term, member.weight


def test_ticket_admits_a_learner_and_is_consumed(builder: ChainBuilder) -> None:
    builder.order(builder.join("eve"))
    assert standing(builder, "eve") == (MemberState.LEARNER, 1, 0)
    assert builder.chain.member_by_peer(peer("eve")) == builder.chain.member_by_name("eve")


def test_a_promotion_gives_a_learner_its_weight(builder: ChainBuilder) -> None:
    builder.order(builder.promote("gamma"))
    assert standing(builder, "gamma") == (MemberState.ACTIVE, 1, 1)


@pytest.mark.parametrize("term", [2, 3, 7, (1 << 31) - 1])
def test_a_later_term_replaces_the_key_and_closes_the_log(builder: ChainBuilder, term: int) -> None:
    builder.order(builder.bump("beta", term, (5, sha256(b"head"))))
    assert standing(builder, "beta") == (MemberState.ACTIVE, term, 1)
    assert builder.chain.queen_key(swarm("beta"), 1) == queen("beta").public
    assert builder.chain.queen_key(swarm("beta"), term) == queen("beta", term).public
    assert builder.chain.close_of(swarm("beta"), 1) == (5, sha256(b"head"))
    assert builder.chain.close_of(swarm("beta"), term) is None


def test_departed_member_loses_membership_but_its_keys_stay_known(builder: ChainBuilder) -> None:
    assert builder.chain.member(swarm("delta")) is None
    assert builder.chain.member_by_name("delta") is None
    assert builder.chain.queen_key(swarm("delta"), 1) == queen("delta").public


def test_a_member_that_left_returns_in_a_later_term(builder: ChainBuilder) -> None:
    builder.order(builder.join("delta", term=2))
    assert standing(builder, "delta") == (MemberState.LEARNER, 2, 0)
    assert builder.chain.queen_key(swarm("delta"), 1) == queen("delta").public


def used_ticket(builder: ChainBuilder) -> bytes:
    ticket = builder.ticket()
    first, second = builder.certificate("eve"), builder.certificate("frank")
    builder.order(join_tx(ticket.grant, first, seal_join(ticket, first)))
    return join_tx(ticket.grant, second, seal_join(ticket, second))


def by_ticket(builder: ChainBuilder, name: str = "eve", **changes: object) -> bytes:
    ticket, proof = builder.ticket(**changes), builder.certificate(name)
    return join_tx(ticket.grant, proof, seal_join(ticket, proof))


def overheard(builder: ChainBuilder) -> bytes:
    ticket = builder.ticket()
    return join_tx(ticket.grant, builder.certificate("eve"), seal_join(ticket, builder.certificate("frank")))


def one_guest_too_many(builder: ChainBuilder) -> bytes:
    builder.order(*(builder.join(f"n{number}", "beta") for number in range(MAX_WITHOUT_VOTE)))
    return builder.join("late", "beta")


def stale(builder: ChainBuilder) -> bytes:
    promotion = builder.promote("gamma")
    for number in range(PROMOTE_HEIGHTS + 1):
        builder.order(builder.bump("beta", number + 2))
    return promotion


def ordered(builder: ChainBuilder, first: bytes, then: bytes) -> bytes:
    builder.order(first)
    return then


JOINS = [
    pytest.param(lambda r: r.join("beta"), "beta is a member already", id="a member"),
    pytest.param(lambda r: r.join("eve", name="beta"), "the name 'beta' is taken", id="the name of a member"),
    pytest.param(lambda r: r.join("eve", peer=peer("beta")), "speaks for another member", id="a member's node"),
    pytest.param(lambda r: r.join("delta"), "returns with a term after 1", id="returning in its old term"),
    pytest.param(
        lambda r: r.join("eve", not_after_ms=CREATED_MS + 2000), "the certificate has expired", id="expired"
    ),
    pytest.param(lambda r: join_tx(None, r.certificate("eve"), None), "requires a ticket", id="without any ticket"),
    pytest.param(
        lambda r: join_tx(r.ticket().grant, r.certificate("eve"), None), "requires a ticket", id="half a ticket"
    ),
    pytest.param(used_ticket, "ticket has already been used", id="a ticket that was used"),
    pytest.param(lambda r: by_ticket(r, expires_ms=CREATED_MS), "the ticket has expired", id="an expired ticket"),
    pytest.param(
        lambda r: by_ticket(r, inviter=swarm("nobody")), "inviter is not a current member", id="a stranger's ticket"
    ),
    pytest.param(lambda r: r.join("eve", "delta"), "inviter is not a current member", id="a ticket of one who left"),
    pytest.param(
        lambda r: by_ticket(r, inviter_term=2), "different term of its inviter", id="a ticket of no such term"
    ),
    pytest.param(
        lambda r: by_ticket(r, inviter_key=queen("beta")), "not signed by its inviter", id="a forged ticket"
    ),
    pytest.param(overheard, "not signed with the ticket key", id="an overheard ticket"),
    pytest.param(one_guest_too_many, "limit of 16 non-voting members", id="too many guests of one inviter"),
    pytest.param(
        lambda r: join_tx(None, certificate(sha256(b"x"), "eve"), None, approved=True),
        "for this federation",
        id="another federation's",
    ),
]

PROMOTIONS = [
    pytest.param(lambda r: r.promote("beta"), "beta is not a learner", id="active already"),
    pytest.param(lambda r: r.promote("eve"), "swarm that is not currently a member", id="a stranger"),
    pytest.param(lambda r: r.promote("delta"), "swarm that is not currently a member", id="one who left"),
    pytest.param(lambda r: r.promote("gamma", term=2), "not signed by the learner's queen", id="another key"),
    pytest.param(stale, "no longer recent", id="a block long past"),
    pytest.param(
        lambda r: promote_tx(r.federation, swarm("gamma"), 3, ZERO, queen("gamma")), "not have yet", id="one to come"
    ),
    pytest.param(
        lambda r: promote_tx(r.federation, swarm("gamma"), 2, ZERO, queen("gamma")),
        "not on this chain",
        id="another chain's",
    ),
    pytest.param(
        lambda r: encode_tx(
            PromoteTx(swarm("beta"), decode_tx(r.promote("gamma")).statement)  # type: ignore[union-attr]
        ),
        "not signed by the learner's queen",
        id="another's statement",
    ),
    pytest.param(
        lambda r: promote_tx(sha256(b"x"), swarm("gamma"), 0, ZERO, queen("gamma")),
        "for this federation",
        id="another federation's",
    ),
]


def bump_statement(builder: ChainBuilder, federation: bytes) -> bytes:
    """A new term of beta whose statement names `federation`, sealed for ours."""
    statement = [federation, builder.certificate("beta", 2), 0, ZERO]
    sealed = cose.seal(ContentType.TERM_BUMP, cbor.encode(statement), queen("beta", 2), builder.federation)
    return encode_tx(TermBumpTx(sealed))


def leave_statement(builder: ChainBuilder, federation: bytes) -> bytes:
    sealed = cose.seal(
        ContentType.LEAVE, cbor.encode([federation, swarm("beta"), 1]), queen("beta"), builder.federation
    )
    return cbor.encode([4, cbor.encode([sealed])])


BUMPS = [
    pytest.param(lambda r: r.bump("beta", 1), "beta is already in term 1", id="the term that is"),
    pytest.param(lambda r: r.bump("eve", 2), "no member has the id", id="a stranger"),
    pytest.param(lambda r: r.bump("delta", 2), "no member has the id", id="one who left"),
    pytest.param(
        lambda r: r.bump("beta", 2, name="bob"), "cannot change the swarm's root key or name", id="another name"
    ),
    pytest.param(lambda r: r.bump("beta", 2, peer=peer("gamma")), "speaks for another member", id="another's node"),
    pytest.param(
        lambda r: term_bump_tx(r.federation, r.certificate("beta", 2), queen("beta"), 0, ZERO),
        "not signed by its queen",
        id="sealed by the old queen",
    ),
    pytest.param(lambda r: r.bump("beta", 2, root=root("eve")), "no member has the id", id="signed by another root"),
    pytest.param(lambda r: bump_statement(r, sha256(b"x")), "for this federation", id="another federation's words"),
]

LEAVES = [
    pytest.param(lambda r: r.leave("alpha"), "creator cannot leave", id="the creator"),
    pytest.param(lambda r: r.leave("eve"), "not signed by the member's queen", id="a stranger"),
    pytest.param(lambda r: r.leave("delta"), "delta has already left", id="one who left"),
    pytest.param(lambda r: r.leave("beta", 2), "has not reached yet", id="a term to come"),
    pytest.param(
        lambda r: leave_tx(r.federation, swarm("beta"), 1, queen("gamma")),
        "not signed by the member's queen",
        id="another's key",
    ),
    pytest.param(lambda r: leave_statement(r, sha256(b"x")), "to another federation", id="another federation's"),
]


@pytest.mark.parametrize(("make", "why"), [*JOINS, *PROMOTIONS, *BUMPS, *LEAVES])
def test_invalid_transaction_is_refused(builder: ChainBuilder, make: Make, why: str) -> None:
    tx = make(builder)
    before = builder.chain.state_hash
    with pytest.raises(RemoteError, match=why):
        builder.check(tx)
    with pytest.raises(RemoteError, match=why):
        builder.chain.propose([tx], builder.now_ms, builder.governor)
    assert builder.chain.state_hash == before


@pytest.mark.parametrize(
    ("make", "overtaken"),
    [
        pytest.param(lambda r: r.promote("beta"), True, id="a promotion of who is active"),
        pytest.param(stale, True, id="a promotion over a block long past"),
        pytest.param(
            lambda r: promote_tx(r.federation, swarm("gamma"), 3, ZERO, queen("gamma")), True, id="over one to come"
        ),
        pytest.param(
            lambda r: promote_tx(r.federation, swarm("gamma"), 3, ZERO, queen("heir")),
            True,
            id="by who may be queen then",
        ),
        pytest.param(
            lambda r: promote_tx(r.federation, swarm("gamma"), 1, ZERO, queen("heir")),
            False,
            id="by who is not queen",
        ),
        pytest.param(
            lambda r: promote_tx(r.federation, swarm("gamma"), 2, ZERO, queen("gamma")), False, id="another chain's"
        ),
        pytest.param(lambda r: r.bump("beta", 1), True, id="a term that is"),
        pytest.param(lambda r: ordered(r, r.bump("beta", 2), r.bump("beta", 1)), True, id="a term that was"),
        pytest.param(lambda r: r.bump("beta", 1, peer=peer("eve")), False, id="the number of a term, another node"),
        pytest.param(lambda r: ordered(r, r.bump("beta", 3), r.bump("beta", 2)), False, id="a term that was skipped"),
        pytest.param(lambda r: r.join("beta"), True, id="a join of a member, that two members relayed"),
        pytest.param(used_ticket, True, id="a join with a ticket that another swarm used meanwhile"),
        pytest.param(lambda r: by_ticket(r, expires_ms=CREATED_MS), True, id="a join with a ticket that has ended"),
        pytest.param(lambda r: r.join("eve", not_after_ms=CREATED_MS + 2000), True, id="a join that took too long"),
        pytest.param(lambda r: r.leave("delta"), True, id="a leave of who left"),
        pytest.param(lambda r: r.leave("beta", 2), True, id="a leave in a term to come"),
        pytest.param(lambda r: r.leave("eve"), False, id="a leave of a stranger"),
    ],
)
def test_only_a_transaction_that_was_once_valid_is_refused_as_stale(
    builder: ChainBuilder, make: Make, overtaken: bool
) -> None:
    with pytest.raises(RemoteError) as caught:
        builder.check(make(builder))
    assert isinstance(caught.value, Stale) is overtaken


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        pytest.param(b"", "not CBOR", id="nothing"),
        pytest.param(cbor.encode([17, b"x"]), "with a known kind", id="an unknown kind"),
        pytest.param(cbor.encode([True, b"x"]), "with a known kind", id="a kind that only compares equal"),
        pytest.param(cbor.encode([1]), "with a known kind", id="no body"),
        pytest.param(cbor.encode([1, cbor.encode([])]), "not a JoinTx", id="an empty body"),
        pytest.param(cbor.encode([4, cbor.encode([b"x", b"more"])]), "items of CBOR", id="a field too many"),
        pytest.param(bytes(MAX_TX + 1), "65536 are allowed", id="too long"),
    ],
)
def test_a_malformed_transaction_is_refused(raw: bytes, why: str) -> None:
    with pytest.raises(RemoteError, match=why) as caught:
        decode_tx(raw)
    assert isinstance(caught.value, DecodeError) or len(raw) > MAX_TX


def test_a_transaction_that_is_too_long_is_refused_before_it_is_read(builder: ChainBuilder) -> None:
    with pytest.raises(RemoteError, match=f"limit of {MAX_TX} bytes"):
        builder.check(bytes(MAX_TX + 1))


def test_guests_of_the_creator_and_approved_members_are_exempt_from_the_invitation_limit(
    builder: ChainBuilder,
) -> None:
    builder.order(*(builder.join(f"m{n}") for n in range(5)))
    one_guest_too_many(builder)
    ticket, proof = builder.ticket("beta"), builder.certificate("late")
    builder.order(join_tx(ticket.grant, proof, seal_join(ticket, proof), approved=True))
    assert builder.chain.member_by_name("late") is not None


def test_an_open_federation_admits_any_applicant() -> None:
    builder = ChainBuilder(Params(admission="open"))
    builder.order(join_tx(None, builder.certificate("eve"), None))
    assert builder.chain.member_by_name("eve") is not None


def test_ticket_expires_with_its_inviters_term(builder: ChainBuilder) -> None:
    invitation = builder.join("eve", "beta")
    builder.check(invitation)
    builder.order(builder.bump("beta", 2))
    with raises(ProtocolViolation, "different term", "inviter"):
        builder.check(invitation)
    builder.check(builder.join("eve", "beta"))


@pytest.mark.parametrize("back", range(PROMOTE_HEIGHTS + 1))
def test_a_promotion_may_name_one_of_the_last_blocks(builder: ChainBuilder, back: int) -> None:
    promotion = builder.promote("gamma")
    for number in range(back):
        builder.order(builder.bump("beta", number + 2))
    builder.order(promotion)
    assert standing(builder, "gamma")[0] is MemberState.ACTIVE


def test_certificates_and_tickets_end_at_their_last_millisecond(builder: ChainBuilder) -> None:
    builder.now_ms = CREATED_MS + DAY_MS
    with pytest.raises(RemoteError, match="the ticket has expired"):
        builder.check(builder.join("eve"))
    builder.now_ms = CREATED_MS + YEAR_MS
    with pytest.raises(RemoteError, match="the certificate has expired"):
        builder.check(builder.approve("eve"))
    builder.now_ms -= 1
    builder.check(builder.approve("eve"))
