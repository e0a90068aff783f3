"""The rules for detecting silence, for indirect probes, and for weighing their answers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from consensus.governance.proposals import Choice
from lending.protocol.config import NodeConfig
from mesh.protocol.config import VotingPolicy
from mesh.protocol.effects import Send
from mesh.protocol.failover.probes import LOOKS, MAX_REQUESTERS, Probes
from mesh.protocol.messages import ProbeReport, ProbeRequest
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from tests.support.small_swarms import SimFederation, formed
from wire import cbor
from wire.frame import unpack_message
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import MessageType

NAMES = ("alpha", "beta", "gamma", "delta", "epsilon", "zeta")
PERIOD = NodeConfig().profile.probe
LOOK = PERIOD // LOOKS
SUSPECTED = PERIOD * NodeConfig().profile.missed_probes


@dataclass
class Post:
    """alpha's prober. The test controls its links and its clock."""

    sim: SimFederation
    watching: Probes = field(init=False)
    began: Instant = field(init=False)
    now: Instant = field(init=False)

    def __post_init__(self) -> None:
        self.context = self.sim.node("alpha").context
        self.began = self.now = self.sim.world.now
        self.probes = Probes(self.context)
        self.probes.reset(self.now)
        for name in NAMES[1:]:
            self.answers(name)

    def swarm(self, name: str) -> SwarmId:
        return self.sim.node(name).context.me.swarm

    def link(self, name: str) -> Link:
        link = self.context.links.of_swarm(self.swarm(name))
        assert link is not None
        return link

    def answers(self, name: str) -> None:
        self.link(name).ping_sent = None

    def keeps_silent(self, name: str, after: int = 0) -> None:
        """Leave a ping unanswered that was sent at this time after the start."""
        self.link(name).ping_sent = self.began + after

    def cut(self, name: str) -> None:
        self.context.links.down(self.link(name).peer)

    def shun(self, name: str) -> None:
        """Remove a member from the neighbours, as in a large federation."""
        self.context.neighbours().remove(self.swarm(name))

    def look(self, after: int, *names: str) -> list[tuple[str, str]]:
        """Run all due checks of these members (default: all) until this time. Return the indirect probes."""
        asked: list[tuple[str, str]] = []
        while self.now <= self.began + after:
            out = Outbox()
            self.probes.look([self.swarm(name) for name in names or NAMES[1:]], self.now, out)
            asked += self.said(out, MessageType.PROBE_REQUEST)
            self.now = self.probes.next_look
        self.now = self.began + after
        return asked

    def silence(self, name: str) -> int:
        return self.probes.silence(self.swarm(name), self.now)

    def said(self, out: Outbox, kind: MessageType) -> list[tuple[str, str]]:
        """Return (receiver, probed member) for each message of this kind."""
        names = {host.peer: name for name, host in self.sim.hosts.items()}
        swarms = {self.swarm(name): name for name in NAMES}
        sent = [effect for effect in out.effects if isinstance(effect, Send)]
        opened = [(effect.peer, *unpack_message(effect.message)) for effect in sent]
        layout = ProbeRequest if kind is MessageType.PROBE_REQUEST else ProbeReport
        return [
            (names[peer], swarms[SwarmId(cbor.decode_as(payload, layout).swarm)])
            for peer, code, payload in opened
            if code == kind
        ]

    def report(self, name: str) -> None:
        """Let every other member report that `name` has answered."""
        for link in self.context.links.members():
            self.probes.on_report(ProbeReport(swarm=self.swarm(name)), link)

    def request(self, asker: Link, name: str) -> bool:
        """Deliver a probe request. Return whether its target is pinged next."""
        self.probes.on_request(asker, ProbeRequest(swarm=self.swarm(name)), self.now)
        link = self.context.links.of_swarm(self.swarm(name))
        return link is not None and link.next_ping == self.now

    def pong(self, name: str) -> list[tuple[str, str]]:
        """Deliver a member's pong. Return (receiver, probed member) for each PROBE_REPORT that it causes."""
        out = Outbox()
        self.probes.on_pong(self.link(name), out)
        return self.said(out, MessageType.PROBE_REPORT)


@pytest.fixture
def post() -> Post:
    return Post(formed(*NAMES, config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE))))


