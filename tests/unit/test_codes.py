"""Codes of errors and warnings: the manual, the table of old sentences, and how a code reaches a program."""

from __future__ import annotations

import copy
import json
import pickle
import re
from pathlib import Path
from types import SimpleNamespace

import cbor2
import msgspec
import pytest

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from frontends.cli.failures import tell
from frontends.cli.lending import lend_change
from frontends.coding.cli.task_branches import make_branch
from frontends.text.complaints import failure_report
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import LeaseRefusal
from mesh.api import routes
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.sendable import sendable
from wire import cbor
from wire.types import MessageType
from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.coded_rows import field_code, warning_fields, warnings_in
from zenmesh.common.old_sentences import SENTENCES, frozen, gaps_in, recognise
from zenmesh.files import DirectoryError

ROOT = Path(__file__).parents[2]
# What version 0.6.0 wrote, word for word. No later wording belongs here.
OLD = [
    (
        "error",
        "another node took over as queen, and goes on with this task if she has a copy: ask there",
        "queen_replaced",
    ),
    ("error", "its parent has ended", "parent_ended"),
    ("error", "its batch was cancelled", "batch_cancelled"),
    ("error", "the task reached its limit in dollars (--max-usd)", "out_of_dollars"),
    ("error", "the task reached its limit of tokens (--max-tokens)", "out_of_tokens"),
    ("error", "the conversation reached its limit in dollars (--conversation-usd)", "conversation_limit"),
    ("error", "this machine has no closed sandbox: bubblewrap is not installed", "no_sandbox"),
    ("error", "it needs 'api', which failed: its parent has ended", "dependency_failed"),
    ("result", "the run was stopped before it finished", "cancelled"),
    ("result", "AttributeError: 'Task' object has no attribute 'step'", "lender_too_old"),
    ("reason", "it waits for 'api'", "waits_for_task"),
    ("reason", "again, since coder-1 of alice: the model server refuses the lender's API key (401)", "bad_key"),
    ("cause", "moved to carol", "moved"),
    ("cause", "another swarm has booked its agent for this time", "agent_booked"),
    ("note", "its directory is on the way: 40%", "fetching_files"),
    ("problem", "it waits for the Ray cluster at auto", "agent_starting"),
    ("problem", "it starts again with new settings", "agent_restarting"),
    (
        "warning",
        "the agent of task 0123abcd left no history of the conversation: it will not remember that turn",
        "no_history",
    ),
    ("warning", "your words 'stop' and 2 more did not reach the agent: the task ended first", "words_lost"),
    ("warning", "the check passed on other files than the change has. It ran with a.py", "unchecked"),
    ("warning", "the check may have passed on other files than the change has: run it again there", "unchecked"),
    (
        "warning",
        "main has moved on to 0123abcd, which the change lacks. The check did not run on a merge of both",
        "unchecked",
    ),
    ("warning", "this node admits nobody by a secret, because /etc/secret is empty", "no_secret"),
    ("warning", "the port is not mapped: no router answers", "port_not_mapped"),
    ("warning", "agents of type coder: /opt/node is gone", "pool_trouble"),
    ("warning", "the pool coder names bbo, but no member has that name", "pool_names_nobody"),
    ("log", "new files that git ignores (dist, a.log and 3 more): left out", "ignored_files"),
    ("log", "new files of the check (out.txt): left out", "left_out"),
]


class Node:
    """A transport that answers every request alike."""

    def __init__(self, status: int, body: object) -> None:
        self.answer = status, json.dumps(body).encode()

    def request(self, method, target, body=b""):
        return self.answer

    def close(self) -> None:
        pass


def test_the_manual_lists_every_code_once():
    listed = re.findall(r"(?m)^\| `(\w+)` \| [A-Z`]", (ROOT / "docs/reference/codes.md").read_text())
    assert sorted(listed) == sorted(Code)


def test_a_code_fits_into_a_message():
    assert max(map(len, Code)) <= 32


def test_old_sentences_are_recognized_and_can_be_regenerated():
    for place, sentence, code in OLD:
        assert recognise(place, sentence) == code, sentence
    assert {(place, code) for place, _, code in OLD} == {
        (place, code) for place, rows in SENTENCES.items() for code, _ in rows
    }
    assert frozen("error", Code.NO_SANDBOX, "a: b") == "this machine has no closed sandbox: a: b"
    assert gaps_in("error", Code.NO_SANDBOX, "this machine has no closed sandbox: a: b") == ("a: b",)


