"""Stored homes of earlier versions. `thaw` unpacks those of a release: see `frozen_homes/README.md`.

`unpack` gives three homes of one federation from a version without consensus:

    alpha, beta, gamma = unpack(directory)      # stopped, as they were left; `expected()` says what is in them
    alpha, beta, gamma = unpack(directory, days=400)       # their clocks show 400 days after their creation

`elders/homes.tar.gz` holds them, with all their keys: **they are for tests only, and known to everybody.**
`python -m tests.support.old_homes` made them with the code of `COMMIT`, the last one without consensus. It needs the
repository's history, and makes different homes each time. Their clock showed the start of 2025. Tests run them a day
later, because a certificate lasts a year. Their history:

- alpha founded the federation `elders`, and let beta and gamma in;
- all wrote values, and gamma removed one of its own;
- beta began a second term, and wrote more values;
- gamma, with the smallest journal limit, wrote until its state was in snapshots, was killed, and started again.
"""

from __future__ import annotations

import functools
import json
import os
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import cbor2

from mesh.storage import journal
from tests.support.archives import extract
from tests.support.forking import AVAILABLE, forked
from tests.support.processes import QUICK, ZENMESH, Federation, Home, Launch, agree

COMMIT = "9f93632"
NAMES = ("alpha", "beta", "gamma")
WRITTEN = {
    "plan": {"alpha": {"goal": "ship"}},
    "note": {"alpha": "by alpha", "beta": "by beta, again", "gamma": "by gamma"},
    "first": {"beta": "in term 1"},
    "gone": {},
}

FROZEN = Path(__file__).resolve().with_name("frozen_homes")
FROZEN_AT = Path("/tmp/zenmesh-frozen")  # where the frozen homes were made, on any machine

_PLACE = Path(__file__).resolve().with_name("elders")
_ARCHIVE, _EXPECTED = _PLACE / "homes.tar.gz", _PLACE / "expected.json"
_BEGAN_S = 1_735_689_600  # 2025-01-01
_DAY_S = 86_400
_CLOCK = "import time\n_real = time.time_ns\ntime.time_ns = lambda: _real() - {shift_ns}\n"
_NOT_KEPT = ("lock", "control.sock")


def unpack(directory: Path, *, days: int = 1) -> list[Home]:
    """Unpack the stopped homes below `directory`. Their clocks show `days` after their creation."""
    extract(_ARCHIVE, directory)
    launch = launch_at(directory, _BEGAN_S + days * _DAY_S)
    return [Home(directory / name, name, launch) for name in NAMES]


def thaw(release: str, directory: Path) -> dict[str, Any]:
    """Unpack the stopped federation of a release into `directory`. Return what that release reported about it."""
    extract(FROZEN / f"{release}.tar.gz", directory)
    reported: dict[str, Any] = json.loads((directory / "reported.json").read_text())
    rewrite_paths(directory, {str(FROZEN_AT / release): str(directory), **placeholders()})
    for files in directory.glob("*/agents/.private/releases/*/files"):  # these mirror the workers' absolute paths
        os.renames(files / FROZEN_AT.relative_to("/") / release, files / directory.relative_to("/"))
    for file in directory.glob("alice/state/journal-*"):
        _move_project(file, FROZEN_AT / release / "api", directory / "api")
    return reported


def _move_project(file: Path, old: Path, new: Path) -> None:
    """Replace a project's path in a journal, whose reviews contain it. Every other byte of a record is kept."""
    raw, before, after = file.read_bytes(), cbor2.dumps(str(old)), cbor2.dumps(str(new))
    if before in raw:
        found = journal.scan(raw, file.name)
        assert not found.damage, found.damage
        records = [replace(record, body=record.body.replace(before, after)) for record in found.records]
        file.write_bytes(raw[: journal.HEADERS_SIZE] + journal.encode_records(found.salt, 0, records))


def placeholders() -> dict[str, str]:
    """Return the paths of this machine that a home contains, by the names that replace them in an archive."""
    return {"@PYTHON@": sys.executable, "@PACKAGES@": sysconfig.get_path("purelib"), "@PREFIX@": sys.prefix}


