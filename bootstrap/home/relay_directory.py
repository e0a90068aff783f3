"""A relay's data directory, which keeps the relay's address stable across restarts. Created on the first start.

node.key      its identity, which the address pins
token         the token that nodes must present; generated if missing
ID.members    the latest known membership of the federation with this ID
address       the addresses that members pass to `zenmesh up --relay`; written at each start
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from bootstrap.home.keyfiles import NODE, has_key, new_key, read_key, write_key
from bootstrap.home.ownership import make_private
from consensus.light_client import LightClient
from mesh.protocol.peers.relay_address import TOKEN, RelayAddress
from mesh.storage.files import DIRECTORY_MODE, disk_errors, replace_file
from wire.errors import ConfigError, RemoteError


@dataclass(frozen=True, slots=True)
class RelayDirectory:
    """A relay's data directory. Methods raise ConfigError if a file is damaged, and StoreError on a disk error."""

    path: Path

    @property
    def address_file(self) -> Path:
        return self.path / "address"

    def seed(self) -> bytes:
        self._make()
        if not has_key(self.path, NODE):
            write_key(self.path, NODE, new_key())
        return read_key(self.path, NODE).seed

    def token(self) -> str:
        self._make()
        file = self.path / "token"
        with disk_errors(file):
            if not file.exists():
                replace_file(file, [f"{secrets.token_hex(16)}\n".encode()])
            token = file.read_text(errors="replace").strip()
        if not TOKEN.fullmatch(token):
            raise ConfigError(
                str(file),
                "damaged",
                "a token must be 20 to 64 letters and digits; remove the file to generate a new one",
            )
        return token

    def write_addresses(self, relays: Iterable[RelayAddress]) -> None:
        """Write the relay's addresses to a file that only this user can read."""
        with disk_errors(self.address_file):
            replace_file(self.address_file, [f"{relay.text}\n".encode() for relay in relays])

    def federations(self) -> tuple[LightClient, ...]:
        """Load the stored membership of each federation that the relay has served."""
        found = []
        for file in sorted(self.path.glob("*.members")):
            try:
                with disk_errors(file):
                    found.append(LightClient.restored(file.read_bytes()))
            except RemoteError:
                raise ConfigError(
                    str(file), "damaged", "remove the file; it is recreated when the next member connects"
                ) from None
        return tuple(found)

    def save_federation(self, federation: LightClient) -> None:
        """Replace the stored membership of a federation."""
        file = self.path / f"{federation.genesis.federation_id.hex()}.members"
        with disk_errors(file):
            replace_file(file, [federation.saved()])

    def _make(self) -> None:
        with disk_errors(self.path):
            self.path.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
        make_private(self.path, keys=self.path)
