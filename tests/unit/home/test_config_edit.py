"""Setting a nested field works for every way to write a table in TOML."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from bootstrap.home.config_edit import editing


@pytest.mark.parametrize(
    "voting",
    [
        "",
        '[voting]\nrules = { expel = "ask" }',
        '[voting]\nrules.expel = "ask"\nrules.set_priority = "ask"',
        '[voting.rules]\nexpel = "ask"',
        'voting = { rules = { expel = "ask" } }',
        'voting.default = "ask"\ngovern = true',
        'voting.rules.expel = "ask"\nvoting.default = "ask"',
    ],
)
def test_nested_fields_are_replaced_and_the_rest_is_kept(tmp_path: Path, voting: str) -> None:
    text = f'swarm = "shop"  # ours\nproject = "shop"\n{voting}\n\n[limits]\nmax_links = 50\n'
    (path := tmp_path / "config.toml").write_text(text)
    with editing(path) as file:
        file.set_field("voting.rules", {"custom:restart": "approve"})
        file.set_field("voting.default", "reject")
        file.save()
    changed = {"voting": {"rules": {"custom:restart": "approve"}, "default": "reject"}}
    assert tomllib.loads(path.read_text()) == tomllib.loads(text) | changed
    assert "# ours" in path.read_text()
