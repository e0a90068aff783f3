"""config.toml round-trips, and each error names the field, its value and the rule."""

from __future__ import annotations

import re
import tomllib
import unicodedata
from pathlib import Path

import pytest

from bootstrap.home.config import Config, Hook, check_config, load_config, override, render_config
from consensus.governance.proposals import Choice
from lending.protocol.effects.agent_io import Mode, Pool
from mesh.protocol.config import VotingPolicy
from tests.support.outcomes import raises
from wire.errors import ConfigError

NAMES = {"swarm": "alpha", "project": "demo"}

VOTING = """
swarm = "alpha"
project = "demo"
govern = false

[voting]
default = "ask"
hook = ["/usr/local/bin/judge", "--strict"]
hook_timeout_s = 5

[voting.rules]
set_priority = "approve"
expel = "reject"
set_weight = "abstain"
admit = "ask"
"""


def test_default_config_enables_governance_and_leaves_membership_votes_to_the_operator() -> None:
    config = check_config(NAMES)
    assert (config.govern, config.voting, config.hook) == (True, VotingPolicy(routine=True), Hook())
    assert config == Config(**NAMES, voting=VotingPolicy(routine=True))


def test_voting_policy_is_parsed(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    file.write_text(VOTING)
    config = load_config(file)
    assert config.govern is False
    assert config.hook == Hook(program=("/usr/local/bin/judge", "--strict"), timeout_s=5)
    choices = {action: config.voting.choice(action) for action in ("set_priority", "expel", "set_weight", "admit")}
    assert choices == {
        "set_priority": Choice.APPROVE,
        "expel": Choice.REJECT,
        "set_weight": Choice.ABSTAIN,
        "admit": None,
    }
    assert config.voting.choice("reinstate") is None


@pytest.mark.parametrize(
    "voting",
    [{}, {"rules": {"expel": "ask", "set_priority": "approve"}, "default": "abstain", "hook": ['a "quoted" word']}],
    ids=["defaults", "everything"],
)
def test_rendered_config_round_trips(voting: dict[str, object]) -> None:
    values = {**NAMES, "govern": True, "voting": voting}
    assert check_config(tomllib.loads(render_config(values))) == check_config(values)


@pytest.mark.parametrize(
    ("values", "says"),
    [
        ({"govern": "yes"}, "govern = 'yes': expected true or false"),
        ({"announce": ["/ip4/0.0.0.0/tcp/4150"]}, "a wildcard address cannot be announced"),
        ({"announce": ["/dns/example.org/tcp/1", "/ip6/::/tcp/4150"]}, "'/ip6/::/tcp/4150': a wildcard address"),
        ({"govern": 1}, "govern = 1: expected true or false"),
        ({"gouvern": True}, "gouvern = True: no such field; did you mean govern?"),
        (
            {"voting": {"default": "maybe"}},
            "voting.default = 'maybe': expected one of: approve, reject, abstain, ask",
        ),
        ({"voting": {"default": True}}, "voting.default = True: expected one of: approve, reject, abstain, ask"),
        ({"voting": {"rules": "approve"}}, "voting.rules = 'approve': expected a table"),
        (
            {"voting": {"rules": {"set_prio": "approve"}}},
            "voting.rules = {'set_prio': 'approve'}: unknown action 'set_prio'; did you mean set_priority?",
        ),
        ({"voting": {"rules": {"dance": "approve"}}}, "unknown action 'dance': expected one of allocate_agents, "),
        (
            {"voting": {"rules": {"expel": "yes"}}},
            "one of: approve, reject, abstain, ask",
        ),
        ({"voting": {"rule": {"expel": "ask"}}}, "no such field; did you mean voting.rules?"),
        ({"MDNS": True}, "MDNS = True: no such field; did you mean mdns?"),
        (
            {"limits": {"listen": []}},
            "limits.listen = []: no such field; listen must appear before the first [table]",
        ),
        (
            {"agents": [{"profile": "wan"}]},
            "agents[1].profile = 'wan': no such field; profile must appear before the",
        ),
        (
            {"voting": {"hook": "judge"}},
            "voting.hook = 'judge': expected a list of at most 64 strings: a program and its arg",
        ),
        ({"voting": {"hook": [""]}}, "voting.hook = ['']: the first item must be a program"),
        ({"voting": {"hook": ["judge\0"]}}, "the first item must be a program"),
        ({"voting": {"hook_timeout_s": 0}}, "voting.hook_timeout_s = 0: expected an integer from 1 to 3600"),
    ],
    ids=lambda value: str(value)[:50],
)
def test_invalid_value_is_reported_with_its_rule(values: dict[str, object], says: str) -> None:
    with pytest.raises(ConfigError) as raised:
        check_config({**NAMES, **values})
    assert says in str(raised.value)


def test_invalid_option_is_shown_in_config_file_syntax() -> None:
    with raises(ConfigError, "'bar': expected a multiaddr", field="listen", value=["bar"]):
        override(check_config(NAMES), listen=("bar",))


AGENTS = """
swarm = "alpha"
project = "demo"

[[agents]]
type = "indexer"
command = ["python3", "/srv/agents/index.py"]
count = 2
mode = "lines"
cost = 0.4
memory_mib = 512
lend_to = ["beta"]
environment = ["MODEL_KEY"]

[[agents]]
type = "tests"
command = ["make", "test"]
runs_code = true
"""


def test_agents_are_parsed_and_determine_the_swarms_capabilities(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    file.write_text(AGENTS)
    config = load_config(file)
    indexer = Pool(
        type="indexer",
        command=("python3", "/srv/agents/index.py"),
        count=2,
        mode=Mode.LINES,
        cost_milli=400,
        memory_mib=512,
        lend_to=("beta",),
        environment=("MODEL_KEY",),
        hosted=None,
    )
    tests = Pool(type="tests", command=("make", "test"), runs_code=True, lend_to=(), hosted=None)
    assert config.agents == (indexer, tests)
    assert (config.capabilities.worker_types, config.capabilities.max_workers) == (("indexer", "tests"), 3)
    assert check_config(tomllib.loads(render_config(tomllib.loads(AGENTS)))) == config


def test_example_in_a_new_config_is_valid() -> None:
    text = render_config(NAMES)
    example = re.sub(r"(?m)^# ", "", text[text.index("# [[agents]]") :])
    echo = Pool(type="echo", command=("cat",), count=2, lend_to=("bob",), hosted=None)
    assert check_config({**NAMES, **tomllib.loads(example)}).agents == (echo,)


@pytest.mark.parametrize(
    ("table", "says"),
    [
        ({"type": "Big One"}, "agents[Big One].type = 'Big One': expected 1 to 56 characters"),
        (
            {"command": None},
            "agents[indexer].command is missing: expected a list of at most 64 strings: a program and its arg",
        ),
        ({"command": []}, "agents[indexer].command = []: expected a program and its arguments, such as ["),
        ({"count": 0}, "agents[indexer].count = 0: expected an integer from 1 to 1000"),
        ({"mode": "line"}, "agents[indexer].mode = 'line': expected one of: once, lines"),
        ({"cost": -1}, "agents[indexer].cost = -1: expected a number from 0 to 1000000"),
        ({"cost": float("nan")}, "agents[indexer].cost = nan: expected a number from 0"),
        ({"lend_to": "beta"}, "agents[indexer].lend_to = 'beta': expected a list of at most 256 swarm names"),
        ({"lend_to": ["Beta!"]}, "agents[indexer].lend_to = ['Beta!']: 'Beta!': expected \"*\" or a swarm name"),
        ({"runs_code": True, "lend_to": ["*"]}, "agents[indexer].lend_to = ['*']: agents that execute code from"),
        ({"standby": 1}, 'agents[indexer].standby = 1: requires mode = "lines"'),
        ({"environment": ["A B=C"]}, "agents[indexer].environment = ['A B=C']: 'A B=C': expected NAME"),
        ({"comand": []}, "agents[indexer].comand = []: no such field; did you mean command?"),
    ],
    ids=str,
)
def test_invalid_agent_setting_reports_the_pool_field_and_rule(table: dict[str, object], says: str) -> None:
    with pytest.raises(ConfigError) as raised:
        check_config({**NAMES, "agents": [{"type": "indexer", "command": ["true"], **table}]})
    assert str(raised.value).startswith(says)


def test_agents_need_a_type_of_their_own_and_a_command() -> None:
    table = {"type": "indexer", "command": ["true"]}
    for agents, says in (
        (
            [{"type": "indexer"}],
            "agents[indexer].command is missing: expected a list of at most 64 strings: a program",
        ),
        ([{"command": ["true"]}], "agents[1].type is missing: expected 1 to 56"),
        ([table, table], "agents.type = 'indexer': duplicate type"),
        ({"type": "indexer"}, "one [[agents]] table per agent type"),
    ):
        with pytest.raises(ConfigError) as raised:
            check_config({**NAMES, "agents": agents})
        assert says in str(raised.value)


@pytest.mark.parametrize("name", ["Grüße", "世界", "наш-проект", "हिन्दी", "v2.0_beta", "ü" * 64])
def test_project_name_may_use_any_language(name: str) -> None:
    decomposed = unicodedata.normalize("NFD", name)
    assert check_config({**NAMES, "project": decomposed}).project == unicodedata.normalize("NFC", name)


@pytest.mark.parametrize("name", ["", "-x", "a b", "a\u202eb", "a\n", "a/b", "\u0301a", "ü" * 65, "\ud800", 7])
def test_invalid_project_name_is_rejected(name: object) -> None:
    with pytest.raises(ConfigError, match="letters, digits and"):
        check_config({**NAMES, "project": name})


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("swarm = “alpha”", "line 1, column 9): swarm = “alpha” (strings require straight quotes"),
        ("swarm = alpha", "swarm = alpha (strings require straight quotes"),
        ("mdns = True", "true and false are lowercase"),
        ('hook = ["C:\\Users\\x"]', "write a backslash as"),
        ("\u200bmdns = true", "line 1, column 1): \\u200bmdns = true (the \\u escape here"),
        ("mdns =\u00a0true", "mdns =\\u00a0true (the \\u escape here"),
        ("mdns = true\nmdns = true", "line 2, column 12): mdns = true"),
        ("[voting]\n[limits]\n[voting]", "[voting] (this table is already defined"),
        ("swarm: alpha", "swarm: alpha"),
        ('swarm = """alpha', "not TOML"),
    ],
)
def test_error_shows_the_invalid_line(line: str, says: str, tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text(line + "\n")
    with pytest.raises(ConfigError) as raised:
        load_config(tmp_path / "config.toml")
    assert says in str(raised.value)
