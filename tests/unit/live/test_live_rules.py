"""The text of the nftables rules that cut and degrade links. Other tests run them in namespaces."""

from __future__ import annotations

import pytest

from chaos.live import rules
from chaos.live.conditions import LinkConditions

HERE = 'iifname "p0" oifname "p2"'
BACK = 'iifname "p2" oifname "p0"'


def test_a_cut_drops_both_directions_between_groups_and_nothing_within() -> None:
    assert list(rules.cut([[0, 1], [2]], rules.ports)) == [
        f"{HERE} drop",
        'iifname "p1" oifname "p2" drop',
        f"{BACK} drop",
        'iifname "p2" oifname "p1" drop',
    ]


@pytest.mark.parametrize("groups", [[], [[0, 1, 2]], [[], [0, 1]]], ids=["none", "one", "an empty one"])
def test_unpartitioned_network_has_no_drop_rules(groups: list[list[int]]) -> None:
    assert list(rules.cut(groups, rules.ports)) == []


@pytest.mark.parametrize(
    ("way", "verdict"),
    [
        (LinkConditions(loss=0.05), "numgen random mod 1000000 <= 49999 drop"),
        (LinkConditions(bytes_per_s=20_000), f"limit rate over 20000 bytes/second burst {rules.BURST} bytes drop"),
    ],
    ids=["lossy", "narrow"],
)
def test_impairment_applies_in_both_directions(way: LinkConditions, verdict: str) -> None:
    assert list(rules.links({(0, 2): way, (2, 0): way}, rules.ports)) == [f"{HERE} {verdict}", f"{BACK} {verdict}"]


def test_unimpaired_path_has_no_rules() -> None:
    assert list(rules.links({(0, 2): LinkConditions()}, rules.ports)) == []


def test_new_rule_table_replaces_the_previous_one() -> None:
    script = rules.table("bridge", "cut", ["a drop", "b drop"])
    assert script.startswith(rules.no_table("bridge", "cut"))
    assert "policy accept;\na drop\nb drop\n}" in script
