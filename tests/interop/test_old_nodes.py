"""Old nodes, which probe every link, work in a federation so large that new nodes leave some links idle.

The tests share one federation. The last one kills members.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import pytest

from lending.protocol.config import NodeConfig
from tests.support.cases import in_soak
from tests.support.earlier import BEFORE_FEATURES, Earlier
from tests.support.processes import Federation, Home, Status

pytestmark = [pytest.mark.processes, pytest.mark.history]

VOTERS = ["old-1", "old-2", "old-3", "new-1", "new-2", "new-3", "new-4"]
GUESTS = ["old-guest", *(f"new-guest-{number}" for number in range(1, NodeConfig().probed_links))]  # without a vote
LINKS = len(VOTERS) + len(GUESTS) - 1
QUIET_PERIODS = 40  # three silent periods raise a suspicion, six close the link; a sweep of all links takes 12
PATIENCE_S = 120.0
Homes = dict[str, Home]


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory, release: Callable[[str], Earlier]) -> Iterator[Homes]:
    earlier = release(BEFORE_FEATURES)
    with Federation(tmp_path_factory.mktemp("mixed")) as federation:
        for name in VOTERS + GUESTS:
            if is_old(name):
                home = federation.home(name, earlier.launch)
                founder, place = federation.homes[0], ("--home", str(home.directory))
                create = "federation", "create", "--name", "test", "--invites", str(len(VOTERS) - 1)
                earlier.zenmesh("init", "--swarm", name, "--project", "demo", *place)
                earlier.zenmesh(*(create if home is founder else ("join", founder.invite())), *place)
            else:
                home = federation.home(name).init()
                home.join(founder.invite())
            if name == "new-1":
                home.lend(type="copier", command=["cat"])
            home.run().wait_ready(PATIENCE_S)
            if name in VOTERS:
                home.wait_until(lambda status: status["consensus"]["voting"], "its vote", PATIENCE_S)
        assert {row["swarm"] for row in home.status()["without_vote"]} == set(GUESTS)
        yield {home.name: home for home in federation.homes}


@pytest.fixture
def homes(formed: Homes) -> Homes:
    """Return the federation once all members are healthy and the new nodes have stopped probing idle links."""
    for home in formed.values():
        home.wait_until(all_well, "all members linked and well", PATIENCE_S)
    deadline = time.monotonic() + PATIENCE_S
    while not links_rest(probes := watch(formed, 5)[0]):
        assert time.monotonic() < deadline, f"links do not rest: {probes}"
    return formed


def is_old(name: str) -> bool:
    return name.startswith("old")


def views(status: Status) -> dict[str, tuple[bool, str | None]]:
    """For each member: whether it is linked, and its health. An old node shows no health of guests.

    The health that an old guest shows is ignored: it runs no detector, so its suspicions come late and never end.
    """
    if status["swarm"] == "old-guest":
        return {row["swarm"]: (row["connected"], None) for row in status["members"]}
    return {row["swarm"]: (row["connected"], row["health"] and row["health"]["state"]) for row in status["members"]}


def all_well(status: Status) -> bool:
    seen = views(status)
    well = len(seen) == LINKS + 1 and set(seen.values()) <= {(True, "active"), (True, None)}
    return well and status["quorum"]["weight"] == len(VOTERS)


def received(status: Status, *kinds: str) -> int:
    return sum(status["counters"].get(f"received_{kind}", 0) for kind in kinds)


def watch(homes: Homes, periods: int) -> tuple[dict[str, int], list[dict[str, Status]]]:
    """Poll all nodes for `periods` seconds. Return how many PINGs and PONGs each got, and the status samples."""
    samples: list[dict[str, Status]] = []
    while not samples or samples[-1]["old-1"]["uptime_s"] < samples[0]["old-1"]["uptime_s"] + periods:
        time.sleep(1)
        samples.append({name: home.status() for name, home in homes.items()})
    first, last = samples[0], samples[-1]
    probes = {name: received(last[name], "ping", "pong") - received(first[name], "ping", "pong") for name in homes}
    return probes, samples


def links_rest(probes: dict[str, int]) -> bool:
    """Return True if new nodes get fewer probes: they probe 9 of 14 links (old nodes, ring, one in the sweep)."""
    old, new = ([count for name, count in probes.items() if is_old(name) == wanted] for wanted in (True, False))
    return max(new) < 0.85 * min(old)


def wait_noticed(homes: Homes, lost: list[str]) -> None:
    """Wait until all others report exactly these members as missing."""
    for name, home in homes.items():
        if name in lost:
            continue

        def noticed(status: Status, observer: str = name) -> bool:
            missed = {swarm: health for swarm, (linked, health) in views(status).items() if not linked}
            return missed.keys() == set(lost) and all(missed[swarm] in verdicts(observer, swarm) for swarm in lost)

        home.wait_until(noticed, f"the loss of {lost}", PATIENCE_S)


def verdicts(observer: str, lost: str) -> set[str | None]:
    """The health states that `observer` may show for a lost member. No node accuses a guest."""
    if lost in GUESTS:
        return {None} if is_old(observer) else {"suspected"}
    return {None} if observer == "old-guest" else {"failed", "suspended"}


def test_old_nodes_do_not_mark_idle_nodes_as_failed(homes: Homes) -> None:
    probes, samples = watch(homes, QUIET_PERIODS)
    assert links_rest(probes), probes
    assert [(name, views(status)) for all_ in samples for name, status in all_.items() if not all_well(status)] == []
    for name, status in samples[-1].items():
        assert received(status, "accuse") == received(samples[0][name], "accuse"), name
        assert all(peer["since_s"] >= QUIET_PERIODS for peer in status["peers"]), f"{name} lost a link"
        assert all(row["capabilities"] for row in status["members"]), f"{name} forgot an announcement"
        assert homes[name].metrics()["node_unknown_messages_total"] == 0, name

    old = homes["old-2"]
    assert [offer["swarm"] for offer in old.call("agents")["offers"]] == ["new-1"]
    task = {"task": old.call("task/submit", {"type": "copier", "input": 7})["id"]}
    old.wait_until(lambda _: old.call("task/show", task)["state"] == "DONE", "a task at a quiet node", PATIENCE_S)


@pytest.mark.parametrize("name", ["new-guest-1", *in_soak("new-2")])
def test_all_nodes_detect_a_hung_member(homes: Homes, name: str) -> None:
    """A paused member keeps its sockets open, so only probes can detect the failure."""
    homes[name].pause()
    try:
        wait_noticed(homes, [name])
    finally:
        homes[name].resume()


def test_all_nodes_detect_killed_members_with_and_without_a_vote(homes: Homes) -> None:
    lost: list[str] = []
    for name in ("new-guest-2", "old-3", "new-3", "old-guest"):
        homes[name].kill()
        lost.append(name)
        wait_noticed(homes, lost)
