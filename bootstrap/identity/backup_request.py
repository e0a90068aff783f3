"""A backup node's request file, which the user copies to the machine with the root key. It contains no secrets."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from bootstrap.home import checksummed_file
from wire.errors import ConfigError
from wire.ids import PeerId, PublicKey, SwarmId

KIND = "backup request"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A backup node's request to be listed in its swarm's certificate."""

    federation: bytes
    swarm: SwarmId
    name: str
    peer: PeerId
    key: PublicKey


def write_request(path: Path, request: Request) -> None:
    """Write a backup node's request to the file `path`. Raises StoreError."""
    fields = {
        "federation": request.federation.hex(),
        "swarm": request.swarm.hex(),
        "name": request.name,
        "peer": request.peer,
        "key": request.key.hex(),
    }
    checksummed_file.write(path, KIND, fields)


def read_request(path: Path) -> Request:
    remedy = "use the unmodified `backup.request` file that `zenmesh init --backup-of` created in the backup's home"
    fields = checksummed_file.read(path, KIND, remedy)
    try:
        return Request(
            federation=bytes.fromhex(fields["federation"]),
            swarm=SwarmId(bytes.fromhex(fields["swarm"])),
            name=fields["name"],
            peer=PeerId(fields["peer"]),
            key=PublicKey(bytes.fromhex(fields["key"])),
        )
    except (KeyError, ValueError):
        raise ConfigError(str(path), "damaged", f"the request is incomplete; {remedy}") from None
