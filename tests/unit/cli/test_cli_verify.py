"""A decision file can be verified with only the genesis, and any changed byte invalidates it."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from bootstrap.client.verify import NotProven, serialize_decision, verify
from bootstrap.home.home import Home, read_genesis
from mesh.protocol.commands import GetDecisions, Leave
from tests.support.commands import command, conforms, machine
from tests.support.governed import propose, result, sim_of, swarm_hex
from tests.support.outcomes import mentions

FLIPS = 20_000 if os.environ.get("ZENMESH_SOAK") else 250


class Files(NamedTuple):
    """The files that a non-member received."""

    decision: Path
    genesis: Path


def handed_over(directory: Path, seed: int = 1) -> Files:
    """Export the genesis and a decision to expel a member. The decision's proposer has since left."""
    sim = sim_of(4, seed=seed)
    decided = result(propose(sim, "alpha", "expel", swarm=swarm_hex(sim, "beta"), reason="bedrückend “falsch”"))
    result(sim.world.ask(sim["alpha"], Leave()))
    sim.world.run(2_000_000)
    document = result(sim.world.ask(sim["gamma"], GetDecisions(proposal=decided["proposal"])))
    assert document["height"] < sim.node("gamma").context.chain.height
    home = machine(directory, "somebody").home
    home.write_genesis(sim.node("gamma").context.chain.genesis.raw)
    decision = directory / "decision.json"
    decision.write_text(serialize_decision(document), encoding="utf-8")
    return Files(decision, home.genesis_file)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    return handed_over(tmp_path_factory.mktemp("files"))


def check(text: bytes, files: Files) -> str:
    """Return why `text` is invalid, or an empty string."""
    try:
        verify(text, read_genesis(files.genesis))
    except NotProven as error:
        return str(error)
    return ""


def test_decision_verifies_against_the_genesis(files: Files) -> None:
    ran = command("verify", str(files.decision), "--genesis", str(files.genesis), "--json")
    assert (ran.code, ran.err) == (0, "")
    conforms(ran.json, "verify")
    assert (ran.json["status"], ran.json["action"], ran.json["proposer"]) == ("APPROVED", "expel", "alpha")
    assert len(ran.json["signers"]) == 3
    told = command("verify", str(files.decision), "--genesis", str(files.genesis))
    assert (told.code, told.out.startswith(f"{files.decision} is valid.\n")) == (0, True)
    assert "certified by  " in told.out
    assert mentions(told.out, "certified block(s)", "taken on trust")


def test_decision_printed_without_utf_8_verifies(files: Files) -> None:
    text = serialize_decision(json.loads(files.decision.read_text()), ascii_only=True).encode()
    assert text != files.decision.read_bytes()
    assert check(text, files) == ""


@pytest.mark.long
def test_changing_any_byte_fails_verification(files: Files) -> None:
    text = files.decision.read_bytes()
    random = Random(5)
    places = [0, len(text) - 1, *(random.randrange(len(text)) for _ in range(FLIPS))]
    for place in places:
        changed = bytearray(text)
        changed[place] ^= 1 << random.randrange(8)
        assert check(bytes(changed), files), f"byte {place} of {len(text)} may be {changed[place]:#x}"


@pytest.mark.long
def test_changing_both_copies_of_the_last_certificate_fails_verification(files: Files) -> None:
    """Tampering is detected even if both copies of the certificate, alone and in the proof, change alike."""
    document = json.loads(files.decision.read_text())
    certificate = bytes.fromhex(document["certificate"])
    random = Random(6)
    for place in range(0, len(certificate), 3):
        changed = bytearray(certificate)
        changed[place] ^= 1 << random.randrange(8)
        document["certificate"] = document["proof"][-1]["certificate"] = changed.hex()
        assert check(serialize_decision(document).encode(), files), f"byte {place} of the certificate"


@pytest.mark.parametrize("cut", [0, 1, 100, -1])
def test_truncated_or_extended_file_fails_verification(files: Files, cut: int) -> None:
    text = files.decision.read_bytes()
    assert check(text[:cut], files)
    assert check(text + b"\n", files)
    assert check(b" " + text, files)


