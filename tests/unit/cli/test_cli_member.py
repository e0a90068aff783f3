"""Commands to running members: their text output, and JSON that matches the published schemas."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator

import pytest

from consensus.tickets import parse_ticket
from frontends.cli.node.nodes import show_status
from frontends.cli.node.status_text import Activity
from mesh.protocol.core.shared_leader import LEAD
from mesh.storage.slow_syncs import slow_disk_warning
from tests.support.commands import Machine, street
from tests.support.outcomes import mentions


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Machine, Machine]]:
    with street(tmp_path_factory.mktemp("homes"), "alpha", "beta") as (alpha, beta):
        assert alpha("memory", "put", "shared", '{"by": "alpha"}').code == 0
        assert beta("memory", "put", "shared", "[1, 2.5]").code == 0
        assert beta("memory", "put", "beta/only", '"ü"').code == 0
        yield alpha, beta


@pytest.fixture
def alpha(members: tuple[Machine, Machine]) -> Machine:
    return members[0]


@pytest.fixture
def beta(members: tuple[Machine, Machine]) -> Machine:
    return members[1]


# memory


def test_get_prints_the_value_of_every_swarm(alpha: Machine) -> None:
    assert alpha.json("memory", "get", "shared") == {"alpha": {"by": "alpha"}, "beta": [1, 2.5]}
    assert alpha("memory", "get", "shared").out == '{"alpha": {"by": "alpha"}, "beta": [1, 2.5]}\n'


def test_get_of_one_swarm_prints_the_value_alone(alpha: Machine) -> None:
    assert alpha("memory", "get", "beta/only", "--swarm", "beta").out == '"ü"\n'


def test_ls_prints_keys_by_swarm(alpha: Machine) -> None:
    assert alpha.json("memory", "list") == {
        "prefix": "",
        "keys": {"alpha": ["shared"], "beta": ["beta/only", "shared"]},
    }
    assert alpha.json("memory", "list", "beta/")["keys"] == {"alpha": [], "beta": ["beta/only"]}
    assert alpha.json("memory", "list", "--swarm", "alpha")["keys"] == {"alpha": ["shared"]}
    assert alpha("memory", "list").out.splitlines() == [
        "swarm  key",
        "alpha  shared",
        "beta   beta/only",
        "beta   shared",
    ]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "text", ["-5", "0", "true", "null", '"-x"', '{"a": [1, {"b": null}]}', "12345678901234567890"], ids=repr
)
def test_put_takes_any_json(alpha: Machine, text: str) -> None:
    written = alpha.json("memory", "put", "any", text)
    assert written["key"] == "any"
    assert written["replicated"] is False
    assert alpha.json("memory", "get", "any") == {"alpha": json.loads(text)}


def test_put_reads_standard_input(alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO('{"long": "text"}\n'))
    assert alpha("memory", "put", "piped", "-").code == 0
    assert alpha.json("memory", "get", "piped", "--swarm", "alpha") == {"long": "text"}


def test_put_replicated_waits_for_others(alpha: Machine) -> None:
    assert alpha.json("memory", "put", "held", "1", "--replicated")["replicated"] is True
    assert "replicated to enough" in alpha("memory", "put", "held", "2", "--replicated").out


def test_rm_removes_the_swarms_own_key(alpha: Machine) -> None:
    alpha.json("memory", "put", "passing", "1")
    assert alpha.json("memory", "rm", "passing")["durable"] is True
    alpha.json("memory", "put", "passing", "1")
    assert alpha("memory", "rm", "passing").out.startswith("removed passing: saved locally (record ")
    assert alpha("memory", "get", "passing").code == 1


@pytest.mark.parametrize(
    ("arguments", "code", "says"),
    [
        (("memory", "get", "nothing"), 1, "key 'nothing' not found"),
        (("memory", "get", "shared", "--swarm", "gamma"), 2, "no member is named 'gamma'; current members: "),
        (("memory", "rm", "beta/only"), 1, "can only remove its own keys"),
        (("memory", "put", "key", "hello"), 2, "the value is not valid JSON"),
        (("memory", "put", "key", "NaN"), 2, "NaN is not a JSON number"),
        (("memory", "put", "key", "[1e999]"), 2, "the value is not valid JSON (Out of range float"),
        (("memory", "put", "key", "[" * 100_000), 2, "the value is not valid JSON"),
        (("memory", "put", "key", r'["\ud83d"]'), 2, r"the value contains an unpaired surrogate (\ud83d)"),
        (("memory", "put", "", "1"), 2, "the key must not be empty"),
        (("memory", "put", "k\udcff", "1"), 2, r"key = 'k\udcff': not valid UTF-8"),
        (
            ("federation", "admit", "gamma"),
            2,
            "no request from 'gamma' is waiting for this swarm's vote; pending requests: none",
        ),
        (("invite", "--expires", "0s"), 2, "--expires 0s: out of range"),
        (("invite", "--expires", "367d"), 2, "--expires 367d: out of range"),
        (("invite", "--expires", "soon"), 2, "--expires soon: invalid duration"),
    ],
    ids=lambda value: " ".join(value)[:40] if isinstance(value, tuple) else None,
)
def test_invalid_arguments_are_rejected_with_a_message(
    alpha: Machine, arguments: tuple[str, ...], code: int, says: str
) -> None:
    ran = alpha(*arguments)
    assert (ran.code, ran.out) == (code, "")
    assert says in ran.err
    assert ran.err.startswith("zenmesh: ")
    assert ran.err.count("\n") == 1


# the node


def test_invite_prints_the_ticket_alone(alpha: Machine) -> None:
    ran = alpha("invite")
    assert ran.out.count("\n") == 1
    assert "only works on this" in ran.err
    assert parse_ticket(ran.out).federation_name == "meadow"


def test_invite_takes_a_duration(alpha: Machine) -> None:
    day = alpha.json("invite")["expires_ms"]
    week = alpha.json("invite", "--expires", "7d")["expires_ms"]
    assert 6 * 86_400_000 <= week - day < 7 * 86_400_000


def test_status_is_brief_when_healthy(beta: Machine) -> None:
    lines = [line.split(maxsplit=1) for line in beta("status").out.splitlines()]
    assert [name for name, _ in lines] == ["swarm", "node", "members", "agents", "work"]
    assert dict(lines)["swarm"] == "beta (project demo), in the federation meadow"
    assert dict(lines)["members"] == "online: beta (you), alpha; decisions require both voters"


def test_status_describes_a_failover_of_shared_tasks(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    row = {"proposer": "beta", "subject": "CUSTOM", "action": LEAD, "details": {"after": 11}, "left_s": 27}
    row |= {"proposal": "a" * 64, "own_vote": "none", "waits_for": ["alpha"]}
    show_status({**alpha.json("status"), "proposals": [row]}, Activity([], [], [], []))
    assert "beta proposes to lead the shared tasks (the voters decide automatically)" in capsys.readouterr().out


def test_status_lists_agents_and_what_waits(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    agents = [{"type": "coder", "state": "busy"}, {"type": "coder", "state": "starting", "problem": "no key"}]
    agents += [{"type": "renewed", "state": "starting", "problem": "renewed", "problem_code": "agent_restarting"}]
    agents += [{"type": "ray", "state": "starting", "problem": "no worker", "problem_code": "agent_starting"}]
    offers = [{"swarm": "beta", "type": "codex", "free": 1, "total": 2}]
    running = [
        {"id": "a" * 32, "question": {"kind": "question", "text": "Which\ndatabase?\033[2J"}},
        {"id": "b" * 32, "question": {"kind": "plan", "text": "# Plan"}},
        {"id": "c" * 32, "question": None},
    ]
    show_status(alpha.json("status"), Activity(agents, offers, running, [{"id": "d" * 32, "reason": "all are busy"}]))
    waiting, head, problems = capsys.readouterr().out.split("\n\n")
    assert "agents   yours: coder, 1 of 2 busy\n" in head
    assert "\n         from beta: codex, 1 of 2 free\n" in head
    assert [line.partition(":")[0] for line in waiting.splitlines()] == [
        "Waiting for you",
        '- task aaaaaaaa asks "Which database??[2J"',
        "- task bbbbbbbb has a plan awaiting your approval",
    ]
    assert [line.partition(":")[0] for line in problems.splitlines()] == [
        "Needs attention",
        "- 1 coder agent cannot run",
        "- 1 ray agent cannot run",
        "- task dddddddd is waiting",
    ]


def test_status_says_whom_to_ask_and_whose_key_pays(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    coder = {"swarm": "beta", "type": "coder", "free": 1, "total": 1, "state": "free", "coding_agent": "claude"}
    show_status(alpha.json("status"), Activity(without_access=[coder]))
    assert mentions(capsys.readouterr().out, "ask beta", "`zenmesh lend coder --add alpha`")
    show_status(alpha.json("status"), Activity(agents=[coder], offers=[coder]))
    assert mentions(capsys.readouterr().out, "your API key", "`--to beta`")


def test_status_says_everything_with_verbose(beta: Machine) -> None:
    status = beta.json("status")
    assert status["lifecycle"] == "OPERATIONAL"
    assert [row["swarm"] for row in sorted(status["members"], key=lambda row: str(row["swarm"]))] == ["alpha", "beta"]
    shown = beta("status", "--verbose").out
    for text in (
        "OPERATIONAL",
        status["peer_id"],
        status["state_root"],
        status["addresses"][0],
        "alpha  ACTIVE",
        "meadow",
    ):
        assert text in shown


def test_status_shows_what_needs_the_operators_attention(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    status = alpha.json("status")
    read_only = "read-only: asking the other members"
    show_status({**status, "pending_joins": [{"swarm": "eve"}], "warnings": ["check NTP"], "read_only": read_only})
    told = capsys.readouterr().out
    assert mentions(told, "eve is requesting", "`zenmesh federation admit eve`", "`--no-vote`")
    assert "- check NTP\n" in told
    assert mentions(told, "cannot write or vote", "read-only: asking the other members")


def test_status_of_a_former_member_says_so_once(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    left = {"lifecycle": "INIT", "lifecycle_reason": "it has left", "read_only": "read-only: it has left"}
    offer = {"swarm": "beta", "type": "coder", "free": 1, "total": 1}
    show_status(alpha.json("status") | left, activity=Activity(offers=[offer]))
    told = capsys.readouterr().out
    assert [told.count(text) for text in ("it has left", "in the federation", "coder")] == [1, 0, 0]


def test_status_explains_why_a_member_has_no_vote(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    status = alpha.json("status")
    show_status({**status, "without_vote": [{"swarm": "eve", "reason": "alpha has brought in enough"}]})
    told = capsys.readouterr().out
    assert mentions(told, "eve is a non-voting", "alpha has brought in enough", "`zenmesh federation admit eve`")


def test_status_counts_a_fleets_members_without_a_vote(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [{"swarm": f"web{number}", "reason": "", "intended": True} for number in range(10, 40)]
    show_status(alpha.json("status") | {"without_vote": rows})
    assert "web21 and 18 more" in " ".join(capsys.readouterr().out.split())


def test_status_reports_a_node_that_predates_an_upgrade(alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "the node is running zenmesh" not in alpha("status").out
    monkeypatch.setattr("mesh.api.server.VERSION", "0.11.9")
    assert mentions(alpha("status").out, "running zenmesh 0.11.9", "this command")


def test_status_reports_missing_multicast(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    show_status({**alpha.json("status"), "mdns_problems": ["no interface can send multicast"]})
    assert "- mDNS: no interface can send multicast\n" in capsys.readouterr().out


def test_peers_shows_links_untruncated(beta: Machine) -> None:
    (row,) = beta.json("peers")["peers"]
    assert row["swarm"] == "alpha"
    assert row["peer_id"] in beta("peers").out


def test_joining_twice_is_refused(beta: Machine, alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.runtime.clock.wall_ms", lambda: 0)
    ran = beta("join", alpha("invite").out.strip())
    assert ran.code != 0
    assert "already" in ran.err


def test_status_reports_a_slow_disk_first(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    status = alpha.json("status")
    quorum = {**status["quorum"], "can": ["own"], "remedy": "repair the network"}
    show_status(
        {
            **status,
            "quorum": quorum,
            "slow_sync_s": 4.0,
            "warnings": [slow_disk_warning(4.0)],
            "warning_codes": ["slow_disk"],
        }
    )
    told = capsys.readouterr().out
    assert mentions(told, "Needs attention:\n- ", "disk", "4.0 s")
    assert told.count("4.0 s") == 1
    assert "repair the network" not in told
