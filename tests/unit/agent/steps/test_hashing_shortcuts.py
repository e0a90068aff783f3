"""What the hashes of a step's data remember between steps must not alter them, or hide a change."""

from __future__ import annotations

import hashlib
import json
from array import array
from dataclasses import make_dataclass
from datetime import date
from pathlib import Path

import pytest

from zenmesh.agent.steps.captures.hashing import Hasher
from zenmesh.agent.steps.captures.ownership import ProcessObjects
from zenmesh.agent.steps.step_inspection import ItemTexts, fingerprint_arguments


def nest(depth: int) -> list:
    return [nest(depth - 1)] if depth else [1]


def test_a_growing_list_is_hashed_as_its_sorted_json() -> None:
    known, history = ItemTexts(), []
    for number in range(20):
        history.append({"role": "user", "content": f"é\n{number}", "calls": [{"id": number, "done": None}]})
        history[0]["calls"][0]["done"] = number % 2 == 0
        text = json.dumps([history], sort_keys=True, separators=(",", ":"))
        assert fingerprint_arguments((history,), {}, known).data == hashlib.sha256(text.encode()).hexdigest()[:32]


def test_remembered_items_do_not_stand_in_for_similar_ones() -> None:
    known, cycle = ItemTexts(), []
    cycle += cycle, cycle
    similar = [1, True, 1.0, 0.0, -0.0, "1", b"1", bytearray(b"1"), array("b", b"1"), {1: 2}, {"1": 2}, {1}, (1,)]
    for value in (*similar, Path("1"), object(), cycle, nest(47), nest(48), nest(60)):
        for args in ([{"value": value}] * 10,), ([[{"value": value}] * 10],):
            assert fingerprint_arguments(args, {}, known) == fingerprint_arguments(args, {})


def swap_names(rows: list) -> None:
    rows[3].name, rows[4].name = rows[4].name, rows[3].name


CHANGES = {
    "a value": lambda rows: setattr(rows[-1], "id", 0),
    "a type": lambda rows: setattr(rows[1], "id", True),
    "a date": lambda rows: setattr(rows[5], "day", date(2027, 1, 2)),
    "an object": lambda rows: setattr(rows[5], "day", type(rows[0])(1, "", None)),
    "a missing attribute": lambda rows: delattr(rows[7], "name"),
    "two rows": swap_names,
    "the order": list.reverse,
}


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_among_many_records_is_found(change: str, slots: bool) -> None:
    row = make_dataclass("Row", ["id", "name", "day"], slots=slots)
    row.__module__ = "__main__"
    rows = [row(number, f"row {number}", date(2027, 1, 1)) for number in range(40)]
    hasher = Hasher(ProcessObjects(), {})
    before = hasher.digest(rows)
    assert hasher.digest(rows) == before
    CHANGES[change](rows)
    assert before != hasher.digest(rows) == Hasher(ProcessObjects(), {}).digest(rows)


def test_a_credential_among_kilobytes_of_settings_is_left_out() -> None:
    def digest(password: str, host: str) -> object:
        return Hasher(ProcessObjects(), {}).digest(["x" * 2000, {"password": password, "host": host}])

    assert digest("one", "a") == digest("two", "a") != digest("one", "b")
