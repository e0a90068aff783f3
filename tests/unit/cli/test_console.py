"""Output is complete and plain in a pipe, fits a terminal, and is safe with any names that others chose."""

from __future__ import annotations

import pytest

from frontends.cli import console

LONG = "/ip4/192.0.2.1/tcp/4150/p2p/12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK"


@pytest.fixture(params=[False, True], ids=["pipe", "terminal"])
def terminal(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    monkeypatch.setattr(console, "on_terminal", lambda: request.param)
    monkeypatch.setenv("COLUMNS", "60")
    return bool(request.param)


def test_facts_are_one_line_each_and_not_truncated(terminal: bool, capsys: pytest.CaptureFixture[str]) -> None:
    console.facts({"swarm": "alpha", "addresses": [LONG, "b"], "absent": None, "none": []})
    assert [line.rstrip() for line in capsys.readouterr().out.splitlines()] == [
        "swarm      alpha",
        f"addresses  {LONG}",
        "           b",
        "none       -",
    ]


def test_nothing_is_read_as_markup(terminal: bool, capsys: pytest.CaptureFixture[str]) -> None:
    console.facts({"name": "[red]x[/red] :smile:"})
    console.table(["name"], [["[bold]y[/bold]"]])
    told = capsys.readouterr().out
    assert "[red]x[/red] :smile:" in told
    assert "[bold]y[/bold]" in told


def test_control_characters_are_not_printed(terminal: bool, capsys: pytest.CaptureFixture[str]) -> None:
    console.say("a\x1b]0;owned\x07b\u202e")
    console.facts({"name": "c\rd"})
    console.table(["name"], [["e\x1b[31mf\ng"]])
    told = capsys.readouterr().out
    assert {"\x1b", "\x07", "\r", "\u202e"}.isdisjoint(told)
    assert "e?[31mf?g" in told


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        pytest.param("name\tsize\na\t1", "name\tsize\na\t1\n", id="columns"),
        pytest.param("10\u202f000\u00a0€\u3000円", "10\u202f000\u00a0€\u3000円\n", id="spaces"),
        pytest.param("می\u200cخواهم 👩\u200d🔬", "می\u200cخواهم 👩\u200d🔬\n", id="joiners"),
        pytest.param("a\x1b[2Jb\x9bc\u202ed\u2066e", "a?[2Jb?c?d?e\n", id="what steers"),
    ],
)
def test_agent_output_is_printed_unchanged(written: str, shown: str, capsys: pytest.CaptureFixture[str]) -> None:
    console.show_text(written)
    assert capsys.readouterr().out == shown


def test_piped_table_is_not_truncated(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(console, "on_terminal", lambda: False)
    console.table(["swarm", "address", "n"], [["alpha", LONG, 1], ["b", None, 22]])
    assert capsys.readouterr().out.splitlines() == [
        f"swarm  {'address':{len(LONG)}}  n",
        f"alpha  {LONG}  1",
        f"b      {'-':{len(LONG)}}  22",
    ]


def test_piped_table_aligns_wide_characters(monkeypatch, capsys):
    monkeypatch.setattr(console, "on_terminal", lambda: False)
    console.table(["key", "n"], [["注文", 1], ["e\u0301", 2]])
    assert capsys.readouterr().out.splitlines() == ["key   n", "注文  1", "e\u0301     2"]


def test_table_wraps_on_a_terminal(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(console, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "60")
    console.table(["swarm", "address"], [["alpha", LONG]])
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) > 2
    assert max(map(len, lines)) <= 60
    assert "".join(line[6:].strip() for line in lines[1:]) == LONG


@pytest.mark.parametrize(
    ("width", "told"), [("15", "one  two  three"), ("14", "one two three"), ("13", "one two three")]
)
def test_column_padding_shrinks_before_cells_wrap(
    width: str, told: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(console, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", width)
    console.table(["one", "two", "three"], [["a", "b", "c"]])
    assert capsys.readouterr().out.partition("\n")[0].rstrip() == told


@pytest.mark.parametrize("width", [20, 30, 40, 60, 80, 200])
def test_words_are_not_broken_in_a_narrow_window(
    width: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(console, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", str(width))
    row = ["alpha", "established", "2027-12-24", "yes", "a project of many words"]
    console.table(["swarm", "state", "until", "in reach", "project"], [row, row])
    told = capsys.readouterr().out
    assert all(told.count(word) == 2 for word in ("alpha", "established", "2027-12-24", "yes"))
    assert "in reach" in told
    if width < 50:
        assert told.splitlines()[:2] == ["swarm     alpha", "state     established"]
        assert told.count("\n\n") == 1


def test_empty_table_shows_its_headings(terminal: bool, capsys: pytest.CaptureFixture[str]) -> None:
    console.table(["swarm", "key"], [])
    assert capsys.readouterr().out.split() == ["swarm", "key"]
