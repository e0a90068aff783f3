"""The rules for accusing a suspected voter, for repeating the accusation, and for refuting it."""

from __future__ import annotations

import pytest

from consensus.accusations import Accusation, open_accusation, seal_accusation
from lending.protocol.config import NodeConfig
from mesh.protocol.effects import Publish, RecordKind, Send
from mesh.protocol.failover.detector import Detector, Health
from mesh.protocol.failover.probes import Probes
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from tests.support.governed import propose, result, settled
from wire import cbor, keys
from wire.frame import unpack_message
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import MessageType

CONFIG = NodeConfig()
PERIOD = CONFIG.profile.probe
LOOK = PERIOD // 4
SUSPECTED = PERIOD * CONFIG.profile.missed_probes
AGAIN = CONFIG.accuse_again


class Judge:
    """A separate failure detector for alpha. beta is silent from the start, and only the test causes events."""

    def __init__(self) -> None:
        self.sim = settled(4)
        node = self.sim.node("alpha")
        self.context = node.context
        self.detector = Detector(self.context, node.services.find(ReplicaDriver), Probes(self.context))
        self.began: Instant = self.sim.world.now
        self.now = self.began
        for name in ("gamma", "delta"):
            self._silent_since(name, None)
        self.detector.look(self.now, Outbox())
        self._silent_since("beta", self.began)
        self.tells(0)

    def swarm(self, name: str) -> SwarmId:
        return self.sim.node(name).context.me.swarm

    def _silent_since(self, name: str, since: Instant | None) -> None:
        link = self.context.links.of_swarm(self.swarm(name))
        assert link is not None
        link.ping_sent = since

    def answers(self) -> None:
        """Make beta answer pings from now on."""
        self._silent_since("beta", None)

    def silent_again(self) -> None:
        self._silent_since("beta", self.now)

    def silent_too(self, *names: str) -> None:
        """Make these members as silent as beta."""
        for name in names:
            self._silent_since(name, self.began)

    def pass_to(self, after: int) -> list[tuple[int, Accusation]]:
        """Advance to this time after the start. Return alpha's messages with their times."""
        said: list[tuple[int, Accusation]] = []
        while self.now <= self.began + after:
            out = Outbox()
            self.detector.look(self.now, out)
            said += [(self.now - self.began, body) for body in self._accusations(out)]
            self.now += LOOK
        return said

    def _accusations(self, out: Outbox) -> list[Accusation]:
        voters, federation = self.context.chain.validators(), self.context.federation
        sent = [unpack_message(effect.message) for effect in out.effects if isinstance(effect, Publish)]
        return [
            open_accusation(raw, voters, federation, keys.verify) for code, raw in sent if code == MessageType.ACCUSE
        ]

    def hear(
        self, accuser: str, accused: str = "beta", incarnation: int = 0, made_after_ms: int = 0, ahead: int = 0
    ) -> Outbox:
        """Deliver an accusation for this epoch, or for one that is `ahead` epochs later."""
        body = Accusation(
            federation=self.context.federation,
            epoch=self.context.chain.epoch + ahead,
            accuser=self.swarm(accuser),
            accused=self.swarm(accused),
            term=1,
            incarnation=incarnation,
            seq=0,
            head=bytes(32),
            made_ms=self.context.wall_ms(self.now) + made_after_ms,
        )
        out = Outbox()
        raw = seal_accusation(body, self.sim.node(accuser).context.me.queen_key)
        self.detector.on_accusation(raw, self.now, out)
        return out

    def tells(self, incarnation: int, term: int = 1) -> None:
        """Deliver a heartbeat of beta."""
        self.detector.on_heartbeat(self.swarm("beta"), term, incarnation, b"beat %d" % incarnation)

    @property
    def health(self) -> Health:
        return self.detector.health(self.swarm("beta"), self.now)


@pytest.fixture
def judge() -> Judge:
    return Judge()


