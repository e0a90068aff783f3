"""A ticket is one line that round-trips and hides its secret. An invalid one is refused with a reason."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import base58
import pytest

from consensus.tickets import (
    MAX_TEXT,
    Anchor,
    Ticket,
    check_join,
    make_ticket,
    open_grant,
    parse_ticket,
    peek_grant,
    seal_join,
)
from tests.support.chain_builder import CREATED_MS, DAY_MS, ChainBuilder, key, queen, swarm
from tests.support.outcomes import raises
from wire import cbor, keys
from wire.errors import DecodeError, RemoteError, UsageError
from wire.ids import sha256

BUILDER = ChainBuilder()
TICKET = BUILDER.ticket()


def written(body: bytes) -> str:
    return "zm1" + base58.b58encode(body + sha256(body)[:4]).decode()


def same(one: Ticket, other: Ticket) -> bool:
    return replace(one, key=other.key) == other and one.key.public == other.key.public


def test_ticket_round_trips() -> None:
    assert same(parse_ticket(TICKET.text), TICKET)
    assert (TICKET.federation, TICKET.federation_name) == (BUILDER.federation, "meadow")
    assert (TICKET.anchor.height, TICKET.anchor.block_hash) == (0, BUILDER.federation)
    assert TICKET.expires_ms == CREATED_MS + DAY_MS


@pytest.mark.parametrize(
    "dress",
    [
        pytest.param(lambda lines: "\n".join(f"> {line}" for line in lines), id="quoted in an answer"),
        pytest.param(lambda lines: " " + "\n  ".join(lines) + "\n", id="wrapped and indented"),
        pytest.param(lambda lines: "\u200b".join(lines), id="zero-width spaces"),
        pytest.param(lambda lines: "\ufeff" + "\u00ad".join(lines) + "\u2060", id="a mark in front, soft hyphens"),
        pytest.param(lambda lines: "=\r\n".join(lines), id="quoted-printable"),
        pytest.param(lambda lines: "`" + "".join(lines) + "`", id="code in a chat"),
        pytest.param(lambda lines: "\u201c" + "".join(lines) + "\u201d.", id="quotation marks and a full stop"),
        pytest.param(lambda lines: "".join(lines).encode("utf-16-le").decode(), id="sixteen bits a letter"),
    ],
)
def test_ticket_survives_reformatting_by_mail_and_chat_programs(dress: Callable[[list[str]], str]) -> None:
    lines = [TICKET.text[at : at + 60] for at in range(0, len(TICKET.text), 60)]
    parsed = parse_ticket(dress(lines))
    assert same(parsed, TICKET)
    assert parsed.text == TICKET.text


@pytest.mark.parametrize("text", ["zm1" + "2" * 120_000, "z m1" * 10_000, "zm1" + "2" * MAX_TEXT])
def test_an_overlong_ticket_is_refused_before_it_is_decoded(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Base58 decoding takes quadratic time: a ticket of 120,000 characters took 17 seconds."""
    monkeypatch.setattr(base58, "b58decode", lambda text: pytest.fail("it was decoded"))
    with raises(UsageError, f"limit of {MAX_TEXT}"):
        parse_ticket(text)


def test_longest_possible_ticket_is_parsed() -> None:
    ticket = BUILDER.ticket(addresses=["/dns4/" + "a" * 249] * 16, federation_name="m" * 64)
    assert len(ticket.text) <= MAX_TEXT


def test_repr_does_not_show_the_secret() -> None:
    shown = repr(TICKET)
    assert TICKET.text not in shown
    assert "SigningKey" not in shown


def test_at_most_sixteen_addresses_are_written() -> None:
    ticket = BUILDER.ticket(addresses=[f"/ip4/10.0.0.{n}/tcp/1" for n in range(20)])
    assert len(ticket.addresses) == 16


def test_a_ticket_whose_anchor_is_not_its_federation_is_refused() -> None:
    with pytest.raises(UsageError, match="anchor at height 0"):
        BUILDER.ticket(anchor=Anchor(0, 0, bytes(32)))


@pytest.mark.parametrize(
    ("text", "why"),
    [
        pytest.param("", "must start with zm1", id="nothing"),
        pytest.param("zm2" + TICKET.text[3:], "must start with zm1", id="another prefix"),
        pytest.param("zm1", "checksum mismatch", id="only the prefix"),
        pytest.param(TICKET.text[:-1], "checksum mismatch", id="cut by one letter"),
        pytest.param(TICKET.text[:-1] + ("2" if TICKET.text[-1] != "2" else "3"), "checksum", id="mistyped"),
        pytest.param(TICKET.text[:-1] + "0", "truncated or mistyped", id="a letter that base58 lacks"),
        pytest.param(TICKET.text + "ü", "truncated or mistyped", id="a letter that ASCII lacks"),
        pytest.param(written(b"\xff"), "corrupt or from an incompatible version", id="no CBOR inside"),
        pytest.param(
            written(cbor.encode([1, 2])), "corrupt or from an incompatible version", id="other fields inside"
        ),
        pytest.param(
            written(cbor.encode([b"x", bytes(32), [], [0, 0, bytes(32)], "meadow"])),
            "corrupt or from an incompatible version",
            id="a grant that is no envelope",
        ),
    ],
)
def test_an_invalid_ticket_is_refused_with_the_reason(text: str, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        parse_ticket(text)


def test_a_grant_is_opened_with_its_inviters_key() -> None:
    grant = open_grant(TICKET.grant, queen("alpha").public, BUILDER.federation, keys.verify)
    assert grant == peek_grant(TICKET.grant)
    assert (grant.inviter, grant.inviter_term) == (swarm("alpha"), 1)


@pytest.mark.parametrize(
    ("opener", "federation"),
    [
        pytest.param(queen("alpha", 2), BUILDER.federation, id="another key"),
        pytest.param(queen("alpha"), sha256(b"other"), id="another federation"),
    ],
)
def test_invalid_grant_is_refused(opener: keys.SigningKey, federation: bytes) -> None:
    with pytest.raises(RemoteError):
        open_grant(TICKET.grant, opener.public, federation, keys.verify)


CERTIFICATE = BUILDER.certificate("beta")
JOIN = seal_join(TICKET, CERTIFICATE)


def test_a_join_signed_by_the_ticket_holder_is_valid_for_its_certificate() -> None:
    check_join(JOIN, peek_grant(TICKET.grant), CERTIFICATE, keys.verify)


@pytest.mark.parametrize(
    ("join", "certificate"),
    [
        pytest.param(JOIN, BUILDER.certificate("eve"), id="overheard and used for another certificate"),
        pytest.param(seal_join(BUILDER.ticket(), CERTIFICATE), CERTIFICATE, id="signed with another ticket"),
    ],
)
def test_invalid_join_is_refused(join: bytes, certificate: bytes) -> None:
    with raises(DecodeError, "not signed", "ticket key"):
        check_join(join, peek_grant(TICKET.grant), certificate, keys.verify)


def test_ticket_creation_is_deterministic() -> None:
    made_of = {
        "federation": BUILDER.federation,
        "federation_name": "meadow",
        "inviter": swarm("alpha"),
        "inviter_term": 1,
        "inviter_key": queen("alpha"),
        "seed": key("seed").public,
        "ticket_id": bytes(16),
        "expires_ms": 1,
        "addresses": [],
        "anchor": TICKET.anchor,
    }
    assert make_ticket(**made_of) == make_ticket(**made_of)  # type: ignore[arg-type]
