"""Short runs of `zenmesh chaos live`: its output, its findings, and its clean-up."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest

from chaos.live.named import make_plan, scenario_of
from chaos.scenarios.scenario import dump
from tests.support.commands import conforms
from tests.support.forking import AVAILABLE, FRESH_NODES, forked
from tests.support.processes import ZENMESH, patiently, zenmesh

pytestmark = pytest.mark.processes

PATIENCE_S = 300.0  # a run waits for many processes, each with its own timeout
LIMIT_FOR_FORKS = "import chaos.live.checks; chaos.live.checks.MAX_RSS *= 2"  # a fork takes more memory than a node


def live(tmp_path: Path, *arguments: str, forks: bool = False) -> dict[str, Any]:
    """Run the command, check that it passed and cleaned up, and return its result.

    With `forks`, the nodes start much faster, but the run does not check their real memory limit.
    """
    env = {"TMPDIR": str(tmp_path), **({} if forks else FRESH_NODES)}
    launch = partial(forked, prelude=LIMIT_FOR_FORKS if forks and AVAILABLE else "")
    ran = zenmesh("chaos", "live", *arguments, "--json", check=False, env=env, patience_s=PATIENCE_S, launch=launch)
    assert ran.code == 0, ran
    told: dict[str, Any] = ran.json
    conforms(told, "chaos-live")
    assert (told["verdict"], told["violations"]) == ("passed", [])
    assert {row["lifecycle"] for row in told["swarms"] if not row["hostile"]} == {"OPERATIONAL"}
    assert all(row["converged"] and row["acknowledged"] for row in told["swarms"] if not row["hostile"])
    assert list(tmp_path.iterdir()) == []
    return told


@pytest.mark.netns
@pytest.mark.covered_by(
    "tests/processes/test_chaos_live.py::test_two_lans_and_a_failing_uplink",
    "tests/processes/test_chaos_live.py::test_three_fully_partitioned_swarms_keep_working_and_converge",
    "tests/processes/test_chaos_live.py::test_nodes_recover_from_a_kill_with_gossip_only_writes",
    "tests/unit/live/test_live_timeline.py::test_a_partition_lasts_until_it_is_healed_and_has_two_sides",
)
def test_partition_scenario_passes_on_network_namespaces(tmp_path: Path) -> None:
    page = tmp_path / "page.html"
    (tmp_path / "homes").mkdir()
    told = live(tmp_path / "homes", "partition", "--swarms", "3", "--for", "2s", "--root", "--trace", str(page))
    assert (told["ground"], told["page"]) == ("network namespaces", str(page))
    assert "s2 s3 | s1" in page.read_text()


def test_three_swarms_lend_to_each_other(tmp_path: Path) -> None:
    told = live(tmp_path, "happy-path", "--for", "1s", "--no-root")
    assert (told["happened"]["tasks"]["lent"] >= 3, told["happened"]["did_nothing"]) == (True, [])


def test_three_fully_partitioned_swarms_keep_working_and_converge(tmp_path: Path) -> None:
    told = live(tmp_path, "apart", "--for", "4s", "--no-root", forks=True)
    assert [fault["what"] for fault in told["faults"]] == ["cut: s1 | s2 s3", "cut: s2 | s3"]
    assert told["happened"]["tasks"]["done"] > 0
    assert told["happened"]["decisions"]["approved"] >= 3


def test_nodes_recover_from_a_kill_with_gossip_only_writes(tmp_path: Path) -> None:
    file, page, homes = tmp_path / "recovery.json", tmp_path / "page.html", tmp_path / "homes"
    homes.mkdir()
    recovery = dump(scenario_of(make_plan("recovery", seed=1, swarms=3, seconds=4)))
    file.write_text(json.dumps(json.loads(recovery) | {"config": {"gossip_writes": True}}))
    told = live(homes, str(file), "--no-root", "--trace", str(page), forks=True)
    assert sum("killed" in fault["what"] for fault in told["faults"]) >= 1
    data = json.loads(page.read_text().partition('id="data">')[2].partition("</script>")[0])
    batch = -1 - data["texts"].index("BATCH")
    assert "published" in {data["kinds"][record[2]] for record in data["records"] if batch in record[3:]}


@pytest.mark.covered_by(
    "tests/processes/test_chaos_live.py::test_three_swarms_lend_to_each_other",
    "tests/unit/live/test_live_settings.py::test_the_high_load_is_a_thousand_tasks_a_minute_for_a_hundred_agents",
    "tests/unit/live/test_live_checks.py::test_each_check_detects_its_violation",
)
def test_scaled_down_high_load_scenario_passes(tmp_path: Path) -> None:
    told = live(tmp_path, "high-load", "--swarms", "2", "--for", "2s", "--no-root")
    tasks = told["happened"]["tasks"]
    assert tasks["done"] == tasks["submitted"] > 0


def test_byzantine_node_without_root(tmp_path: Path) -> None:
    told = live(tmp_path, "byzantine", "--swarms", "3", "--for", "1s", "--no-root")
    assert [row["hostile"] for row in told["swarms"]].count(True) == 1
    assert told["happened"]["decisions"]["approved"] >= 2


@pytest.mark.covered_by(
    "tests/processes/test_chaos_live.py::test_link_faults_on_namespaces_report_unsupported_ones",
    "tests/processes/test_federation_fixture.py::test_overlapping_link_faults_end_separately",
    "tests/unit/live/test_live_plan.py::test_backend_reports_unsupported_faults",
    "tests/unit/live/test_live_relays.py::test_briefly_impaired_path_preserves_order",
)
def test_all_link_faults_work_without_root(tmp_path: Path) -> None:
    told = live(tmp_path, "degraded", "--swarms", "2", "--for", "6s", "--no-root")
    assert (told["ground"], told["left_out"]) == ("loopback relays", [])


@pytest.mark.netns
def test_link_faults_on_namespaces_report_unsupported_ones(tmp_path: Path) -> None:
    told = live(tmp_path, "degraded", "--swarms", "2", "--for", "3s", "--root")
    assert [text.partition(": ")[2] for text in told["left_out"]] == [
        "delay and jitter are not supported (use --no-root)"
    ]


@pytest.mark.netns
def test_two_lans_and_a_failing_uplink(tmp_path: Path) -> None:
    told = live(tmp_path, "lans", "--swarms", "4", "--for", "1s")
    assert told["ground"] == "network namespaces"


def test_several_lans_without_namespaces_are_refused(tmp_path: Path) -> None:
    ran = zenmesh("chaos", "live", "lans", "--no-root", check=False, env={"TMPDIR": str(tmp_path)})
    assert ran.code == 2
    assert "require network namespaces" in ran.err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.netns
def test_killed_run_leaves_nothing_behind(tmp_path: Path) -> None:
    """After `kill -9`, the watchdog ends the nodes and removes homes and namespaces."""
    command = [*ZENMESH, "chaos", "live", "lans", "--swarms", "4", "--for", "1h", "--root"]
    run = subprocess.Popen(command, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=subprocess.DEVNULL)
    for _ in patiently(60.0):
        if list(tmp_path.glob("*/s1.trace")):
            break
    run.kill()
    run.wait()
    for _ in patiently(60.0):
        left = [*tmp_path.iterdir(), *Path("/run/netns").glob(f"zm{run.pid}x*")]
        if not left and not [line for line in processes() if str(tmp_path) in line]:
            break
    else:
        raise AssertionError(left)


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT], ids=lambda how: how.name)
def test_terminated_run_leaves_nothing_behind(tmp_path: Path, how: signal.Signals) -> None:
    """The run is ended while nodes run. Its exit code says so, and no process or file remains."""
    command = [*ZENMESH, "chaos", "live", "happy-path", "--swarms", "2", "--for", "1h", "--no-root"]
    run = subprocess.Popen(
        command,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.DEVNULL,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # in the background it is ignored
    )
    try:
        for _ in patiently(60.0):
            if list(tmp_path.glob("*/s1.trace")):
                break
        run.send_signal(how)
        assert run.wait(60.0) == 128 + how
    finally:
        run.kill()
    assert list(tmp_path.iterdir()) == []
    assert [line for line in processes() if str(tmp_path) in line] == []


def processes() -> list[str]:
    """The command lines of all processes."""
    return [" ".join(one.info["cmdline"] or ()) for one in psutil.process_iter(["cmdline"])]
