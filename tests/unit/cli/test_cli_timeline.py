"""`zenmesh chaos timeline` on the traces of nodes that ran on several machines."""

import json
import re
from pathlib import Path

import pytest

from tests.support.commands import command, conforms

BEGIN = 1_700_000_000_000


def trace(file: Path, *lines: tuple[int, dict]) -> str:
    file.write_text("".join(json.dumps({"wall_ms": BEGIN + at, **line}) + "\n" for at, line in lines))
    return str(file)


def alive(swarm: str, started: int = 0, peer: str = "") -> dict:
    return {"kind": "alive", "swarm": swarm, "peer": peer or f"12D3{swarm}", "started_ms": started}


def message(kind: str, other: str, crc: int) -> dict:
    return {"kind": kind, "peer": f"12D3{other}", "channel": "mesh", "type": "TASK", "bytes": 1, "crc": crc}


def drawn(directory: Path, *arguments: str) -> tuple[dict, dict]:
    ran = command("chaos", "timeline", *arguments, "--out", str(directory / "page.html"), "--json")
    assert ran.code == 0, ran
    conforms(ran.json, "chaos-timeline")
    return ran.json, json.loads(re.search(r'id="data">(.*?)</script>', (directory / "page.html").read_text())[1])


def test_lagging_clock_is_shifted_so_that_message_delays_are_positive(tmp_path):
    ana = trace(
        tmp_path / "a", (0, alive("ana")), (100, message("sent", "ben", 1)), (130, message("received", "ben", 2))
    )
    ben = trace(
        tmp_path / "b",
        (-5_000, alive("ben")),
        (-4_890, message("received", "ana", 1)),
        (-4_880, message("sent", "ana", 2)),
    )
    result, data = drawn(tmp_path, ana, ben)
    assert [(one["name"], one["clock_ahead_ms"]) for one in result["nodes"]] == [("ana", 0), ("ben", -5_000)]
    assert [arrow[:4] for arrow in data["arrows"]] == [[100_000, 110_000, 0, 1], [120_000, 130_000, 1, 0]]


def test_rotated_files_are_one_lane_with_its_pauses_and_restarts(tmp_path):
    older = trace(tmp_path / "t.1", (0, alive("ana")), (1_000, alive("ana")), (6_000, alive("ana")))
    newer = trace(tmp_path / "t", (7_000, alive("ana")), (9_000, alive("ana", 9)), (10_000, {"kind": "join"}))
    _, data = drawn(tmp_path, newer, older)
    assert data["hosts"] == ["ana"]
    assert [(since // 1_000_000, state) for since, _, state, _ in data["lanes"][0]] == [
        (0, "running"),
        (1, "paused"),
        (6, "running"),
        (7, "down"),
        (9, "running"),
    ]


def test_a_backup_and_an_older_node_get_lanes_of_their_own(tmp_path):
    queen = trace(tmp_path / "q", (0, alive("ana", peer="12D3aaaa")))
    backup = trace(tmp_path / "b", (0, alive("ana", peer="12D3bbbb")))
    older = trace(tmp_path / "ben.trace", (5, {"kind": "lifecycle", "state": "SYNCING"}))
    assert drawn(tmp_path, queen, backup, older)[1]["hosts"] == ["ana aaaa", "ana bbbb", "ben"]


def test_only_the_end_is_drawn_and_broken_lines_are_skipped(tmp_path):
    file = trace(tmp_path / "t", *((second * 1_000, alive("ana")) for second in range(60)))
    with open(file, "a") as opened:
        opened.write(f'[]\n{{"kind": []}}\n{{"kind": "sent", "wall_ms": {BEGIN}}}\n{{"kind": "ali')
    assert drawn(tmp_path, file, "--last", "9s")[0]["nodes"][0]["records"] == 10


@pytest.mark.parametrize(("name", "why"), [("missing", "No such file"), ("log", "is not a node trace")])
def test_non_trace_file_is_refused(tmp_path, name, why):
    (tmp_path / "log").write_text("12:00 INFO lifecycle state=OPERATIONAL\n")
    ran = command("chaos", "timeline", str(tmp_path / name), "--out", str(tmp_path / "page.html"))
    assert (ran.code, why in ran.err) == (2, True)
