"""Codes of errors and warnings: the manual, and how a code reaches a program."""

from __future__ import annotations

import copy
import json
import pickle
import re
from pathlib import Path
from types import SimpleNamespace

import cbor2
import pytest

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from frontends.cli.failures import tell
from frontends.cli.lending import lend_change
from frontends.coding.cli.task_branches import make_branch
from frontends.text.complaints import failure_report
from lending.protocol.messages.task_messages import LeaseRefusal
from mesh.api import routes
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.sendable import sendable
from tests.support import code_reference
from wire import cbor
from wire.types import MessageType
from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.coded_rows import warning_fields, warnings_in
from zenmesh.common.log_notes import note_in
from zenmesh.files import DirectoryError

ROOT = Path(__file__).parents[2]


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


def test_the_manual_has_the_current_meanings():
    is_current = code_reference.PAGE.read_text() == code_reference.generated()
    assert is_current, "run: .venv/bin/python -m tests.support.code_reference"


def test_a_code_fits_into_a_message():
    assert max(map(len, Code)) <= 32


def test_a_lenders_note_gets_its_code_from_its_text():
    notes = {
        "new files that git ignores (dist, a.log and 3 more): left out": "ignored_files",
        "new files of the check (out.txt): left out": "left_out",
        "the setup failed": "",
    }
    assert {text: note_in(f"[zenmesh] {text}").code for text in notes} == notes
    assert note_in("a.txt: left out") is None


def test_a_row_keeps_the_codes_of_its_warnings():
    row = warning_fields([Coded(Code.DRAINING, "the port is not mapped"), "", "plain"])
    assert row == {"warnings": ["the port is not mapped", "plain"], "warning_codes": ["draining", "other"]}
    assert [one.code for one in warnings_in(row)] == ["draining", "other"]
    assert [one.code for one in warnings_in({"warnings": row["warnings"]})] == ["other", "other"]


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
    status = {"warnings": warnings, "warning_codes": ["pool_names_nobody"] * 2}
    monkeypatch.setattr(lend_change, "ask", lambda home, operation: status)
    assert (
        lend_change._unknown_borrower_warnings(SimpleNamespace(path=""), SimpleNamespace(type="member"))
        == warnings[1:]
    )


@pytest.mark.long
def test_manual_lists_no_unused_code():
    packages = "zenmesh", "wire", "mesh", "lending", "bootstrap", "frontends"
    source = "".join(path.read_text() for name in packages for path in (ROOT / name).rglob("*.py"))
    only_from_previous_release = {"BACKUP_BEHIND", "FIELDS_IGNORED", "INPUT_IGNORED", "LOST_IN_TAKEOVER"}
    assert set(Code.__members__) - set(re.findall(r"\bCode\.(\w+)", source)) == only_from_previous_release


def test_a_copy_of_a_serious_warning_has_one_label():
    warning = copy.deepcopy(Serious(Code.UNCHECKED, "it failed"))
    assert (warning, warning.sentence, warning.code) == ("warning: it failed", "it failed", "unchecked")


def test_a_message_with_a_coded_sentence_is_sent_as_its_text():
    refusal = LeaseRefusal(bytes(16), True, Coded(Code.NO_LENDER, "all agents are busy"))
    payload = sendable(MessageType.LEASE_REFUSAL, refusal)[1]
    for encoded in (payload, cbor.encode_struct(refusal)):
        assert cbor2.loads(encoded)[2] == "all agents are busy"
