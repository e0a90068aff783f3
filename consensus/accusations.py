"""Accusations: a queen's signed statement that another swarm's node does not respond.

    accusation = [fed, epoch, accuser, accused, term, incarnation, seq, head, made_ms]   signed by the accuser's queen
    certificate = accusations with the same (accused, term, incarnation), by over half of the other voters' weight

A single accusation proves little, because the link between two nodes may be down, or the accuser may be lying. A
certificate confirms that a swarm has failed, and Byzantine voters with less than a third of the weight cannot create
a certificate. A certificate is valid only in its epoch, so old accusations do not count against a swarm that has
returned. A certificate also has a time limit, because the accused may have recovered.

`incarnation` is the number of times that the accused has refuted accusations in this term. A new incarnation voids
all earlier accusations (SWIM, Das et al. 2002, §4.2). `seq` and `head` identify the last batch of the accused's log
that the accuser has received. A backup that takes over continues the log from that point.
"""

from __future__ import annotations

from collections.abc import Iterable

from consensus.fields import Bytes16, Bytes32, Natural
from consensus.statements import Statement, open_statement
from consensus.validators import ValidatorSet
from wire import cbor, cose, keys
from wire.errors import BadSignature, ProtocolViolation, Stale
from wire.ids import SwarmId
from wire.types import KIB, ContentType

MAX_ACCUSATION = 1 * KIB


class Accusation(Statement, frozen=True):
    """The signed content of an accusation."""

    epoch: Natural
    accuser: Bytes16
    accused: Bytes16
    term: Natural
    incarnation: Natural
    seq: Natural
    head: Bytes32
    made_ms: Natural

    @property
    def charge(self) -> tuple[SwarmId, int, int]:
        """The failure being alleged, as (accused, term, incarnation).

        Accusations count towards the same certificate only if they have the same charge.
        """
        return SwarmId(self.accused), self.term, self.incarnation


def seal_accusation(body: Accusation, key: keys.SigningKey) -> bytes:
    return cose.seal(ContentType.ACCUSE, cbor.encode_struct(body), key, body.federation)


def open_accusation(raw: bytes, voters: ValidatorSet, federation: bytes, verify: keys.Verify) -> Accusation:
    """Verify and return an accusation by one voter against another.

    Raises:
        Stale: the accusation and `voters` belong to different epochs.
        RemoteError: the accusation is malformed or forged, or the accused is not a voter.
    """
    body, key = open_statement(raw, ContentType.ACCUSE, Accusation, federation, MAX_ACCUSATION, verify)
    if body.epoch != voters.epoch:
        raise Stale(f"accusation is from epoch {body.epoch}, expected {voters.epoch}")
    accuser, accused = (voters.validator(SwarmId(swarm)) for swarm in (body.accuser, body.accused))
    if accuser is None or key != accuser.key:
        raise BadSignature("accusation is not signed by a voter's queen")
    if accused is None or accused is accuser or accused.term != body.term:
        raise ProtocolViolation("accusation must be against another voter and must specify that voter's current term")
    return body


def confirmed(accused: SwarmId, accusers: Iterable[SwarmId], voters: ValidatorSet) -> bool:
    """Whether the accusers have more than half of the total voting weight, excluding the accused's weight."""
    return confirms(voters.weight(accuser for accuser in accusers if accuser != accused), accused, voters)


def confirms(weight: int, accused: SwarmId, voters: ValidatorSet) -> bool:
    """Whether accusers with a total voting weight of `weight` are enough to confirm that `accused` has failed."""
    return 2 * weight > voters.total - voters.weight([accused])


def open_certificate(
    raws: Iterable[bytes], voters: ValidatorSet, federation: bytes, verify: keys.Verify
) -> list[Accusation]:
    """Verify a failure certificate, and return the accusations in it.

    The accusations must allege the same failure, and come from distinct accusers with enough total voting weight.

    Raises:
        Stale: an accusation belongs to another epoch.
        RemoteError: an accusation is malformed or forged, or the accusations do not confirm a failure.
    """
    bodies = [open_accusation(raw, voters, federation, verify) for raw in raws]
    accusers = dict.fromkeys(SwarmId(body.accuser) for body in bodies)
    if len({body.charge for body in bodies}) != 1 or len(accusers) != len(bodies):
        raise ProtocolViolation("accusations must all report the same failure and come from different accusers")
    if not confirmed(SwarmId(bodies[0].accused), accusers, voters):
        raise ProtocolViolation("the accusers do not have enough voting weight to confirm the failure")
    return bodies
