"""Errors name the party at fault, carry their data, and have readable messages."""

from __future__ import annotations

import errno
import pickle
from pathlib import PurePosixPath

import pytest

from tests.support.outcomes import mentions
from wire import errors
from wire.errors import (
    BadSignature,
    Busy,
    ConfigError,
    CorruptLog,
    DecodeError,
    DiskFull,
    Equivocation,
    NoQuorum,
    NotMember,
    NotRunning,
    Offence,
    Overloaded,
    ProposalTooLarge,
    ProtocolViolation,
    Rejected,
    RemoteError,
    Stale,
    StoreError,
    Unavailable,
    UsageError,
    ZenmeshError,
    no_listening,
)

FAMILIES = {
    UsageError: (ProposalTooLarge, NotMember, Rejected),
    RemoteError: (DecodeError, BadSignature, ProtocolViolation, Stale, Equivocation),
    Unavailable: (NoQuorum, Overloaded, NotRunning, Busy),
    StoreError: (CorruptLog, DiskFull),
    ConfigError: (),
}
TEXTS = {
    "config": (ConfigError("port", 70_000, "at most 65535"), "port = 70000: at most 65535"),
    "config, of text": (ConfigError("name", "", "1 to 64 characters"), "name = '': 1 to 64 characters"),
    "config, nothing": (ConfigError("name", None, "1 to 64 characters"), "name is missing: 1 to 64 characters"),
    "usage": (UsageError("no swarm is named gamma"), "no swarm is named gamma"),
    "remote": (DecodeError("not CBOR"), "not CBOR"),
    "equivocation": (Equivocation("two blocks at 7", (b"a", b"b")), "two blocks at 7"),
    "unavailable": (NoQuorum("2 of 4 members are reachable"), "2 of 4 members are reachable"),
    "store": (CorruptLog(PurePosixPath("logs/a.log"), "record 3"), "logs/a.log: record 3"),
    "store, of text": (DiskFull("logs/a.log", "no space"), "logs/a.log: no space"),
}
OFFENCES = {
    "of nothing special": (RemoteError("x"), Offence.PROTOCOL),
    "of a violation": (ProtocolViolation("x"), Offence.PROTOCOL),
    "of what is settled": (Stale("x"), Offence.REPLAY),
    "of bytes": (DecodeError("x"), Offence.DECODE),
    "of bytes, too many": (DecodeError("x", Offence.OVERSIZE), Offence.OVERSIZE),
    "of a signature": (BadSignature("x"), Offence.SIGNATURE),
    "of a signature, elsewhere": (BadSignature("x", Offence.FEDERATION), Offence.FEDERATION),
    "of two statements": (Equivocation("x", (b"a", b"b")), Offence.FORK),
}


def test_every_error_class_belongs_to_a_family() -> None:
    found = {kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, Exception)}
    assert found == {ZenmeshError, *FAMILIES, *(kind for family in FAMILIES.values() for kind in family)}


@pytest.mark.parametrize("family", FAMILIES, ids=lambda family: family.__name__)
def test_each_error_class_has_exactly_one_family(family: type[ZenmeshError]) -> None:
    assert family.__bases__ == (ZenmeshError,)
    assert all(kind.__bases__ == (family,) for kind in FAMILIES[family])


@pytest.mark.parametrize(("error", "text"), TEXTS.values(), ids=TEXTS)
def test_error_text_describes_the_problem(error: ZenmeshError, text: str) -> None:
    assert str(error) == text


@pytest.mark.parametrize(("error", "offence"), OFFENCES.values(), ids=OFFENCES)
def test_each_remote_error_names_its_offence(error: RemoteError, offence: Offence) -> None:
    assert error.offence is offence
    assert error.detail == str(error) == "x"


def test_the_offence_of_one_error_does_not_change_the_default() -> None:
    DecodeError("x", Offence.OVERSIZE)
    assert DecodeError("x").offence is Offence.DECODE


def test_a_port_in_use_is_busy_and_a_forbidden_port_is_a_config_error() -> None:
    taken = no_listening("listen", "a:1", OSError(errno.EADDRINUSE, "in use"), "name another")
    assert isinstance(taken, Busy)
    assert mentions(str(taken), "listen = 'a:1'", "in use", "name another")
    assert taken.retry_after_s == 5.0
    assert isinstance(no_listening("listen", "a:1", OSError(errno.EACCES, "denied"), ""), ConfigError)


def test_errors_expose_their_details_as_attributes() -> None:
    config = ConfigError("port", 70_000, "at most 65535")
    assert (config.field, config.value, config.rule) == ("port", 70_000, "at most 65535")
    assert Equivocation("x", (b"a", b"b")).evidence == (b"a", b"b")
    assert Unavailable("x").retry_after_s == 1.0
    assert Unavailable("x", 0.5).retry_after_s == 0.5
    store = StoreError(PurePosixPath("a.log"), "record 3")
    assert (store.path, store.detail) == ("a.log", "record 3")


def test_disk_error_can_be_passed_between_processes() -> None:
    copy = pickle.loads(pickle.dumps(DiskFull("a/b", "no room")))
    assert (type(copy), str(copy), copy.detail) == (DiskFull, "a/b: no room", "no room")
