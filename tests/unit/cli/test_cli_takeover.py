"""`zenmesh takeover request|sign|submit` on simulated nodes. Files are copied between machines; root keys are not."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from bootstrap.home import checksummed_file
from bootstrap.home.keyfiles import ROOT, write_key
from bootstrap.identity.takeovers import SIGNED
from mesh.protocol.commands import FailureKind
from tests.support import images
from tests.support.commands import Machine, command, serving_sim
from tests.support.lost_creator import of_before, start
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from tests.support.takeovers import OTHERS


@pytest.fixture
@images.cached
def sim() -> SimFederation:
    """A legacy federation whose creator is gone."""
    sim = of_before(*OTHERS)
    start(sim, *OTHERS)
    return sim


@pytest.fixture
def machines(sim: SimFederation, tmp_path: Path) -> Iterator[list[Machine]]:
    with serving_sim(sim, tmp_path / "homes", *OTHERS) as machines:
        yield machines


@pytest.fixture
def roots(sim: SimFederation, tmp_path: Path) -> Mapping[str, str]:
    """Files with the root keys, each in its own directory."""
    files: dict[str, str] = {}
    for name in ("alpha", *OTHERS):
        (tmp_path / name).mkdir()
        write_key(tmp_path / name, ROOT, sim.swarms[name].root)
        files[name] = str(tmp_path / name / ROOT.file)
    return files


def requested(machine: Machine, path: Path) -> str:
    file = str(path / "request")
    told = machine.json("takeover", "request", "--output", file)
    assert told["file"] == file
    return file


def signed(request: str, key: str, to: str) -> str:
    """Sign a takeover request without a home, as on a machine that has no node. Return the output file."""
    ran = command("takeover", "sign", request, "--root-key", key, "--output", to)
    assert ran.code == 0, ran
    return to


@pytest.mark.long
def test_members_take_over_using_files(machines: list[Machine], roots: Mapping[str, str], tmp_path: Path) -> None:
    beta, gamma, _ = machines
    told = beta("status").out
    assert mentions(told, "permanently lost", "`zenmesh takeover request`", "3 of 4")
    request = requested(beta, tmp_path)
    files = [signed(request, roots[name], str(tmp_path / f"{name}.signed")) for name in OTHERS]
    few = beta("takeover", "submit", *files[:2])
    assert (few.code, mentions(few.err, "2 of 4", "requires 3")) == (
        FailureKind.NO_QUORUM,
        True,
    )
    done = gamma.json("takeover", "submit", *files)
    assert (done["voters"], done["signed_by"]) == (sorted(OTHERS), sorted(OTHERS))
    assert beta.json("status")["consensus"]["governed_by"] == "queens"
    assert "already govern" in beta("takeover", "submit", *files).error(FailureKind.REJECTED)


@pytest.mark.long
def test_takeover_is_described_before_and_after_signing(
    machines: list[Machine], roots: Mapping[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    asked = machines[0]("takeover", "request")
    assert "voters       beta, delta, gamma\n" in asked.out
    assert "learners     alpha\n" in asked.out
    assert mentions(asked.out, "3 of 4", "`zenmesh takeover sign takeover.request`")
    assert "may have received a newer block" not in asked.out
    ran = command("takeover", "sign", "takeover.request", "--root-key", roots["beta"])
    assert "voters beta, delta, gamma learners alpha" in " ".join(ran.out.split())
    assert "delete takeover-beta.signed" in ran.out
    assert (tmp_path / "takeover-beta.signed").exists()
    height = machines[0].json("status")["height"]
    assert mentions(ran.out, "own node's chain", f"height {height},")
    submitted = machines[0](
        "takeover",
        "submit",
        *(signed("takeover.request", roots[name], f"{name}.signed") for name in OTHERS),
    )
    assert mentions(submitted.out, "of beta, delta, gamma govern", f"height {height + 1}.")


def test_sign_output_matches_its_schema(machines: list[Machine], roots: Mapping[str, str], tmp_path: Path) -> None:
    told = machines[0].json("takeover", "request", "--output", str(tmp_path / "request"))
    output = ("--output", str(tmp_path / "signed"))
    beta = machines[0].json("takeover", "sign", str(tmp_path / "request"), "--root-key", roots["beta"], *output)
    assert beta["swarm"] == "beta"
    shared = ("federation_id", "federation_name", "height", "parent", "hash", "supporters", "learners")
    assert {name: told[name] for name in shared} == {name: beta[name] for name in shared}


def test_unreachable_members_are_asked_first(sim: SimFederation, machines: list[Machine], tmp_path: Path) -> None:
    sim.world.stop(sim["delta"])
    asked = machines[0]("takeover", "request", "--output", str(tmp_path / "request"))
    assert mentions(asked.out, "delta", "newer block from alpha")


@pytest.mark.long
def test_root_key_in_the_home_is_sufficient(machines: list[Machine], tmp_path: Path) -> None:
    """`sign` uses the home's root key by default. Here that key belongs to no member, so it is refused."""
    ran = machines[0]("takeover", "sign", requested(machines[0], tmp_path))
    assert mentions(ran.error(FailureKind.USAGE), "not the root key", "meadow", "nothing was signed")


@pytest.mark.long
def test_mismatched_files_are_refused(
    sim: SimFederation, machines: list[Machine], roots: Mapping[str, str], tmp_path: Path
) -> None:
    request = requested(machines[0], tmp_path)
    again = machines[0]("takeover", "request", "--output", request)
    assert (again.code, mentions(again.err, "already exists", "--output")) == (2, True)
    one = signed(request, roots["beta"], str(tmp_path / "one"))
    unsigned = machines[0]("takeover", "submit", request)
    assert mentions(unsigned.err, "expected a 'signed takeover'", "got a 'takeover request'")
    sim.world.stop(sim["delta"])
    (tmp_path / "later").mkdir()
    other = signed(requested(machines[0], tmp_path / "later"), roots["gamma"], str(tmp_path / "two"))
    assert "signatures for different requests" in machines[0]("takeover", "submit", one, other).error(2)


@pytest.mark.long
@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"signature": "what"}, id="no signature"),
        pytest.param({"block": "AAAA"}, id="no block"),
        pytest.param({"block": "what"}, id="no bytes"),
        pytest.param({"members": "[]"}, id="no names"),
        pytest.param({"members": "{"}, id="no object"),
        pytest.param({"federation": "x"}, id="no federation"),
    ],
)
def test_a_file_that_another_program_wrote_is_refused(
    machines: list[Machine], roots: Mapping[str, str], tmp_path: Path, changes: dict[str, str]
) -> None:
    file = tmp_path / "signed"
    signed(requested(machines[0], tmp_path), roots["beta"], str(file))
    checksummed_file.write(file, SIGNED, {**checksummed_file.read(file, SIGNED, ""), **changes})
    ran = machines[0]("takeover", "submit", str(file))
    assert mentions(ran.error(FailureKind.USAGE), "not a complete", "signed takeover")
