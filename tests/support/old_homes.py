"""Three homes of one federation from a version without consensus, for upgrade tests.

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
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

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
