"""The genesis: the signed record that founds a federation.

    [version, name, params, [member certificate…], created_ms]     signed by the first member's root key

`version` is the initial version of the federation's rules: see `consensus.governance.state`. The federation ID
is the SHA-256 of these bytes as received, so any node can supply the genesis. The first member is the creator. The
creator alone decides on admissions until governance is transferred to the queens.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.certificates import MemberCert, parse_member_cert
from consensus.fields import NAME_RULE, Natural, Sealed, is_name
from consensus.quorum import QuorumSetting
from wire import cbor, cose, keys
from wire.errors import BadSignature, ProtocolViolation
from wire.ids import FederationId, SwarmId, sha256
from wire.types import KIB, ContentType

VERSION = 8  # the rules version of a new federation: the newest that every supported release knows
RULES = 9  # the newest rules version that this code supports
MAX_GENESIS = 32 * KIB
MAX_ENTRIES_PER_OWNER = 10_000_000


class Params(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The federation parameters chosen by the creator. Changing them requires an approved proposal."""

    admission: Literal["ticket", "vote", "open"] = "ticket"
    quorum: Literal["auto", "byzantine"] = "auto"
    profile: Literal["lan", "wan", "spec"] = "lan"
    max_unvouched_per_inviter: Annotated[int, Meta(ge=0, le=1000)] = 3
    entries_per_owner: Annotated[int, Meta(ge=1, le=MAX_ENTRIES_PER_OWNER)] = 10_000
    bytes_per_owner: Annotated[int, Meta(ge=1024, le=1 << 40)] = 4 * 1024 * 1024

    @property
    def quorum_setting(self) -> QuorumSetting:
        return QuorumSetting(self.quorum)


class _Body(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    version: Natural
    name: Annotated[str, Meta(max_length=64)]
    params: Params
    members: Annotated[tuple[Sealed, ...], Meta(min_length=1, max_length=1)]
    created_ms: Natural


@dataclass(frozen=True, slots=True)
class Genesis:
    """A verified genesis. `version` is the federation's initial rules version."""

    raw: bytes
    federation_id: FederationId
    name: str
    params: Params
    members: tuple[MemberCert, ...]
    created_ms: int
    version: int = VERSION

    @property
    def creator(self) -> SwarmId:
        """The swarm that founded the federation. It governs alone until it transfers governance to the queens."""
        return self.members[0].swarm


def make_genesis(
    name: str, params: Params, creator_cert: bytes, created_ms: int, root: keys.SigningKey, version: int = VERSION
) -> bytes:
    """Return a genesis signed by the creator's root key."""
    body = _Body(version, name, params, (creator_cert,), created_ms)
    return cose.seal(ContentType.GENESIS, cbor.encode_struct(body), root, cose.GENESIS)


def parse_genesis(raw: bytes, verify: keys.Verify = keys.verify) -> Genesis:
    """Decode and verify a genesis. Raises RemoteError if it is malformed or forged."""
    envelope = cose.open_as(raw, ContentType.GENESIS, cose.GENESIS, limit=MAX_GENESIS, verify=verify)
    _check_version(envelope.payload)
    body = cbor.decode_as(envelope.payload, _Body)
    members = tuple(parse_member_cert(cert, None, verify) for cert in body.members)
    if envelope.kid != members[0].body.root_key:
        raise BadSignature("genesis is not signed by its first member")
    if not is_name(body.name):
        raise ProtocolViolation(f"a federation name must consist of {NAME_RULE}")
    return Genesis(raw, FederationId(sha256(raw)), body.name, body.params, members, body.created_ms, body.version)


def _check_version(payload: bytes) -> None:
    """Check the version before decoding the other fields, because other versions may use a different layout."""
    fields = cbor.decode(payload)
    version = fields[0] if isinstance(fields, list) and fields else None
    if type(version) is not int or not 1 <= version <= RULES:
        raise ProtocolViolation(
            f"unsupported genesis version {version} (this build supports up to {RULES}): upgrade the node with the"
            " older zenmesh"
        )