def unanswered_then_cut(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    post.cut("beta")


def unanswered_then_asked_anew(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    post.keeps_silent("beta", PERIOD)


def unanswered_then_answered(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    post.answers("beta")


def no_neighbour(post: Post) -> None:
    post.shun("beta")
    post.cut("beta")


def no_neighbour_but_accused(post: Post) -> None:
    no_neighbour(post)
    post.probes.heed(post.swarm("beta"), post.began + LOOK)


def accused_twice(post: Post) -> None:
    no_neighbour_but_accused(post)
    post.probes.heed(post.swarm("beta"), post.began + PERIOD)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("what", "since"),
    [
        pytest.param(lambda post: None, None, id="a link on which nothing is unanswered"),
        pytest.param(lambda post: post.keeps_silent("beta", LOOK), LOOK, id="from the ping, not from the look"),
        pytest.param(lambda post: post.cut("beta"), 0, id="no link to a neighbour: from the first look"),
        pytest.param(unanswered_then_cut, 0, id="a link that ends goes on being silent"),
        pytest.param(unanswered_then_asked_anew, 0, id="the first unanswered ping counts, not the last"),
        pytest.param(unanswered_then_answered, None, id="an answer ends it"),
        pytest.param(no_neighbour, None, id="who is no neighbour is not looked for"),
        pytest.param(no_neighbour_but_accused, LOOK, id="until somebody accuses it"),
        pytest.param(accused_twice, LOOK, id="the second time changes nothing"),
    ],
)
def test_silence_is_measured_from_the_last_sign_of_life(
    post: Post, what: Callable[[Post], None], since: int | None
) -> None:
    what(post)
    post.look(2 * PERIOD)
    assert post.silence("beta") == (0 if since is None else 2 * PERIOD - since)
    assert post.silence("gamma") == 0


@pytest.mark.long
def test_the_silence_of_a_member_that_is_no_longer_watched_is_forgotten(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    post.look(PERIOD + LOOK, "gamma")
    assert post.silence("beta") == 0


def test_a_reset_forgets_silence_and_lag(post: Post) -> None:
    post.cut("beta")
    post.look(PERIOD)
    post.probes.reset(post.now)
    assert (post.silence("beta"), post.probes.lag, post.probes.next_look) == (0, 0, post.now)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("silent", "watched", "suspected"),
    [
        (0, False, False),
        (PERIOD - 1, False, False),
        (PERIOD, True, False),
        (SUSPECTED - 1, True, False),
        (SUSPECTED, True, True),
    ],
)
def test_a_silent_member_is_watched_after_one_period_and_suspected_after_several(
    post: Post, silent: int, watched: bool, suspected: bool
) -> None:
    post.keeps_silent("beta")
    post.look(silent)
    swarm = post.swarm("beta")
    assert (post.probes.watched(swarm, post.now), post.probes.suspected(swarm, post.now)) == (watched, suspected)


# this node itself is late


@pytest.mark.parametrize(
    ("late", "lag"),
    [
        pytest.param(LOOK, 0, id="a look late is nothing"),
        pytest.param(LOOK + 1, LOOK + 1, id="more is a lag"),
        pytest.param(5 * PERIOD, 5 * PERIOD, id="stopped for seconds"),
    ],
)
def test_local_lag_does_not_count_as_silence_and_delays_suspicion(post: Post, late: int, lag: int) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    silent, post.now = post.silence("beta"), post.probes.next_look + late
    post.probes.look([post.swarm("beta")], post.now, Outbox())
    assert post.probes.lag == lag
    assert post.silence("beta") == silent + LOOK + late - lag
    swarm = post.swarm("beta")
    suspected_at = post.now - post.silence("beta") + SUSPECTED + lag
    assert not post.probes.suspected(swarm, suspected_at - 1)
    assert post.probes.suspected(swarm, suspected_at)


@pytest.mark.long
def test_local_lag_halves_with_each_timely_check(post: Post) -> None:
    post.now += 8 * PERIOD
    lags = []
    for _ in range(3):
        post.probes.look([], post.now, Outbox())
        lags.append(post.probes.lag)
        post.now = post.probes.next_look
    assert lags == [8 * PERIOD, 4 * PERIOD, 2 * PERIOD]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("after", "rounds"), [(PERIOD - LOOK, 0), (PERIOD, 1), (2 * PERIOD - LOOK, 1), (2 * PERIOD, 2), (3 * PERIOD, 3)]
)
def test_indirect_probes_start_after_one_period_and_repeat_each_period(post: Post, after: int, rounds: int) -> None:
    post.keeps_silent("beta")
    asked = post.look(after)
    assert len(asked) == rounds * NodeConfig().indirect_probes
    assert all(about == "beta" and whom != "beta" for whom, about in asked)
    assert len(set(asked)) == len(asked) if rounds == 1 else True


def test_silent_and_unlinked_members_are_not_asked_for_indirect_probes(post: Post) -> None:
    for name in ("beta", "gamma"):
        post.keeps_silent(name)
    post.cut("delta")
    asked = post.look(PERIOD)
    assert sorted(asked) == sorted((able, f) for f in ("beta", "gamma", "delta") for able in ("epsilon", "zeta"))


def test_a_new_silence_after_an_answer_starts_new_indirect_probes(post: Post) -> None:
    post.keeps_silent("beta")
    assert post.look(PERIOD)
    post.answers("beta")
    post.look(PERIOD + LOOK)
    post.keeps_silent("beta", LOOK)
    assert post.look(PERIOD + 2 * LOOK), "within a period of the last question"


def test_an_indirect_probe_pings_immediately_and_reports_once(post: Post) -> None:
    assert post.request(post.link("gamma"), "beta")
    assert post.request(post.link("delta"), "beta")
    assert post.request(post.link("delta"), "beta")
    assert post.pong("epsilon") == [], "nobody asked after it"
    assert post.pong("beta") == [("gamma", "beta"), ("delta", "beta")]
    assert post.pong("beta") == []


def test_a_disconnected_requester_gets_no_reply(post: Post) -> None:
    post.request(post.link("gamma"), "beta")
    post.cut("gamma")
    assert post.pong("beta") == []


@pytest.mark.matrix
@pytest.mark.parametrize("case", ["not linked", "about itself", "by a stranger"])
def test_invalid_requests_for_an_indirect_probe_are_ignored(post: Post, case: str) -> None:
    asker, about = post.link("gamma"), "beta"
    if case == "not linked":
        post.cut("beta")
    elif case == "about itself":
        about = "gamma"
    else:
        asker = Link(peer=asker.peer, address="", inbound=True, since=0)
    assert not post.request(asker, about)
    assert case == "not linked" or post.pong(about) == []


def test_number_of_requesters_waiting_for_an_indirect_probe_is_bounded(post: Post) -> None:
    askers = [
        Link(
            peer=post.link("gamma").peer,
            address="",
            inbound=True,
            since=0,
            swarm=SwarmId(bytes([n]) * 16),
            queen=True,
        )
        for n in range(MAX_REQUESTERS)
    ]
    for asker in askers:
        post.request(asker, "beta")
    assert post.request(post.link("gamma"), "beta"), "it is pinged all the same"
    assert post.pong("beta") == []
    post.request(post.link("gamma"), "beta")
    assert post.pong("beta") == [("gamma", "beta")], "an answer makes room"


@pytest.mark.long
def test_an_indirect_answer_restarts_the_silence_at_the_time_of_the_request(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(2 * PERIOD - LOOK)
    post.report("beta")
    assert post.silence("beta") == PERIOD - LOOK
    assert post.look(3 * PERIOD - LOOK), "watched again, a period after the question"
    post.report("beta")
    assert post.silence("beta") == PERIOD - LOOK


@pytest.mark.parametrize("silent", [True, False], ids=["not asked yet", "not silent"])
def test_unsolicited_probe_report_is_ignored(post: Post, silent: bool) -> None:
    if silent:
        post.keeps_silent("beta")
    post.look(PERIOD - LOOK)
    before = post.silence("beta")
    post.report("beta")
    assert post.silence("beta") == before == (PERIOD - LOOK if silent else 0)


def test_a_second_answer_to_one_indirect_probe_changes_nothing(post: Post) -> None:
    post.keeps_silent("beta")
    post.look(PERIOD)
    post.report("beta")
    post.now = post.probes.next_look + PERIOD // 2  # this node is late, so the silence counts from an even later time
    post.probes.look([post.swarm("beta")], post.now, Outbox())
    before = post.silence("beta")
    post.report("beta")
    assert post.silence("beta") == before == LOOK


# an accusation is heard


def test_an_accused_node_is_pinged_immediately(post: Post) -> None:
    post.probes.heed(post.swarm("beta"), post.now)
    assert post.link("beta").next_ping == post.now + 1, "the next moment: those of this one may be sent already"
    assert post.silence("beta") == 0