def test_an_accusation_for_the_next_epoch_counts_once_that_epoch_starts(judge: Judge) -> None:
    """An accusation for the next epoch is kept until that epoch starts. Its sender repeats it only much later, so
    dropping it would delay failover.
    """
    for name in ("gamma", "delta"):
        judge.hear(name, ahead=1)
    beta = judge.swarm("beta")
    assert judge.detector.accusers(beta, judge.now) == ()
    before = judge.context.chain.epoch
    result(propose(judge.sim, "gamma", "set_weight", swarm=beta.hex(), weight=1))
    assert judge.context.chain.epoch == before + 1
    judge.pass_to(2 * PERIOD)
    assert set(judge.detector.accusers(beta, judge.now)) == {judge.swarm("gamma"), judge.swarm("delta")}


@pytest.mark.parametrize(
    ("also", "accused"),
    [
        pytest.param((), 1, id="two others answer"),
        pytest.param(("gamma",), 2, id="one other answers: with alpha it could confirm both"),
        pytest.param(("gamma", "delta"), 0, id="nobody answers: it is alpha that is alone, or late"),
    ],
)
def test_a_node_that_hears_too_few_members_to_confirm_a_failure_accuses_nobody(
    judge: Judge, also: tuple[str, ...], accused: int
) -> None:
    judge.silent_too(*also)
    assert len(judge.pass_to(SUSPECTED)) == accused
    assert judge.health is Health.SUSPECTED


def test_suspected_node_is_accused_once_per_minute(judge: Judge) -> None:
    assert judge.pass_to(SUSPECTED - 1) == []
    assert judge.health is Health.SUSPECTED, "it is, and nobody has said so yet"
    said = judge.pass_to(SUSPECTED + 2 * AGAIN)
    assert [at for at, _ in said] == [SUSPECTED, SUSPECTED + AGAIN, SUSPECTED + 2 * AGAIN]
    assert {(body.accused, body.term, body.incarnation) for _, body in said} == {(judge.swarm("beta"), 1, 0)}
    assert [body.made_ms for _, body in said] == [judge.context.wall_ms(judge.began + at) for at, _ in said]


def test_a_recovered_node_is_accused_again_when_suspected_again(judge: Judge) -> None:
    assert len(judge.pass_to(SUSPECTED)) == 1
    judge.answers()
    assert judge.pass_to(SUSPECTED + PERIOD) == []
    assert judge.health is Health.ACTIVE
    judge.silent_again()
    silent_from = judge.now - judge.began
    said = judge.pass_to(silent_from + SUSPECTED)
    assert [at for at, _ in said] == [silent_from + SUSPECTED], "though a minute has not passed"


def test_a_node_that_may_not_vote_accuses_nobody(judge: Judge) -> None:
    judge.sim.node("alpha").services.find(ReplicaDriver).allow(False, judge.now, Outbox())
    assert judge.pass_to(SUSPECTED + PERIOD) == []
    judge.sim.node("alpha").services.find(ReplicaDriver).allow(True, judge.now, Outbox())
    assert len(judge.pass_to(SUSPECTED + 2 * PERIOD)) == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("accusers", "silent", "health"),
    [
        ([], True, Health.SUSPECTED),
        (["gamma"], True, Health.FAILED),
        (["gamma", "delta"], True, Health.FAILED),
        (["gamma", "delta"], False, Health.ACTIVE),
    ],
)
def test_a_silent_member_fails_once_more_than_half_of_the_others_accuse_it(
    judge: Judge, accusers: list[str], silent: bool, health: Health
) -> None:
    if not silent:
        judge.answers()
    judge.pass_to(SUSPECTED)
    for accuser in accusers:
        judge.hear(accuser)
    judge.pass_to(SUSPECTED + LOOK)
    assert judge.health is health