def test_a_quoted_sentence_or_one_from_another_place_is_not_recognised():
    assert recognise("error", "exit status 1: its parent has ended") == ""
    assert recognise("error", "moved to carol") == ""
    assert recognise("warning", "the pool " * 50_000) == ""  # backtracking would take hours


def test_rows_code_takes_precedence_over_its_message():
    assert field_code({"error": "its parent has ended"}, "error") == "parent_ended"
    assert field_code({"error": "its parent has ended", "error_code": "run_failed"}, "error") == "run_failed"
    assert field_code({"problem": "it waits for ever", "problem_code": None}, "problem") == ""
    row = warning_fields([Coded(Code.DRAINING, "the port is not mapped"), "", "plain"])
    assert row == {"warnings": ["the port is not mapped", "plain"], "warning_codes": ["draining", "other"]}
    assert [one.code for one in warnings_in(row)] == ["draining", "other"]
    assert [one.code for one in warnings_in({"warnings": row["warnings"]})] == ["port_not_mapped", "other"]


@pytest.mark.parametrize(
    ("message", "code"), [(Coded("of_a_later_version", "no"), "of_a_later_version"), ("no", "rejected")]
)
def test_code_propagates_from_the_node_to_the_exception_and_json(message, code, capsys):
    client = zenmesh.Client(Node(*routes.answer(Failure(kind=FailureKind.REJECTED, message=message))))
    with pytest.raises(zenmesh.Rejected, match=r"^no$") as raised:
        client.call("status")
    assert pickle.loads(pickle.dumps(raised.value)).error_code == code
    assert tell(failure_report(raised.value), as_json=True) == 6
    assert json.loads(capsys.readouterr().out)["error"]["error_code"] == code


def test_command_that_extends_an_error_message_keeps_its_code():
    def branch(*given, **options):
        raise DirectoryError(Coded(Code.BRANCH_TAKEN, "no"))

    with pytest.raises(zenmesh.OperationFailed, match=r"^task 0123abcd: no$") as raised:
        make_branch(SimpleNamespace(id="0123abcdef", branch=branch), "fix", None)
    assert raised.value.error_code == "branch_taken"


def test_lend_warns_only_of_its_own_pool(monkeypatch):
    warnings = [f"the pool {type_} names bbo, but no member has that name" for type_ in ("coder", "member")]
    monkeypatch.setattr(lend_change, "ask", lambda home, operation: {"warnings": warnings})
    assert (
        lend_change._unknown_borrower_warnings(SimpleNamespace(path=""), SimpleNamespace(type="member"))
        == warnings[1:]
    )


def test_a_task_of_an_old_home_has_codes():
    old = Task(id="1", number=1, key="", type="coder", input=b"", submitted_ms=0, state=TaskState.CANCELLED)
    old.error, old.warning = OLD[0][1], next(text for _, text, code in OLD if code == "no_history")
    fields = msgspec.to_builtins(old, builtin_types=(bytes,))[: Task.__struct_fields__.index("error_code")]
    task = msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=Task)
    assert task.code == "queen_replaced"
    task.warn(Code.LENDER_WARNING, "first")
    task.warn(Code.LENDER_WARNING, "second")
    assert [(one.code, one) for one in task.own_warnings] == [
        ("no_history", old.warning),
        ("lender_warning", "second"),
    ]
    task.withdraw_warning(Code.NO_HISTORY)
    assert task.own_warnings == ["second"]


@pytest.mark.long
def test_manual_lists_no_unused_code():
    packages = "zenmesh", "wire", "mesh", "lending", "bootstrap", "frontends"
    source = "".join(path.read_text() for name in packages for path in (ROOT / name).rglob("*.py"))
    assert set(Code.__members__) - set(re.findall(r"\bCode\.(\w+)", source)) == set()


def test_a_copy_of_a_serious_warning_has_one_label():
    warning = copy.deepcopy(Serious(Code.UNCHECKED, "it failed"))
    assert (warning, warning.sentence, warning.code) == ("warning: it failed", "it failed", "unchecked")


def test_a_message_with_a_coded_sentence_is_sent_as_its_text():
    refusal = LeaseRefusal(bytes(16), True, Coded(Code.NO_LENDER, "all agents are busy"))
    payload = sendable(MessageType.LEASE_REFUSAL, refusal)[1]
    for encoded in (payload, cbor.encode_struct(refusal)):
        assert cbor2.loads(encoded)[2] == "all agents are busy"
