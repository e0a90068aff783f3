"""A join request to the node is validated and stored as one line, or refused."""

from __future__ import annotations

import pytest

from bootstrap.home.checksummed_file import parse, render
from bootstrap.identity.identity import intent_fields
from mesh.protocol.commands import Join
from mesh.protocol.members.intent import parse_intent
from tests.support.chain_builder import ChainBuilder, peer
from tests.support.outcomes import raises
from wire.errors import UsageError

TICKET = ChainBuilder().ticket().text
PEER = f"/ip4/10.0.0.1/tcp/4150/p2p/{peer('alpha')}"


@pytest.mark.parametrize(
    "operation",
    [Join(ticket=f"\n{TICKET[:50]}\r\n\u200b{TICKET[50:]}"), Join(peer=PEER, federation="ab" * 32), Join(lan=True)],
    ids=["ticket", "peer", "lan"],
)
def test_a_stored_join_intent_parses_to_the_same_join(operation: Join) -> None:
    fields = intent_fields(parse_intent(operation))
    kept = parse("pending join", render("pending join", fields))
    again = Join(
        ticket=kept.get("ticket"), peer=kept.get("peer"), lan="lan" in kept, federation=kept.get("federation")
    )
    assert intent_fields(parse_intent(again)) == fields


@pytest.mark.parametrize("text", [f"/ip4/10.0.0.1\n{PEER}", f"{PEER}\n", f"\u202e{PEER}"])
def test_multiline_address_is_refused(text: str) -> None:
    for operation in (Join(peer=text), Join(ask=(PEER, text))):
        with raises(UsageError, "invalid address", "`zenmesh status`"):
            parse_intent(operation)


def test_ticket_request_cannot_be_combined_with_other_join_methods() -> None:
    with raises(UsageError, "`ask` cannot", "`ticket`"):
        parse_intent(Join(ticket=TICKET, ask=(PEER,)))
