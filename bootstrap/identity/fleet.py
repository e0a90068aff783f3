"""Provides root key signatures for a node that creates or joins a federation using a fleet secret."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from bootstrap.home.config import Config
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import queen_terms
from bootstrap.identity.certificates import JOINING, Claims, certificate_of, certify_term, root_of
from bootstrap.identity.identity import Outsider
from consensus.certificates import peek_cert, year_from
from consensus.genesis import Params, make_genesis
from consensus.membership import Member
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.fleet.newcomer import Signer
from wire.ids import FederationId

DEFAULT_NAME = "fleet"


def uses_secret(outsider: Outsider, wall_ms: int) -> bool:
    """Return whether the node should join using the fleet secret.

    A node that has an unexpired ticket does not use the secret. Neither does a backup node, because its queen admits
    it.
    """
    ticket = outsider.intent.ticket if outsider.intent else None
    return not outsider.applicant.backup and (ticket is None or ticket.expires_ms <= wall_ms)


def signer_of(home: Home, config: Config, applicant: Applicant, wall_ms: Callable[[], int]) -> Signer:
    """Return the callbacks that sign a certificate or a new genesis with the home's root key.

    Raises ConfigError if the key is missing.
    """
    root_of(home, rule=JOINING)

    def certify_as(name: str, federation: FederationId, known_ms: int, member: Member | None) -> bytes:
        raw = applicant.certify(federation, known_ms, member)
        held = peek_cert(raw)
        if held.name == name:
            return raw
        claims = Claims(name=name, project=config.project)
        return certify_term(home, federation, root_of(home), held.term, claims, held.not_after_ms)

    def named(name: str) -> Applicant:
        return replace(applicant, name=name, certify=lambda *known: certify_as(name, *known))

    def found() -> bytes:
        # Remove any certificate from an earlier join attempt. The genesis contains the new certificate.
        home.certificate_file.unlink(missing_ok=True)
        root, now_ms = root_of(home), wall_ms()
        term = max(queen_terms(home.keys))
        certificate = certificate_of(home, None, root, term, Claims.of(config), year_from(now_ms))
        params = Params(admission="ticket", profile=config.profile.value)
        return make_genesis(config.federation or DEFAULT_NAME, params, certificate, now_ms, root)

    return Signer(named=named, found=found)
