"""Real machines with the same line become one federation, in any order and at every boot, with nobody at a terminal.

`make soak` tries 20 orders with each way of finding each other, and 25 further machines.
"""

from __future__ import annotations

import random
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support.fleets import NAME, Fleet, fleet, one_federation
from tests.support.forking import forked
from tests.support.needs import SOAK
from tests.support.processes import ZENMESH, patiently, zenmesh
from wire.errors import NotRunning

pytestmark = [pytest.mark.netns, pytest.mark.processes]

EXPECT = "--expect", "3"
# Gives a fork its own /etc/resolv.conf, in a private mount namespace.
USE_RESOLVER = """
import ctypes
libc, CLONE_NEWNS, MS_BIND, MS_REC, MS_PRIVATE = ctypes.CDLL(None), 0x20000, 0x1000, 0x4000, 0x40000
if (
    libc.unshare(CLONE_NEWNS)
    or libc.mount(None, b"/", None, MS_REC | MS_PRIVATE, None)
    or libc.mount({file!r}, b"/etc/resolv.conf", None, MS_BIND, None)
):
    raise SystemExit("cannot replace /etc/resolv.conf")
"""


@contextmanager
def forked_fleet(directory: Path, count: int, *, seeds: int) -> Iterator[Fleet]:
    """Like `fleet`, but the nodes are forks even if they use its name server."""
    with fleet(directory, count, seeds=seeds) as machines:
        if seeds:
            prelude = USE_RESOLVER.format(file=bytes(directory / "resolv.conf"))
            for home, netns in zip(machines.homes, machines.lan.names, strict=False):
                home.launch = partial(forked, netns=netns, prelude=prelude)
        yield machines


def has_begun(home) -> bool:
    """Return True once a node has made a choice of a founder, or has a federation."""
    try:
        status = home.status()
    except NotRunning:
        return False
    return bool(status["federation_id"]) or len(status["peers"]) >= 2


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(
            0,
            marks=pytest.mark.covered_by(
                "tests/processes/test_one_line.py::test_five_machines_form_one_federation_despite_kills",
                "tests/processes/test_one_line.py::"
                "test_further_machines_join_and_a_wrong_or_replaced_secret_does_not",
            ),
        ),
        2,
    ],
    ids=["mdns", "dns"],
)
@pytest.mark.parametrize("seed", range(20 if SOAK else 1))
def test_five_machines_form_one_federation_despite_kills(tmp_path: Path, seed: int, seeds: int) -> None:
    draw = random.Random(f"{seed}/{seeds}")
    with forked_fleet(tmp_path, 5, seeds=seeds) as machines:
        homes = machines.homes
        for home in draw.sample(homes, len(homes)):
            machines.up(home, *EXPECT)
        for moment in has_begun, lambda home: (home.directory / "genesis").exists():
            for _ in patiently(120):
                if victims := [home for home in homes if moment(home)]:
                    break
            (victim := draw.choice(victims)).kill()
            machines.up(victim, *EXPECT)
        one_federation(homes, voters=3)
        assert sorted(row["swarm"] for row in homes[0].status()["members"]) == [home.name for home in homes]


def test_further_machines_join_and_a_wrong_or_replaced_secret_does_not(tmp_path: Path) -> None:
    further = 25 if SOAK else 1
    with fleet(tmp_path, 4 + further) as machines:
        voters, stranger, others = machines.homes[:3], machines.homes[3], machines.homes[4:]
        machines.up(others[0])
        machines.up(voters[0], *EXPECT)
        voters[0].wait_until(lambda status: "waiting for 2 more machines" in status["lifecycle_reason"], "waiting")
        for home in voters[1:]:
            machines.up(home, *EXPECT)
        federation = one_federation(voters, voters=3)
        for home in others[1:]:
            machines.up(home)
        assert one_federation([*voters, *others], voters=3, timeout_s=600) == federation
        assert sorted(row["swarm"] for row in others[0].status()["members"] if row["weight"]) == ["m0", "m1", "m2"]

        stolen = Path(shutil.copy(machines.secret, tmp_path / "stolen"))
        zenmesh("federation", "secret", str(machines.secret), "--replace")
        for home in voters:
            home.wait_until(lambda _, home=home: "loaded a new secret" in home.log_path.read_text(), "the new secret")
        machines.up(stranger, secret=stolen)
        refused = stranger.wait_until(lambda status: len(status["waiting_for"]) == 3, "refused by all voters")
        assert "different secret" in refused["lifecycle_reason"]
        assert stranger.name not in voters[0].states()
        shutil.copy(machines.secret, stolen)
        assert stranger.wait_ready()["federation_id"] == federation
        assert not any(machines.secret.read_text().strip() in home.log_path.read_text() for home in machines.homes)


def test_machine_waits_for_its_seed_and_a_wiped_one_rejoins(tmp_path: Path) -> None:
    with forked_fleet(tmp_path, 2, seeds=1) as machines:
        seed, other = machines.homes
        machines.up(other, "--expect", "1")
        other.wait_until(lambda status: status["waiting_for"] == [f"{NAME}:4150"], "waiting for the seed")
        machines.up(seed, "--expect", "1")
        federation = one_federation(machines.homes, voters=1)
        voter, guest = sorted(machines.homes, key=lambda home: seed.states()[home.name] != "ACTIVE")
        guest.kill()
        shutil.rmtree(guest.directory)
        machines.up(guest, "--expect", "1", "--bootstrap", machines.lan.ipv4(machines.homes.index(voter)))
        assert guest.wait_ready()["federation_id"] == federation
        (warning,) = [one for one in voter.status()["warnings"] if "reinstalled" in one]
        zenmesh(*shlex.split(re.findall("`zenmesh (.*)`", warning)[0]))
        voter.wait_until(lambda status: "reinstalled" not in str(status["warnings"]), "the old machine expelled")


def test_split_fleet_warns_and_the_suggested_command_merges_it(tmp_path: Path) -> None:
    with fleet(tmp_path, 2) as machines:
        machines.lan.isolate(0)
        for home in machines.homes:
            machines.up(home, "--expect", "1")
        assert len({home.wait_ready()["federation_id"] for home in machines.homes}) == 2
        machines.lan.heal()
        commands = []
        for index, home in enumerate(machines.homes):
            status = home.wait_until(lambda status: "second federation" in str(status["warnings"]), "the warning")
            commands += [(index, found) for found in re.findall(r"`zenmesh (join [^`]*)`", str(status["warnings"]))]
        ((index, command),) = commands
        ran = machines.lan.run(index, [*ZENMESH, *shlex.split(command)], 120)
        assert ran.returncode == 0, ran.stderr
        one_federation(machines.homes, voters=1)
        assert not any("second federation" in str(home.status()["warnings"]) for home in machines.homes)
