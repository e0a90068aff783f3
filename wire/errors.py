"""The error hierarchy. An error's class indicates who is at fault.

A `RemoteError` blames a peer. The pure state machines raise it without changing their state, and one place in the
node turns it into a penalty and a trace record. A `ConfigError`, `UsageError` or `Unavailable` is addressed to the
user. A `StoreError` stops the node, since wrong data is worse than downtime. A violated internal invariant raises
`AssertionError`, which is never caught. The classes that users' programs also catch are defined in `zenmesh.errors`.
"""

from __future__ import annotations

import errno
import re
from enum import IntEnum, StrEnum
from pathlib import PurePath

from zenmesh.codes import Code, Coded, code_in
from zenmesh.errors import Busy as Busy
from zenmesh.errors import NoQuorum as NoQuorum
from zenmesh.errors import NotMember as NotMember
from zenmesh.errors import NotRunning as NotRunning
from zenmesh.errors import Rejected as Rejected
from zenmesh.errors import Unavailable as Unavailable
from zenmesh.errors import UsageError as UsageError
from zenmesh.errors import ZenmeshError as ZenmeshError

_PASSING = (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ENETDOWN, errno.ENOBUFS)


class FailureKind(IntEnum):
    """The cause of a failed operation; the value is the CLI's exit code."""

    FAILED = 1
    USAGE = 2
    NOT_RUNNING = 3
    NOT_MEMBER = 4
    NO_QUORUM = 5
    REJECTED = 6
    STORAGE = 7
    BUSY = 8


class ConfigError(ZenmeshError):
    """A setting, or a file in the node's home directory, is invalid. Raised before the node starts."""

    _general_code = Code.BAD_SETTING

    def __init__(self, field: str, value: object, rule: str) -> None:
        text = f"{field} is missing: {rule}" if value is None else f"{field} = {value!r}: {rule}"
        text = re.sub(r"/token/(?!TOKEN\b)[\w-]+", "/token/…", text)  # a relay's token is secret
        super().__init__(Coded(code_in(rule), text))
        self.field = field
        self.value = value
        self.rule = rule


class ProposalTooLarge(UsageError):
    """A value or proposal exceeds its size limit."""


class Offence(StrEnum):
    """A kind of misbehaviour by a peer. Offence counters and penalties are both keyed by this value."""

    DECODE = "decode"
    OVERSIZE = "oversize"
    SIGNATURE = "signature"
    FEDERATION = "federation"
    PROTOCOL = "protocol"
    CHAIN = "chain"
    QUOTA = "quota"
    ROOT = "root"
    FORK = "fork"
    FUTURE_CLOCK = "future_clock"
    REPLAY = "replay"
    FLOOD = "flood"
    SLOW = "slow"


class RemoteError(ZenmeshError):
    """A peer's input violated the protocol. The state machine that received it is unchanged."""

    offence = Offence.PROTOCOL

    def __init__(self, detail: str, offence: Offence | None = None) -> None:
        super().__init__(detail)
        self.detail = detail
        if offence is not None:
            self.offence = offence


class DecodeError(RemoteError):
    """The bytes are malformed."""

    offence = Offence.DECODE


class BadSignature(RemoteError):
    """The signature is invalid, or comes from the wrong signer or federation."""

    offence = Offence.SIGNATURE


class ProtocolViolation(RemoteError):
    """The input is well-formed and authentic, but not allowed in the current state."""


class Stale(RemoteError):
    """The input is outdated, or refers to something that this node does not know yet.

    Honest peers send such input too, for example when they retry a request that has already taken effect, or when
    their chain is ahead of ours.
    """

    offence = Offence.REPLAY


class Equivocation(RemoteError):
    """A peer signed two conflicting statements. Anyone can verify `evidence`."""

    offence = Offence.FORK

    def __init__(self, detail: str, evidence: tuple[bytes, bytes]) -> None:
        super().__init__(detail)
        self.evidence = evidence


class Overloaded(Unavailable):
    """A bounded queue is full."""


class StoreError(ZenmeshError):
    """A disk operation failed or lost data. The message includes the file's path."""

    _general_code = Code.STORAGE

    def __init__(self, path: PurePath | str, detail: str) -> None:
        super().__init__(f"{path}: {detail}")
        self.path = str(path)
        self.detail = detail

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.path, self.detail)


class CorruptLog(StoreError):
    """Data on disk is corrupt."""


class DiskFull(StoreError):
    """The disk is full."""


def no_listening(field: str, address: str, error: OSError, advice: str) -> ZenmeshError:
    """Build the exception to raise when the node cannot listen on `address`, which comes from the setting `field`.

    The exception is `Busy` if the network is not up yet or the port is in use, and `ConfigError` otherwise.
    """
    rule = f"cannot listen on this address: {error.strerror or error}; {advice}"
    wrong = ConfigError(field, address, rule)
    return Busy(str(wrong), retry_after_s=5.0) if error.errno in _PASSING else wrong
