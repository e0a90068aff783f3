"""The secret of a fleet: its text survives an editor, no other text is taken, and a proof fits one link only."""

from __future__ import annotations

import hmac

import cbor2
import pytest
from msgspec.structs import replace

from consensus.governance.proposals import ProposalBody, Subject
from consensus.secret import Secret
from wire.errors import UsageError

SECRET, OTHER = Secret(bytes(range(32))), Secret(bytes(32))


@pytest.mark.parametrize("secret", [SECRET, OTHER, Secret(b"\xff" * 32)])
@pytest.mark.parametrize("saved", ["{}", "{}\n", "  {}\r\n\r\n"])
def test_secret_round_trips(secret, saved) -> None:
    assert Secret.parse(saved.format(secret.text)) == secret


@pytest.mark.parametrize("text", ["", "hunter2", "a" * 64, "zm1" + SECRET.text[4:]])
def test_human_chosen_secret_is_refused(text) -> None:
    with pytest.raises(UsageError, match="guessable"):
        Secret.parse(text)


@pytest.mark.parametrize(
    "text", ["zms1", "zms1pässword0", SECRET.text[:-1], SECRET.text + "x" * 30, "zms1" + "1" * 36]
)
def test_a_damaged_secret_is_refused_and_never_shown(text) -> None:
    with pytest.raises(UsageError, match="truncated or mistyped") as refused:
        Secret.parse(text)
    assert text not in str(refused.value)
    assert SECRET.key.hex() not in repr(SECRET) == "Secret()"


def test_proof_is_the_specified_hmac_and_is_bound_to_link_and_direction() -> None:
    proof = SECRET.proof("a", "b")
    assert proof == hmac.digest(SECRET.key, cbor2.dumps(["zenmesh fleet link", "a", "b"]), "sha256")
    assert SECRET.proves(proof, "a", "b")
    assert not SECRET.proves(proof, "b", "a")
    assert not SECRET.proves(proof, "a", "between")
    assert not OTHER.proves(proof, "a", "b")
    assert SECRET.id != OTHER.id


def test_secret_mark_is_bound_to_one_proposal() -> None:
    body = ProposalBody(
        federation=bytes(32),
        proposal=bytes(16),
        proposer=bytes(16),
        term=1,
        subject=Subject.FEDERATION_POLICY,
        action="admit",
        details=b"one",
        created_ms=1,
        deadline_ms=2,
    )
    marked = replace(body, proposal=SECRET.proposal_id(body))
    assert (SECRET.marks(body), SECRET.marks(marked), OTHER.marks(marked)) == (False, True, False)
    for change in ({"details": b"two"}, {"action": "expel"}, {"proposer": b"x" * 16}, {"created_ms": 0}):
        assert not SECRET.marks(replace(marked, **change))


def test_recovery_secret_identifies_one_federation() -> None:
    random, federation = bytes(range(20)), b"f" * 32
    tag = hmac.digest(random, cbor2.dumps(["zenmesh fleet recovery", federation]), "sha256")[:12]
    recovery = Secret.parse(SECRET.for_recovery(federation).text)
    assert recovery.key == random + tag
    assert recovery.recovers_to(federation)
    assert not recovery.recovers_to(b"g" * 32)
    assert not SECRET.recovers_to(federation)
