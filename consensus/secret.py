"""The secret of a fleet: its text, and the proofs that are derived from it. The secret itself is never sent.

    text = "zms1" + base58(32 random bytes ‖ first 4 bytes of their SHA-256)

A proof is an HMAC, so only the secret's 256 random bits keep it from being guessed. The checksum refuses any text
that a person made up.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field

import base58

from consensus.governance.proposals import ProposalBody, ProposalId
from wire import cbor
from wire.errors import UsageError
from wire.ids import PeerId, sha256

PREFIX = "zms1"
SIZE = 32
_CHECKSUM = 4
_MAX_TEXT = 64


@dataclass(frozen=True, slots=True)
class Secret:
    """A fleet's secret. `key` must be `SIZE` random bytes."""

    key: bytes = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> Secret:
        """Read the text of a secret file. Raises UsageError, which never quotes the text."""
        text = text.strip()
        if not text.startswith(PREFIX):
            raise UsageError("it holds no secret that zenmesh has made, and any other may be easy to guess")
        try:
            raw = base58.b58decode(text[len(PREFIX) : _MAX_TEXT])
        except ValueError:
            raw = b""
        secret = cls(raw[:SIZE])
        if len(raw) != SIZE + _CHECKSUM or secret.text != text:
            raise UsageError("its secret was cut or mistyped")
        return secret

    @property
    def text(self) -> str:
        return PREFIX + base58.b58encode(self.key + sha256(self.key)[:_CHECKSUM]).decode()

    @property
    def id(self) -> bytes:
        """A value that tells two secrets apart in a node's own records."""
        return self._mac("id")

    def proof(self, sender: PeerId, receiver: PeerId) -> bytes:
        """Return the proof for one direction of a link.

        The link has proven both peer ids. So a machine in between cannot pass the proof on, or send it back.
        """
        return self._mac("link", sender, receiver)

    def proves(self, proof: bytes, sender: PeerId, receiver: PeerId) -> bool:
        return hmac.compare_digest(proof, self.proof(sender, receiver))

    def proposal_id(self, body: ProposalBody) -> ProposalId:
        """Return the id that marks a proposal as made by a holder of the secret. To all others it looks random."""
        return self._mac("proposal", body.federation, body.proposer, body.created_ms, body.action, body.details)[:16]

    def marks(self, body: ProposalBody) -> bool:
        return hmac.compare_digest(body.proposal, self.proposal_id(body))

    def _mac(self, purpose: str, *parts: object) -> bytes:
        return hmac.digest(self.key, cbor.encode([f"zenmesh fleet {purpose}", *parts]), "sha256")
