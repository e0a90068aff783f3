"""`zenmesh.testing` runs a function as hosted if only its pool would say so."""

from zenmesh.testing import run_with_crashes, run_worker


def describe(task):
    task.step("work", int)
    return task._context.is_hosted


def test_an_undecorated_function_can_be_run_as_a_hosted_agent():
    assert run_worker(describe).result is False
    assert run_worker(describe, hosted=True).result is True
    assert {run.result for run in run_with_crashes(describe, hosted=True)} == {True}
