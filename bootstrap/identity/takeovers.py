"""Takeover files. Users copy them between a node and the machines with the root keys. They are not secret.

| file | created by | contains |
|---|---|---|
| takeover request | any member's node | the block, and the names of the members as that node knows them |
| signed takeover | a root key, offline | the same, the signing swarm, and its signature |

The signature covers the block, which gives the height, parent and supporters. The names are for display only, and are
not verified.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from bootstrap.home import checksummed_file
from consensus.blocks import MAX_BLOCK, Block, Core, SupportStatement, TakeoverTx, block_hash, decode_tx, sign_core
from wire import cbor, cose
from wire.errors import ConfigError, RemoteError, UsageError
from wire.ids import Digest, SwarmId, swarm_id_of
from wire.keys import SigningKey
from wire.types import ContentType

REQUEST, SIGNED = "takeover request", "signed takeover"
_REMEDIES = {
    REQUEST: "use a file created by `zenmesh takeover request`",
    SIGNED: "use a file created by `zenmesh takeover sign`",
}


@dataclass(frozen=True)
class Request:
    """A takeover block for root keys to sign. `names` maps hex member IDs to names."""

    federation: bytes
    federation_name: str
    raw: bytes
    names: Mapping[str, str]

    @cached_property
    def block(self) -> Block:
        return cbor.decode_as(self.raw, Block, MAX_BLOCK)

    @cached_property
    def supporters(self) -> list[str]:
        """The names of the members that support the takeover, and that will govern the federation after it.

        Raises RemoteError if the block cannot be decoded as a takeover.
        """
        (raw,) = self.block.txs
        tx = decode_tx(raw)
        assert isinstance(tx, TakeoverTx), (
            "expected a takeover transaction, since the file was validated when it was read"
        )
        statements = [cbor.decode_as(cose.parse(one).payload, SupportStatement) for one in tx.supports]
        return [self.name_of(SwarmId(statement.swarm)) for statement in statements]

    @property
    def hash(self) -> Digest:
        return block_hash(self.raw)

    @property
    def others(self) -> list[str]:
        """The names of the members that are not listed as supporters of the takeover.

        After the takeover, each of these members is unable to vote until it proves that its node is still running.
        """
        return sorted(name for name in self.names.values() if name not in self.supporters)

    def name_of(self, swarm: SwarmId) -> str:
        return self.names.get(swarm.hex(), swarm.hex())


@dataclass(frozen=True)
class Signature:
    """One member's signature on a takeover request."""

    request: Request
    swarm: SwarmId
    signature: bytes


def request_of(drafted: Mapping[str, object]) -> Request:
    members = drafted["members"]
    assert isinstance(members, list), "expected the API to return a list of members"
    return Request(
        bytes.fromhex(str(drafted["federation_id"])),
        str(drafted["federation_name"]),
        bytes.fromhex(str(drafted["block"])),
        {row["swarm_id"]: row["swarm"] for row in members},
    )


def write_request(path: Path, request: Request) -> None:
    """Write a takeover request to the file `path`. Raises StoreError, or UsageError if the file exists."""
    _write(path, REQUEST, _fields(request))


def read_request(path: Path) -> Request:
    return _read(path, REQUEST)[0]


def sign(request: Request, root: SigningKey) -> Signature:
    """Sign a takeover request with a root key. The signature is deterministic.

    Raises UsageError if the key does not belong to a member of the federation.
    """
    swarm = swarm_id_of(root.public)
    if swarm.hex() not in request.names:
        raise UsageError(f"this is not the root key of a member of {request.federation_name}: nothing was signed")
    block = request.block
    core = Core(request.federation, block.epoch, 0, block.height, request.hash)
    return Signature(request, swarm, sign_core(core, root, ContentType.TAKEOVER))


def write_signature(path: Path, signed: Signature) -> None:
    """Write a signed takeover request to the file `path`. Raises StoreError, or UsageError if the file exists."""
    fields = {"swarm": signed.swarm.hex(), "signature": signed.signature.hex()}
    _write(path, SIGNED, {**_fields(signed.request), **fields})


def read_signatures(paths: Sequence[Path]) -> list[Signature]:
    """Read the takeover signatures from the files in `paths`.

    Raises ConfigError if a file is invalid, and UsageError if the signatures are for different takeover requests.
    """
    found: list[Signature] = []
    for path in paths:
        request, fields = _read(path, SIGNED)
        try:
            swarm, signature = SwarmId(bytes.fromhex(fields["swarm"])), bytes.fromhex(fields["signature"])
        except (KeyError, ValueError):
            raise _damaged(path, SIGNED) from None
        found.append(Signature(request, swarm, signature))
        if request.raw != found[0].request.raw:
            rule = "all members must sign the same request; choose one, and do not sign the other"
            raise UsageError(f"{paths[0]} and {path} contain signatures for different requests: {rule}")
    return found


def _fields(request: Request) -> dict[str, str]:
    return {
        "federation": request.federation.hex(),
        "name": request.federation_name,
        "members": json.dumps(request.names),
        "block": checksummed_file.to_text(request.raw),
    }


def _write(path: Path, kind: str, fields: Mapping[str, str]) -> None:
    if path.exists():
        raise UsageError(f"{path} already exists: specify a different file with --output")
    checksummed_file.write(path, kind, fields)


def _read(path: Path, kind: str) -> tuple[Request, dict[str, str]]:
    fields = checksummed_file.read(path, kind, _REMEDIES[kind])
    try:
        names = json.loads(fields["members"])
        block = checksummed_file.to_bytes(fields["block"])
        request = Request(bytes.fromhex(fields["federation"]), fields["name"], block, names)
        alone = [decode_tx(tx) for tx in request.block.txs]
        if not isinstance(names, dict) or [type(tx) for tx in alone] != [TakeoverTx] or not request.supporters:
            raise ValueError("not a takeover")
    except (KeyError, ValueError, RemoteError):
        raise _damaged(path, kind) from None
    return request, fields


def _damaged(path: Path, kind: str) -> ConfigError:
    return ConfigError(str(path), "damaged", f"it is not a complete {kind}; {_REMEDIES[kind]}")