def test_accusations_of_different_incarnations_do_not_add_up(judge: Judge) -> None:
    judge.pass_to(SUSPECTED)
    judge.hear("gamma", incarnation=1)
    judge.pass_to(SUSPECTED + LOOK)
    assert judge.health is Health.SUSPECTED, "one word of each: alpha's of the old one does not count"
    judge.hear("delta", incarnation=1)
    judge.pass_to(SUSPECTED + 2 * LOOK)
    assert judge.health is Health.FAILED


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("term", "incarnation", "health"),
    [
        pytest.param(1, 1, Health.SUSPECTED, id="a higher incarnation voids what was said"),
        pytest.param(1, 0, Health.FAILED, id="the same one voids nothing"),
        pytest.param(0, 7, Health.FAILED, id="neither does one of an earlier term"),
    ],
)
def test_a_heartbeat_refutes_by_its_incarnation(judge: Judge, term: int, incarnation: int, health: Health) -> None:
    judge.hear("gamma")
    judge.pass_to(SUSPECTED + LOOK)
    assert judge.health is Health.FAILED
    judge.tells(incarnation, term)
    assert judge.health is health
    judge.pass_to(SUSPECTED + 2 * LOOK)
    assert judge.health is health, "until somebody accuses it of the new one"


def test_silence_after_a_refutation_is_accused_immediately_in_the_new_incarnation(judge: Judge) -> None:
    judge.pass_to(SUSPECTED)
    judge.tells(1)
    ((_, body),) = judge.pass_to(SUSPECTED + LOOK)
    assert body.incarnation == 1


@pytest.mark.matrix
@pytest.mark.parametrize(("told", "of", "counts"), [(0, 0, True), (1, 1, True), (1, 2, True), (2, 1, False)])
def test_accusation_of_an_old_incarnation_is_ignored(judge: Judge, told: int, of: int, counts: bool) -> None:
    judge.tells(told)
    judge.hear("gamma", incarnation=of)
    judge.hear("delta", incarnation=of)
    judge.pass_to(SUSPECTED + LOOK)
    assert (judge.health is Health.FAILED) == counts
    assert judge.context.counters["accusations_refuted"] == (0 if counts else 2)


@pytest.mark.parametrize(("told", "shown"), [(1, []), (2, [b"beat 2"])])
def test_the_sender_of_a_refuted_accusation_gets_the_refutation(judge: Judge, told: int, shown: list[bytes]) -> None:
    judge.tells(told)
    judge.tells(told)
    out = judge.hear("gamma", incarnation=1)
    gamma = judge.sim.node("gamma").context.me.peer
    sent = [(effect.peer, *unpack_message(effect.message)) for effect in out.effects if isinstance(effect, Send)]
    assert sent == [(gamma, MessageType.HEARTBEAT, beat) for beat in shown]


@pytest.mark.parametrize(("name", "hears"), [("gamma", True), ("delta", True), ("beta", False)])
def test_accusations_are_sent_on_new_links_except_to_the_accused(judge: Judge, name: str, hears: bool) -> None:
    ((_, body),) = judge.pass_to(SUSPECTED)
    link, out = judge.context.links.of_swarm(judge.swarm(name)), Outbox()
    assert link is not None
    judge.detector.linked(link, judge.now, out)
    sent = [(effect.peer, *unpack_message(effect.message)) for effect in out.effects if isinstance(effect, Send)]
    own = seal_accusation(body, judge.context.me.queen_key)
    assert sent == ([(link.peer, MessageType.ACCUSE, own)] if hears else [])


@pytest.mark.matrix
@pytest.mark.parametrize(("own", "of", "then"), [(0, 0, 1), (0, 3, 4), (2, 2, 3), (2, 1, 2)])
def test_an_accused_node_raises_its_incarnation_above_that_of_the_accusation(
    judge: Judge, own: int, of: int, then: int
) -> None:
    judge.context.incarnation = own
    out = judge.hear("gamma", accused="alpha", incarnation=of)
    assert judge.context.incarnation == then
    kept = [effect.body for effect in out.effects if getattr(effect, "kind", None) is RecordKind.INCARNATION]
    assert kept == ([cbor.encode([1, then])] if then != own else [])


def test_the_later_accusation_of_one_accuser_counts(judge: Judge) -> None:
    judge.pass_to(SUSPECTED - LOOK)
    judge.hear("gamma", incarnation=1)
    judge.hear("gamma", incarnation=0, made_after_ms=1)
    judge.hear("delta", incarnation=1)
    judge.pass_to(SUSPECTED)
    assert judge.health is Health.FAILED, "gamma and delta speak of one incarnation"
