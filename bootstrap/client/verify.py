"""Verifies a decision file offline, using only the genesis. No node, home or trusted party is required.

A decision file contains a description of the decision, and the blocks that prove it. The blocks are replayed from the
genesis, and each is checked against the rules and voters at its height. The file is then regenerated from the
replayed chain, and must match the original byte for byte. This comparison detects edits to the parts of the file that
the blocks do not prove.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from consensus.blocks import Certificate
from consensus.chain import Chain
from consensus.validators import ValidatorSet
from mesh.protocol.governance import proofs
from wire import cbor
from wire.errors import RemoteError, ZenmeshError
from wire.ids import SwarmId, sha256
from wire.text import dump_json, saved_text

Document = Mapping[str, Any]
_ENTRIES = ({"block", "certificate"}, {"block", "certificate", "state"})


class NotProven(ZenmeshError):
    """The document failed verification. The message identifies the invalid part."""


@dataclass(frozen=True, slots=True)
class Verified:
    """A verified decision, with its document and the names of its signers.

    `names` maps each swarm ID to the name that the swarm had when the decision was made.
    """

    document: Document
    signers: tuple[str, ...]
    names: Mapping[str, str]


def serialize_decision(document: Document, *, ascii_only: bool = False) -> str:
    """Serialize a decision to the text of a decision file."""
    return json.dumps(document, ensure_ascii=ascii_only) + "\n"


def portable(document: Document) -> Document:
    """Return a decision document without its `votes` field, so that every zenmesh release can verify it.

    No information is lost, because the decision's blocks also contain the votes.
    """
    return {name: value for name, value in document.items() if name != "votes"}


def printed(document: Document) -> str:
    """Return the text that a command prints for a decision when it is run with `--json`."""
    return dump_json(document) + "\n"


def verify(text: bytes, genesis: bytes) -> Verified:
    """Verify the decision in `text` against `genesis`, and return it. Raises NotProven."""
    with suppress(UnicodeError):
        text = saved_text(text).encode()
    said = _parsed(text)
    federation = sha256(genesis).hex()
    if said["federation_id"] != federation:
        raise NotProven(f"it belongs to federation {said['federation_id']}, but the genesis is for {federation}")
    chain, voters = _replayed(genesis, said["proof"])
    proposal = _bytes(said["proposal"], "the proposal ID")
    outcome = chain.standing.outcomes.get(proposal)
    if outcome is None or outcome.height != chain.height:
        raise NotProven(f"the last block in the file does not contain the decision on proposal {said['proposal']}")
    proven = proofs.document(chain, proposal, chain.records())
    meant = proven if "votes" in said else portable(proven)
    if text not in (
        serialize_decision(meant).encode(),
        serialize_decision(meant, ascii_only=True).encode(),
        printed(meant).encode(),
    ):
        raise NotProven(_difference(said, meant))
    names = {swarm.hex(): member.name for swarm, member in chain.state.membership.everyone.items()}
    return Verified(proven, _signers(chain, voters), names)


def _parsed(text: bytes) -> dict[str, Any]:
    try:
        said = json.loads(text)
    except (ValueError, RecursionError):
        raise NotProven("it is not valid JSON, so it was truncated or modified") from None
    if not isinstance(said, dict) or not {"federation_id", "proposal", "proof"} <= said.keys():
        raise NotProven(
            "it does not contain a decision with a proof: export one with `zenmesh decisions --id ID --output FILE`"
        )
    return said


def _replayed(genesis: bytes, proof: object) -> tuple[Chain, ValidatorSet]:
    """Validate the blocks in `proof` by replaying them from the genesis. Raises NotProven.

    Return the resulting chain, and the set of voters that were entitled to sign its last block.
    """
    if not isinstance(proof, list) or not proof:
        raise NotProven("its proof is not a list of blocks")
    chain = proofs.replay(genesis, ())
    voters = chain.validators()
    for height, row in enumerate(proof, 1):
        if not isinstance(row, dict) or row.keys() not in _ENTRIES:
            raise NotProven(f"entry {height} of its proof is not a block with its certificate")
        parts = {name: _bytes(text, f"the {name} of entry {height}") for name, text in row.items()}
        voters = chain.validators()
        try:
            grew = chain.append(parts["block"], parts["certificate"], parts.get("state"))
        except RemoteError as error:
            raise NotProven(f"block {height} of its proof is invalid: {error.detail}") from None
        if not grew:
            raise NotProven(f"block {height} of its proof is a duplicate")
    return chain, voters


def _bytes(text: object, what: str) -> bytes:
    try:
        return bytes.fromhex(text) if isinstance(text, str) else b""
    except ValueError:
        raise NotProven(f"{what} is not hexadecimal") from None


def _signers(chain: Chain, voters: ValidatorSet) -> tuple[str, ...]:
    """Return the names of the swarms that certified the last block."""
    _, raw = chain.all_blocks()[-1]
    bitmap = cbor.decode_as(raw, Certificate).signers
    positions = [at for at in range(len(bitmap) * 8) if bitmap[at // 8] >> at % 8 & 1]
    return tuple(proofs.name_of(chain, SwarmId(voters.validators[at].swarm)) for at in positions)


def _difference(said: Document, proven: Document) -> str:
    """Describe the first difference between the document's contents (`said`) and the values that its blocks prove."""
    for name, value in proven.items():
        if said.get(name) != value:
            return f"it claims {name} = {_short(said.get(name))}, but its blocks prove {_short(value)}"
    added = sorted(said.keys() - proven.keys())
    if added:
        return f"the file contains the field {added[0]!r}, which is not covered by its proof"
    return "it was modified or reformatted: a decision file must be kept exactly as zenmesh wrote it"


def _short(value: object) -> str:
    text = json.dumps(value)
    return text if len(text) <= 60 else f"{text[:57]}…"
