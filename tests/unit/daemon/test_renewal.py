"""A certificate made with a wrong clock still works, and an expired one is renewed locally."""

from __future__ import annotations

from pathlib import Path

from bootstrap.daemon.renewal import renewal_of
from bootstrap.home.keyfiles import NODE, ROOT, queen, read_key
from bootstrap.identity.certificates import certify
from consensus.certificates import YEAR_MS, parse_member_cert
from mesh.protocol.commands import Failure, FailureKind, Success
from tests.support.commands import Machine, machine
from wire.ids import FederationId, peer_id_of, swarm_id_of
from wire.keys import SigningKey

NOW_MS = 1_800_000_000_000
FEDERATION = FederationId(b"f" * 32)


def ended(made: Machine, root: SigningKey) -> Success:
    """Return the member list that this machine's node gives when its certificate has expired."""
    key = read_key(made.home.keys, queen(1)).public
    row = {
        "swarm": "alpha",
        "project": "demo",
        "swarm_id": swarm_id_of(root.public).hex(),
        "term": 1,
        "queen_key": key.hex(),
        "peer_id": peer_id_of(read_key(made.home.keys, NODE).public),
        "expires_ms": NOW_MS,
        "certified_weight": 1,
        "backups": [],
    }
    return Success(result={"federation_id": FEDERATION.hex(), "members": [row]})


def test_expired_certificate_is_renewed_with_the_root_key_of_the_home(tmp_path: Path) -> None:
    made = machine(tmp_path, "alpha")
    answer = ended(made, read_key(made.home.keys, ROOT))
    renewal = renewal_of(made.home, answer, NOW_MS)
    assert renewal is not None
    certificate = parse_member_cert(bytes.fromhex(renewal.certificate), FEDERATION)
    assert (certificate.term, certificate.body.not_after_ms) == (1, NOW_MS + YEAR_MS)
    assert renewal_of(made.home, answer, NOW_MS - 1) is None, "it has not ended yet"
    assert renewal_of(made.home, Failure(kind=FailureKind.NOT_MEMBER, message=""), NOW_MS) is None


def test_another_swarms_root_key_renews_nothing(tmp_path: Path) -> None:
    made = machine(tmp_path, "alpha")
    assert renewal_of(made.home, ended(made, SigningKey(bytes(32))), NOW_MS) is None


def test_node_that_joins_with_a_clock_years_behind_gets_a_usable_certificate(tmp_path: Path) -> None:
    made = machine(tmp_path, "alpha")
    early = parse_member_cert(certify(made.home, FEDERATION, NOW_MS - 9 * YEAR_MS), FEDERATION)
    assert early.body.not_after_ms < NOW_MS
    raw = certify(made.home, FEDERATION, NOW_MS - 9 * YEAR_MS, NOW_MS)
    assert parse_member_cert(raw, FEDERATION).body.not_after_ms == NOW_MS + YEAR_MS
    assert certify(made.home, FEDERATION, NOW_MS, NOW_MS) == raw, "and keeps it"