def changed(name: str, value: object) -> Callable[[dict[str, Any]], None]:
    return lambda document: document.update({name: value})


CHANGES = [
    pytest.param(
        changed("status", "REJECTED"), 'it claims status = "REJECTED", but its blocks prove "APPROVED"', id="status"
    ),
    pytest.param(changed("void", "x"), 'it claims void = "x", but its blocks prove null', id="void"),
    pytest.param(changed("height", 5), "it claims height = 5, but its blocks prove ", id="height"),
    pytest.param(changed("note", "trust me"), "the field 'note', which is not covered by its proof", id="more"),
    pytest.param(changed("proof", []), "its proof is not a list of blocks", id="no proof"),
    pytest.param(changed("proof", "00"), "its proof is not a list of blocks", id="another proof"),
    pytest.param(lambda d: d["proof"].append("00"), "is not a block with its certificate", id="no block"),
    pytest.param(
        lambda d: d["proof"].pop(),
        "the last block in the file does not contain the decision on proposal",
        id="one block less",
    ),
    pytest.param(lambda d: d["proof"].pop(0), "block 1 of its proof is invalid: ", id="not from the start"),
    pytest.param(lambda d: d["proof"].append(d["proof"][-1]), "of its proof is a duplicate", id="a block twice"),
    pytest.param(lambda d: d["proof"][0].update(block="xy"), "the block of entry 1 is not hexadecimal", id="no hex"),
    pytest.param(changed("proposal", "00" * 16), "does not contain the decision on proposal", id="another proposal"),
    pytest.param(changed("proposal", 5), "does not contain the decision on proposal", id="no proposal"),
    pytest.param(changed("federation_id", "00" * 32), "it belongs to federation 00", id="another federation"),
    pytest.param(lambda d: d.pop("proof"), "does not contain a decision with a proof", id="without proof"),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("change", "why"), CHANGES)
def test_tampered_field_is_reported(files: Files, change: Callable[[dict[str, Any]], None], why: str) -> None:
    document = json.loads(files.decision.read_text())
    change(document)
    assert why in check(serialize_decision(document).encode(), files)


def test_reformatted_file_fails_verification(files: Files) -> None:
    document = json.loads(files.decision.read_text())
    assert "reformatted" in check(json.dumps(document, indent=2).encode(), files)
    assert "reformatted" in check(serialize_decision(dict(reversed(document.items()))).encode(), files)


@pytest.mark.long
def test_decision_of_another_federation_fails_verification(files: Files, tmp_path: Path) -> None:
    """Another federation has the same history, but its blocks are invalid under this genesis."""
    other = handed_over(tmp_path, seed=2)
    document = {**json.loads(other.decision.read_text()), "federation_id": read_federation(files)}
    assert mentions(check(serialize_decision(document).encode(), files), "block 1", "proof is invalid")


def read_federation(files: Files) -> str:
    return str(json.loads(files.decision.read_text())["federation_id"])


@pytest.mark.parametrize("text", ["", "{}", "[]", "null", '{"proof": 1}', "[" * 100_000, "1" * 5_000])
def test_file_without_a_decision_is_rejected(files: Files, tmp_path: Path, text: str) -> None:
    file = tmp_path / "file"
    file.write_text(text)
    ran = command("verify", str(file), "--genesis", str(files.genesis))
    assert (ran.code, ran.out, ran.err.count("\n")) == (1, "", 1)
    assert ran.err.startswith(f"zenmesh: {file} failed verification: ")


def test_invalid_genesis_is_rejected(files: Files, tmp_path: Path) -> None:
    broken = tmp_path / "genesis"
    broken.write_bytes(files.genesis.read_bytes()[:-20])
    assert command("verify", str(files.decision), "--genesis", str(broken)).code == 2
    assert command("verify", str(files.decision), "--genesis", str(tmp_path / "none")).code == 2
    assert command("verify", str(tmp_path / "none"), "--genesis", str(files.genesis)).code == 1


def test_a_home_is_not_needed(files: Files, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZENMESH_HOME", "/no/such/home")
    monkeypatch.setattr(Home, "open", lambda *_: pytest.fail("no home is opened"))
    assert command("verify", str(files.decision), "--genesis", str(files.genesis)).code == 0
