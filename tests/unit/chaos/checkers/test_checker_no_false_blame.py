"""The checker of false blame: no node charges an honest peer, or closes a healthy link."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from chaos.checkers import Checker
from chaos.checkers.federation.no_false_blame import NoFalseBlame
from chaos.simulator.links import Conditions, Connection
from mesh.protocol.effects import Disconnect, Effect, Excuse, Penalize, Publish
from tests.support.hand_made import HOMES, CheckerHarness, Is, Releases, Rule, each_rule
from wire.errors import Offence
from wire.ids import PeerId
from wire.time import SECOND

GOSSIP = Publish(topic="state", message=b"something")


def charged(whom: str, offence: Offence = Offence.SIGNATURE) -> Effect:
    return Penalize(peer=HOMES[whom].peer, offence=offence, detail="for no reason")


def closed(whom: str, reason: str = "not-a-member", excuse: Excuse | None = None) -> Effect:
    peer = HOMES[whom].peer if whom in HOMES else PeerId(whom)
    return Disconnect(peer=peer, reason=reason, excuse=excuse)


@dataclass(frozen=True, slots=True)
class Linked:
    """A trace step after which `s1` has waited for `s2` from second 3 to second 20: for HELLO, or after `hello` for a
    pong. The link last lost a message at the time `disturbed`.
    """

    disturbed: int
    hello: bool

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        world, (one, other) = harness.world, (harness.world.hosts["s1"], harness.world.hosts["s2"])
        world.run(20 * SECOND)
        ways = {one.name: Conditions(), other.name: Conditions()}
        link = Connection({one.name: other, other.name: one}, ways, {one.name, other.name}, disturbed=self.disturbed)
        world.links.of(one)[other.peer] = link
        asked = one.clocks.monotonic(3 * SECOND)
        greeting = SimpleNamespace(established=False, hello=None, last_ping=asked)
        pinged = SimpleNamespace(
            established=True, hello=SimpleNamespace(height=0), unanswered=(1, asked), last_ping=asked + 10 * SECOND
        )
        harness.actors["s1"].link = pinged if self.hello else greeting
        return iter(())


RULES = {
    "nobody charges the honest": Rule(
        good=(Is("s2", byzantine=True), Releases("s1", charged("s2")), Releases("s1", GOSSIP)),
        bad=(Releases("s1", charged("s2")),),
        said=("the node penalized honest peer s2 for signature: for no reason",),
    ),
    "a liar may say what it likes": Rule(
        good=(Is("s1", byzantine=True), Releases("s1", charged("s2"))),
        bad=(Is("s1", byzantine=True), Releases("s3", charged("s2"))),
        said=("the node penalized honest peer s2 for signature: for no reason",),
    ),
    "who forgot what it signed contradicts itself": Rule(
        good=(Is("s2", robbed=True), Releases("s1", charged("s2", Offence.FORK))),
        bad=(Is("s2", rotten=True), Releases("s1", charged("s2", Offence.FORK))),
        said=("the node penalized honest peer s2 for fork: for no reason",),
    ),
    "clocks may differ": Rule(
        good=(Releases("s1", charged("s2", Offence.FUTURE_CLOCK)),),
        bad=(Releases("s1", charged("s2", Offence.REPLAY)),),
        said=("the node penalized honest peer s2 for replay: for no reason",),
    ),
    "nobody closes a link to the honest": Rule(
        good=(Is("s2", byzantine=True), Releases("s1", closed("s2")), Releases("s1", closed("somebody"))),
        bad=(Releases("s1", closed("s2")), Is("s1", byzantine=True), Releases("s1", closed("s3"))),
        said=("the node disconnected honest peer s2: not-a-member",),
    ),
    **{
        f"but for what is nobody's fault: {excuse.value}": Rule(
            good=(Releases("s1", closed("s2", "too many links", excuse)),),
            bad=(Releases("s1", closed("s2", "too many links")),),
            said=("the node disconnected honest peer s2: too many links",),
        )
        for excuse in Excuse
    },
    **{
        f"unless nothing kept the answer away while the node waited: {reason}": Rule(
            good=(Linked(disturbed=3 * SECOND, hello=hello), Releases("s1", closed("s2", reason, Excuse.SILENCE))),
            bad=(Linked(disturbed=SECOND, hello=hello), Releases("s1", closed("s2", reason, Excuse.SILENCE))),
            said=(f"the node disconnected honest peer s2: {reason}",),
        )
        for reason, hello in (("no response to 6 probes", True), ("timed out waiting for HELLO", False))
    },
    "or after it forgot who is a member": Rule(
        good=(Is("s1", rotten=True), Releases("s1", closed("s2"))),
        bad=(Is("s2", rotten=True), Releases("s1", closed("s2"))),
        said=("the node disconnected honest peer s2: not-a-member",),
    ),
    "strangers have no honour": Rule(
        good=(Releases("s1", Penalize(peer="somebody", offence=Offence.DECODE, detail="garbage")),),
        bad=(Releases("s1", charged("s3", Offence.DECODE)),),
        said=("the node penalized honest peer s3 for decode: for no reason",),
    ),
}


@pytest.mark.matrix
@each_rule({NoFalseBlame: RULES})
def test_only_a_trace_that_breaks_the_rule_is_reported(checker: type[Checker], rule: Rule) -> None:
    rule.check(checker, CheckerHarness)
