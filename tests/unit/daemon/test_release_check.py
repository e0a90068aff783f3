"""Which releases are refused, and when the check needs the fleet's leader."""

from __future__ import annotations

from dataclasses import replace
from unittest import mock

import pytest
import trio

from bootstrap.daemon.releases import release_check
from bootstrap.daemon.releases.release_check import ReleaseCheck, Replaced
from bootstrap.daemon.releases.startup import Outcome
from bootstrap.daemon.releases.task_replays import TaskReplays
from bootstrap.daemon.releases.waiting_tasks import TasksUnavailable
from lending.protocol.borrower.api.stored_steps import ReadSteps
from lending.protocol.directory.unfinished_inputs import GetUnfinished, Unfinished, UnfinishedTask
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.sandbox import Sandbox
from mesh.protocol.commands import Failure, FailureKind, GetStatus, Success
from wire.errors import UsageError
from zenmesh.codes import Code, Coded

OLD, NEW = b'{"input": {"type": "string"}}', b'{"input": {"type": "object"}}'
POOL = Pool(type="refund", command=("work",), release="/release", code_version="c" * 8 + "1" * 8)
SAME_CONTENT, OTHER = "c" * 8 + "2" * 8, "d" * 16
MISFIT = "does not fit 1 unfinished task (01234567: expected an object)"


def deploy(
    schema=NEW, *, pool=POOL, revision=1, releases=(OTHER,), fleet=(), log=None, force=False, declares=1
) -> list[str]:
    """Check a release against a task of this `revision`, which has no steps. Return the warnings."""

    async def execute(request):
        if isinstance(request, GetUnfinished):
            task = UnfinishedTask("0123456789", b"text", raw=True, schema=b"", revision=revision)
            return Success(result={"unfinished": Unfinished([task], OLD, [OLD], fleet_releases=fleet)})
        if isinstance(request, GetStatus):
            return Success(result={"shared_tasks": log} if log else {})
        assert isinstance(request, ReadSteps)
        return Failure(kind=FailureKind.REJECTED, message=Coded(Code.STEPS_AT_OWNER, "hosted"))

    check = ReleaseCheck(lambda: execute, mock.Mock(), force=force)
    arguments = pool, Outcome("", 1, schema, revision=declares), Replaced(None, releases), Sandbox()
    trio.run(trio.to_thread.run_sync, check.check, *arguments)
    return check.warnings


def test_an_input_that_no_longer_fits_blocks_a_release():
    assert deploy(OLD) == []
    with pytest.raises(UsageError, match=r"nothing was changed.*01234567.*revision=2.*--force") as refused:
        deploy()
    assert refused.value.error_code == "schema_mismatch"


@pytest.mark.parametrize(
    "options",
    [
        {"force": True},
        {"pool": replace(POOL, force=True)},
        {"releases": (OTHER, SAME_CONTENT)},
        {"releases": (), "fleet": ("", SAME_CONTENT)},
    ],
)
def test_a_forced_release_a_rollback_and_the_fleets_code_need_no_leader_and_only_warn(options):
    assert MISFIT in deploy(log={"leader": "a", "serving": False}, **options)[0]


@pytest.mark.parametrize(("revision", "suggested"), [(1, 2), (2, 3)])
def test_a_refusal_suggests_a_higher_revision_only_if_the_tasks_have_the_declared_one(revision, suggested):
    with pytest.raises(UsageError, match=f"revision={suggested}"):
        deploy(revision=revision, declares=2)


def test_a_task_of_a_higher_revision_blocks_nothing():
    assert deploy(revision=2) == []


def test_only_a_task_that_has_started_blocks_a_first_release():
    assert deploy(releases=(), revision=0) == []
    with pytest.raises(UsageError):
        deploy(releases=())


@pytest.mark.parametrize("log", [{"leader": "a"}, {"leader": None, "awaits_leader": True}])
def test_changed_code_does_not_pass_without_the_fleets_leader(log, monkeypatch):
    monkeypatch.setattr(release_check, "LEADER_S", 0)
    with pytest.raises(TasksUnavailable, match="no reachable leader"):
        deploy(OLD, log={**log, "serving": False})
    assert deploy(OLD, log={**log, "serving": False}, releases=(SAME_CONTENT,)) == []
    assert deploy(OLD, log={"leader": None, "serving": False}) == []  # there has never been a shared task


@pytest.mark.parametrize(
    ("old", "new", "is_broken"),
    [
        ("continues", "finishes", False),
        ("continues", "fails", True),
        ("continues", "repeats", True),
        ("fails", "fails", False),
        ("fails", "repeats", True),
        (UsageError("no such module"), "fails", True),
    ],
)
def test_a_task_is_replayed_once_and_blocks_only_code_that_is_worse_for_it(old, new, is_broken):
    def process(outcome):
        found = {"outcome": outcome, "reason": ""} if isinstance(outcome, str) else outcome
        return mock.Mock(replay=mock.AsyncMock(side_effect=[found]))  # a second replay raises

    known, processes = {}, (process(new), process(old))
    for _ in range(2):
        verdict = trio.run(TaskReplays(*processes, known).judge, {"id": "ab"}, mock.Mock())
        assert bool(verdict.broken) == is_broken


def test_a_task_is_unchecked_if_a_new_step_hides_its_payment():
    found = {"outcome": "continues", "reason": "", "next": ["run step 'check'"], "unreached": ["pay"]}
    replays = TaskReplays(mock.Mock(replay=mock.AsyncMock(return_value=found)), None, {})
    assert "'check'" in trio.run(replays.judge, {"id": "ab"}, mock.Mock()).unchecked
