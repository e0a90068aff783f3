"""Detects votes that this replica signed but that are missing from its journal.

A disk that was rolled back, for example by a hypervisor, looks intact. The replica cannot tell that votes are
missing, and could vote twice. To detect this, each peer that connects sends a HEARD message. The message contains
statements that the peer previously received from this replica, about heights that are still undecided. The statements
carry the replica's signature and cannot be forged, so if even one is missing from the journal, data was lost.
Statements about decided heights or earlier epochs no longer bind the replica.

This module only detects the loss. The node then makes the replica abstain until a later epoch (`Replica.abstain`).
"""

from __future__ import annotations

from consensus.bft.messages import CONTENT, MAX_HEADER, ViewChangeHeader, open_core
from consensus.bft.safety import SafetyRules
from consensus.chain import Chain
from wire import cbor, cose, keys
from wire.errors import ProtocolViolation
from wire.types import ContentType

_PHASES = {content.value: phase for phase, content in CONTENT.items()}


def remembered(raw: bytes, rules: SafetyRules, chain: Chain, verify: keys.Verify) -> bool:
    """Whether the signed vote or view change `raw` is either in this replica's journal or obsolete.

    False means that the journal has lost data. A statement is obsolete if its epoch has ended, if it is a vote at a
    decided height, or if it was signed by another key, such as an earlier term's key.

    Raises:
        RemoteError: `raw` is malformed, forged, or neither a vote nor a VIEW_CHANGE.
    """
    envelope = cose.parse(raw, MAX_HEADER)
    cose.check(envelope, chain.federation_id, verify)
    if envelope.content_type == ContentType.VIEW_CHANGE:
        change = cbor.decode_as(envelope.payload, ViewChangeHeader)
        bound = change.epoch >= chain.epoch
        known = change.epoch == chain.epoch and change.new_view <= rules.view
    elif envelope.content_type in _PHASES:
        core = open_core(envelope.payload, chain.federation_id)
        phase = _PHASES[envelope.content_type]
        bound = core.epoch >= chain.epoch and core.height > chain.height
        known = core.epoch == chain.epoch and rules.voted(phase, core.view, core.height) == core.block_hash
    else:
        raise ProtocolViolation("HEARD message contains a statement that is neither a vote nor a VIEW_CHANGE")
    return known or not bound or envelope.kid != rules.public
