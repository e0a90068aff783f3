"""Warns about connected members whose fleet secret or `--expect` differs from this node's.

The latest FLEET_ANSWER of each connected member is kept with its proof. The proof is checked when `status` is
requested, so the warning is correct as soon as either side's secret changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.messages import FleetAnswer
from mesh.protocol.members.fleet.notices import MemberAnswered, SecretChanged
from mesh.protocol.members.fleet.waiting import MOST_NAMED, expect_mismatch
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from zenmesh.codes import Code, Coded


class FleetMismatches(Service):
    """Compares the fleet settings of the connected members with this node's."""

    def __init__(self, context: Context, holder: Holder) -> None:
        self._context = context
        self._holder = holder
        self._answers: dict[PeerId, FleetAnswer] = {}
        self._secret = holder.secret
        self._replaced = holder.secret  # the previous secret; equal to the current one until that is replaced

    def notices(self) -> Mapping[type, OnNotice]:
        return {MemberAnswered: self._remember, LinkClosed: self._forget, SecretChanged: self._secret_changed}

    def warnings(self, now: Instant) -> Iterator[str]:
        context, secret = self._context, self._holder.secret
        if secret is None:
            return
        expects: dict[str, int] = {}
        outdated: list[str] = []
        different: list[str] = []
        for peer, said in self._answers.items():
            if (member := context.chain.member_by_peer(peer)) is None:
                continue
            if secret.proves(said.proof, peer, context.me.peer):
                expects[member.name] = said.expect
            elif member.weight:
                is_old = self._replaced is not None and self._replaced.proves(said.proof, peer, context.me.peer)
                (outdated if is_old else different).append(member.name)
        file = context.config.secret_file or "the secret file"
        if outdated:
            yield Coded(
                Code.SECRET_DIFFERS,
                f"these voters still have the old secret, and admit any machine that has it: {_listed(outdated)}."
                f" Copy {file} from this machine to those voters. No restart is needed",
            )
        if different:
            yield Coded(
                Code.SECRET_DIFFERS,
                f"these voters have a different secret than this node: {_listed(different)}. One side still has"
                f" an old secret. Copy the newest secret to every machine (this machine's secret is in {file}). No"
                " restart is needed",
            )
        if mismatch := expect_mismatch(context.config.expect, expects):
            yield Coded(Code.EXPECT_DIFFERS, mismatch)

    def _remember(self, answered: MemberAnswered, now: Instant, out: Outbox) -> None:
        self._answers[answered.peer] = answered.said

    def _forget(self, closed: LinkClosed, now: Instant, out: Outbox) -> None:
        self._answers.pop(closed.link.peer, None)

    def _secret_changed(self, changed: SecretChanged, now: Instant, out: Outbox) -> None:
        self._replaced, self._secret = self._secret or self._replaced, changed.secret


def _listed(names: list[str]) -> str:
    return ", ".join(sorted(names)[:MOST_NAMED])
