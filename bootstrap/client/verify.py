"""Verifies a decision offline. It needs only the genesis: no node, no home and no trust.

The document's blocks are replayed from the genesis, each checked by the rules and the voters at its height. Then the
document is rendered again from the result, and must match byte for byte. Otherwise a part that the proof does not
cover could be changed unnoticed.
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
    """The document fails verification; the message says where."""


@dataclass(frozen=True, slots=True)
class Verified:
    """A verified decision: its document, its signers, and the swarms' names at that time, by id."""

    document: Document
    signers: tuple[str, ...]
    names: Mapping[str, str]


def spelled(document: Document, *, ascii_only: bool = False) -> str:
    """Return the text of a decision file."""
    return json.dumps(document, ensure_ascii=ascii_only) + "\n"


def portable(document: Document) -> Document:
    """Return a decision in the form that every release verifies. Its ballots are then only in its blocks."""
    return {name: value for name, value in document.items() if name != "votes"}


def printed(document: Document) -> str:
    """Return the text that `--json` prints for a decision, to a terminal or to a file."""
    return dump_json(document) + "\n"


def verify(text: bytes, genesis: bytes) -> Verified:
    """Verify the decision in `text` against `genesis`, and return it. Raises NotProven."""
    with suppress(UnicodeError):
        text = saved_text(text).encode()
    said = _parsed(text)
    federation = sha256(genesis).hex()
    if said["federation_id"] != federation:
        raise NotProven(f"it is of federation {said['federation_id']}, and the genesis of {federation}")
    chain, voters = _replayed(genesis, said["proof"])
    proposal = _bytes(said["proposal"], "the id of the proposal")
    outcome = chain.standing.outcomes.get(proposal)
    if outcome is None or outcome.height != chain.height:
        raise NotProven(f"its last block does not decide proposal {said['proposal']}")
    proven = proofs.document(chain, proposal, chain.records())
    meant = proven if "votes" in said else portable(proven)
    if text not in (spelled(meant).encode(), spelled(meant, ascii_only=True).encode(), printed(meant).encode()):
        raise NotProven(_difference(said, meant))
    names = {swarm.hex(): member.name for swarm, member in chain.state.membership.everyone.items()}
    return Verified(proven, _signers(chain, voters), names)


def _parsed(text: bytes) -> dict[str, Any]:
    try:
        said = json.loads(text)
    except (ValueError, RecursionError):
        raise NotProven("it is not JSON: it was cut or changed") from None
    if not isinstance(said, dict) or not {"federation_id", "proposal", "proof"} <= said.keys():
        raise NotProven(
            "it holds no decision with its proof: take one with `zenmesh decisions --id ID --output FILE`"
        )
    return said


def _replayed(genesis: bytes, proof: object) -> tuple[Chain, ValidatorSet]:
    """Return the replayed chain and the voters for its last block."""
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
            raise NotProven(f"block {height} of its proof comes twice")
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
    """Describe the first difference between a document and what its blocks prove."""
    for name, value in proven.items():
        if said.get(name) != value:
            return f"it says {name} = {_short(said.get(name))}, and its blocks say {_short(value)}"
    added = sorted(said.keys() - proven.keys())
    if added:
        return f"it says {added[0]!r}, which is not in its blocks"
    return "its text was changed or reformatted: a decision file must stay exactly as zenmesh wrote it"


def _short(value: object) -> str:
    text = json.dumps(value)
    return text if len(text) <= 60 else f"{text[:57]}…"