def rewrite_paths(directory: Path, replacements: Mapping[str, str]) -> None:
    """Replace paths in the TOML and JSON files below `directory`."""
    for file in (*directory.rglob("*.toml"), *directory.rglob("*.json")):
        text = original = file.read_text()
        for old, new in replacements.items():
            text = text.replace(old, new)
        if text != original:
            file.write_text(text)


def launch_at(directory: Path, began_s: int) -> Launch:
    """Return a launcher for nodes whose wall clocks show `began_s` now."""
    if QUICK is forked and AVAILABLE:
        return functools.partial(forked, prelude=_shift(began_s))
    return functools.partial(subprocess.Popen, env={**os.environ, "PYTHONPATH": _clock(directory / "clock", began_s)})


def _shift(began_s: int) -> str:
    """Return Python code that sets the wall clock to `began_s` now."""
    return _CLOCK.format(shift_ns=time.time_ns() - began_s * 1_000_000_000)


def _clock(directory: Path, began_s: int) -> str:
    """Return a directory for PYTHONPATH that sets Python's wall clock to `began_s` now."""
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(_shift(began_s))
    return str(directory)


def expected() -> dict[str, Any]:
    """The `federation_id`, and each member's `peer_id` and `swarm_id`, as the old version reported them."""
    told: dict[str, Any] = json.loads(_EXPECTED.read_text())
    return told


def make() -> None:
    """Check out the old version from git's history, and run it to create the homes."""
    with tempfile.TemporaryDirectory() as temporary:
        place = Path(temporary)
        code = place / "code"
        subprocess.run(["git", "worktree", "add", "--quiet", "--detach", str(code), COMMIT], check=True)
        try:
            os.environ["PYTHONPATH"] = _clock(place / "clock", _BEGAN_S)
            os.chdir(code)
            ZENMESH[-1] = "bootstrap.cli"  # the command of the old version, which is in this directory
            _live(place / "homes")
        finally:
            os.chdir(_PLACE)
            subprocess.run(["git", "worktree", "remove", "--force", str(code)], check=True)
        _pack(place / "homes")


def _live(directory: Path) -> None:
    """Create the three homes, and perform the steps that the module's docstring lists."""
    directory.mkdir()
    with Federation(directory) as federation:
        alpha, beta, gamma = homes = [federation.home(name).init() for name in NAMES]
        config = gamma.directory / "config.toml"
        config.write_text(config.read_text().replace("journal_mib = 16", "journal_mib = 1"))
        alpha.create_federation("elders")
        alpha.run().wait_ready()
        for home in (beta, gamma):
            home.join(alpha.invite())
            home.run().wait_ready()
        for home in homes:
            home.wait_until(
                lambda status: all(row["state"] == "ACTIVE" for row in status["members"]), "all to be active"
            )
        alpha.put("plan", {"goal": "ship"})
        alpha.put("note", "by alpha")
        beta.put("first", "in term 1")
        beta.put("note", "by beta")
        gamma.put("gone", 1)
        gamma.put("note", "by gamma")
        while not list((gamma.directory / "state").glob("*.snap")):
            gamma.put("gone", "x" * 16_000)
        gamma.cli("memory", "rm", "gone")
        agree(homes)
        beta.stop()
        beta.cli("recover", "--new-term")
        beta.run()
        beta.wait_until(lambda status: status["term"] == 2 and not status["read_only"], "its second term")
        beta.put("note", "by beta, again")
        gamma.kill()
        gamma.run().wait_ready()
        agree(homes)
        status = alpha.status()
        rows = {row["swarm"]: {"peer_id": row["peer_id"], "swarm_id": row["swarm_id"]} for row in status["members"]}
        for home in homes:
            assert home.stop() == 0
    told = {"federation_id": status["federation_id"], "members": rows}
    _EXPECTED.write_text(json.dumps(told, indent=2) + "\n")


def _pack(directory: Path) -> None:
    with tarfile.open(_ARCHIVE, "w:gz") as archive:
        for name in NAMES:
            archive.add(directory / name, name, filter=lambda one: None if one.name.endswith(_NOT_KEPT) else one)


if __name__ == "__main__":
    make()
