"""Warns about member certificates that expire soon, and submits EXPIRE once they have expired.

    30 days before    `status` and `members` show a warning, with the command that renews the certificate
    not_after         nothing happens yet, because clocks differ and only block time counts
    10 s later        every validator submits the same EXPIRE; once it is ordered, the member loses its vote
    RENEW             signed by the root key at any time; the member keeps or regains its vote

EXPIRE is postponed if the other online voters could not form a quorum without the member, because they would then be
unable to order that member's RENEW. Postponing gives the expired key no extra power, since the EXPIRE could not be
ordered without that key's vote anyway. The voters check again periodically.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from consensus.blocks import ExpireTx, encode_tx
from consensus.membership import VOTING, Member, MemberState
from consensus.succession import CLOCKS_APART_MS
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import ClockSet, VotingChanged
from mesh.protocol.core.reachability import remain_a_quorum
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from wire.errors import Overloaded, RemoteError
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh.codes import Code, Coded

DAY_MS = 24 * 3600 * 1000
WARNING_MS = 30 * DAY_MS


class Expiry(Service):
    """Submits EXPIRE for voters whose certificates have expired."""

    def __init__(self, context: Context, driver: ReplicaDriver) -> None:
        self._context = context
        self._driver = driver
        self._again_at: dict[SwarmId, Instant] = {}  # the next retry, once EXPIRE was submitted

    def notices(self) -> Mapping[type, OnNotice]:
        return dict.fromkeys((ClockSet, VotingChanged), lambda notice, now, out: self._set_timer(now))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._set_timer(now)

    def warnings(self, now: Instant) -> list[str]:
        return warnings(self._context, now)

    def _set_timer(self, now: Instant) -> None:
        self._context.timers.set("expiry", min((at for at, _ in self._due(now)), default=None), self._expire)

    def _due(self, now: Instant) -> list[tuple[Instant, Member]]:
        """Return the time at which this node submits EXPIRE for each voter."""
        if not self._driver.voting:
            return []
        surely_ms = self._context.chain_ms(now) - CLOCKS_APART_MS
        return [
            (max(now + (member.not_after_ms - surely_ms) * 1_000, self._again_at.get(member.swarm, now)), member)
            for member in self._context.chain.members()
            if member.state in VOTING
        ]

    def _expire(self, now: Instant, out: Outbox) -> None:
        dispensable, pause = self._dispensable(now), self._context.config.accuse_again
        for at, member in self._due(now):
            if at > now:
                continue
            self._again_at[member.swarm] = (now // pause + 1) * pause  # all retries share one step
            if member.swarm in dispensable:
                with suppress(RemoteError, Overloaded):  # refused or overloaded: retried later
                    self._driver.submit(encode_tx(ExpireTx(member.swarm, member.not_after_ms)), now, out)
        self._set_timer(now)

    def _dispensable(self, now: Instant) -> list[SwarmId]:
        """Return the voters whose certificates have expired and whose votes can be removed without losing the quorum.

        Voters are considered in order of expiry. Each check assumes that the voters selected so far are gone, so it
        is safe to remove all of the returned voters together.
        """
        context = self._context
        ended = [m for m in context.chain.members() if m.state in VOTING and m.not_after_ms <= context.chain_ms(now)]
        found: list[SwarmId] = []
        for member in sorted(ended, key=lambda member: member.not_after_ms):
            if remain_a_quorum(context, dict.fromkeys([*found, member.swarm], MemberState.EXPIRED), now):
                found.append(member.swarm)
        return found


def warnings(context: Context, now: Instant) -> list[str]:
    """Return warnings about certificates that have expired or expire within 30 days, starting with this swarm's.

    Offline non-voting members are omitted, because they may be permanently gone and the quorum does not need them.
    """
    wall_ms = context.chain_ms(now)
    mine: list[str] = []
    others: list[str] = []
    for member in context.chain.members():
        own = member.swarm == context.me.swarm
        if not (own or member.certified_weight or context.links.of_swarm(member.swarm)):
            continue
        said = mine if own else others
        if (when := _when(member.not_after_ms, wall_ms)) is not None:
            command = "run `zenmesh renew` with the root key"
            who = "this swarm" if own else member.name
            said.append(f"the certificate of {who} {when}: {command if own else f'its operator must {command}'}")
        for backup in member.backups if own else ():
            if (when := _when(backup.not_after_ms, wall_ms)) is not None:
                mine.append(f"the backup {backup.peer} {when}: run `zenmesh backup add` to renew it")
    return [Coded(Code.CERTIFICATE_EXPIRES, text) for text in mine + others]


def _when(not_after_ms: int, wall_ms: int) -> str | None:
    """Describe when a certificate expires, or return None if no warning is due yet."""
    left_ms = not_after_ms - wall_ms
    if left_ms > WARNING_MS:
        return None
    return "has expired" if left_ms <= 0 else f"expires in {-(-left_ms // DAY_MS)} day(s)"
