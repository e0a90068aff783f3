"""Tables of agents stay short when a pool has many slots, or members have many pools."""

from types import SimpleNamespace

from frontends.cli.work import agents
from frontends.cli.work.agent_rows import merge_repeats


def rows(type_, numbers, state="free"):
    return [[f"{type_}-{number}", state] for number in numbers]


def test_only_long_runs_of_identical_agents_are_merged():
    table = [*rows("a", range(1, 21)), *rows("a", [21], "busy"), *rows("a", range(22, 51)), *rows("b", range(1, 4))]
    assert list(merge_repeats(table)) == [
        ["a-1 to a-20", "free"],
        ["a-21", "busy"],
        ["a-22 to a-50", "free"],
        *rows("b", [1, 2, 3]),
    ]


def test_a_range_never_includes_an_unlisted_agent():
    assert list(merge_repeats(table := rows("a", range(1, 40, 2)))) == table


def test_only_three_private_pools_get_a_command(monkeypatch, capsys):
    result = {"agents": [], "offers": [], "without_access": [{"swarm": "beta", "type": type_} for type_ in "abcde"]}
    node = SimpleNamespace(call=lambda operation: result, status=lambda: {"swarm": "alpha"})
    monkeypatch.setattr(agents, "node_of", lambda home, credentials: node)
    agents.agents()
    printed = capsys.readouterr().out
    assert [f"`zenmesh lend {type_} --add alpha`" in printed for type_ in "abcde"] == [True] * 3 + [False] * 2
    assert printed.count("beta") == 1
    assert printed.endswith("which are not lent to you: d, e\n")
