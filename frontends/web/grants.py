"""The grants that let clients on other hosts use this node.

    access/authority     the key and certificate of the swarm's certificate authority
    access/NAME.grant    the scope, the expiry and the certificate's thumbprint of one client

A certificate is only valid while its grant exists. The server reads the grant for each request, so revoking needs no
restart and no revocation list. The client's private key is never stored in the home.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import timedelta
from pathlib import Path

from cryptography import x509

from bootstrap.home import checksummed_file
from bootstrap.home.home import Home
from bootstrap.home.ownership import chown_to_node_user, chown_to_parent_owner
from consensus.fields import NAME_RULE, is_name
from frontends.web.certificates import KeyPair, common_name, issue_client, new_authority, thumbprint
from frontends.web.scopes import Scope
from mesh.storage.files import DIRECTORY_MODE, FILE_MODE, POSIX, disk_errors
from wire.errors import ConfigError, UsageError


@dataclass(frozen=True, slots=True)
class Grant:
    """One client's scope and expiry."""

    name: str
    scope: Scope
    expires_ms: int
    thumbprint: str

    @property
    def expired(self) -> bool:
        return self.expires_ms <= time.time() * 1000


class Grants:
    """The grants and the certificate authority of one home."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self.directory = home.path / "access"

    def authority(self) -> KeyPair:
        """Return the certificate authority, creating it on first use. Raises ConfigError or StoreError."""
        file, kind = self.directory / "authority", "certificate authority"
        with self._locked():
            if not file.exists():
                made = new_authority(self._home.config().swarm)
                checksummed_file.write(file, kind, {"pem": checksummed_file.to_text(made.pem())})
        fields = checksummed_file.read(file, kind, f"remove {self.directory}, and grant each client access again")
        return KeyPair.from_pem(checksummed_file.to_bytes(fields["pem"]))

    def add(self, name: str, scope: Scope, life: timedelta, out: Path) -> Grant:
        """Grant a client access, and write its credentials to the new file `out`.

        The file contains the client's key, the client's certificate and the CA certificate.

        Raises UsageError if the name is invalid or already in use, or if `out` exists.
        """
        file, authority = self._file(name), self.authority()
        client = issue_client(authority, name, life)
        expires_ms = int(client.certificate.not_valid_after_utc.timestamp() * 1000)
        grant = Grant(name, scope, expires_ms, thumbprint(client.certificate))
        with self._locked():
            if file.exists() and not self._read(name).expired:
                raise UsageError(f"{name} already has access: to revoke it, run `zenmesh access revoke {name}`")
            _write_private(out, client.pem() + authority.public_pem())
            checksummed_file.write(file, "grant", {field: str(value) for field, value in asdict(grant).items()})
        return grant

    def revoke(self, name: str) -> None:
        """Durably revoke a grant. Raises UsageError if it does not exist."""
        file = self._file(name)
        with self._locked(), disk_errors(file):
            if not file.exists():
                raise UsageError(f"no grant named {name}: see `zenmesh access list`")
            file.unlink()
            POSIX.sync_directory(self.directory)

    def all(self) -> list[Grant]:
        """Return all grants, including expired ones, sorted by name. Raises ConfigError if one is damaged."""
        return [self._read(file.stem) for file in sorted(self.directory.glob("*.grant"))]

    def of_certificate(self, certificate: x509.Certificate) -> Grant | None:
        """Return the grant for a TLS-verified certificate, or None if it was revoked or has expired."""
        try:
            grant = self._read(common_name(certificate))
        except ConfigError:
            return None
        return grant if grant.thumbprint == thumbprint(certificate) and not grant.expired else None

    def _read(self, name: str) -> Grant:
        fields = checksummed_file.read(self._file(name), "grant", f"run `zenmesh access revoke {name}`")
        return Grant(name, Scope(fields["scope"]), int(fields["expires_ms"]), fields["thumbprint"])

    def _file(self, name: str) -> Path:
        if not is_name(name):
            raise UsageError(f"{name!r} is not a valid name: use {NAME_RULE}")
        return self.directory / f"{name}.grant"

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Lock the `access` directory. The home's own lock cannot be used, because the running node holds it."""
        with disk_errors(self.directory):
            self.directory.mkdir(DIRECTORY_MODE, exist_ok=True)
            chown_to_parent_owner(self.directory)
            handle = os.open(self.directory, os.O_RDONLY)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX)
            yield
        finally:
            chown_to_node_user(self.directory)
            os.close(handle)


def _write_private(path: Path, data: bytes) -> None:
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE), "wb") as file:
            file.write(data)
    except FileExistsError:
        raise UsageError(f"{path} already exists: specify a different file") from None
