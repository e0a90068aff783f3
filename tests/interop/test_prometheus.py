"""Prometheus's `promtool` accepts a real node's metrics and the example alerting rules."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

import zenmesh
from tests.support.processes import patiently
from tests.support.surroundings import ROOT

pytestmark = pytest.mark.processes

RULES = ROOT / "examples/monitoring"
PATIENCE_S = 60
WORKER = """
import asyncio, os, sys
from zenmesh.agent import Failed, agent

if os.path.exists(sys.argv[1]):
    sys.exit("a bad release")

def fail():
    raise Failed("500", retry_after_s=3600)

@agent()
async def work(task):
    if task.input == "crash":
        open(sys.argv[1], "w").close()
        os._exit(1)
    if task.input == "hang":
        await task.step_async("fetch", asyncio.Event().wait)
    if task.input == "fail":
        await task.step_async("crm", fail, retries=9)
    return 1 / task.input

work.run()
"""


def promtool(*arguments: str, input: str = "") -> None:
    assert shutil.which("promtool"), "this test needs promtool: apt install prometheus"
    ran = subprocess.run(["promtool", *arguments], input=input, capture_output=True, text=True, cwd=RULES)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def scrape(node: zenmesh.Client) -> str:
    return node.request("GET", "/metrics")[1].decode()


def value(node: zenmesh.Client, name: str, **labels: str) -> float:
    samples = (sample for family in text_string_to_metric_families(scrape(node)) for sample in family.samples)
    return sum(one.value for one in samples if one.name == name and labels.items() <= one.labels.items())


def test_the_rules_are_valid_and_each_alert_fires() -> None:
    promtool("check", "rules", "--lint-fatal", "alerts.yml")
    promtool("test", "rules", "alerts_test.yml")
    alerts = re.findall(r"- alert: (\w+)", (RULES / "alerts.yml").read_text())
    fired = re.findall(r"alertname: (\w+)\n.*\n *exp_alerts:", (RULES / "alerts_test.yml").read_text())
    assert sorted(alerts) == sorted(fired)


def test_a_node_reports_its_tasks_and_failing_workers(tmp_path: Path) -> None:
    with zenmesh.LocalFederation("shop") as mesh:
        node = mesh["shop"]
        for type_, slots in (("alone", 1), ("together", 8)):
            node.lend(type_, [sys.executable, "-c", WORKER, str(tmp_path / type_)], mode="lines", concurrency=slots)
            for number in (1, 2, 0):
                node.submit(type_, number).wait(PATIENCE_S)
            outcomes = [
                value(node, "zenmesh_task_outcomes_total", type=type_, outcome=one) for one in ("done", "failed")
            ]
            assert outcomes == [2, 1]
            assert value(node, "zenmesh_task_run_seconds_bucket", type=type_, le="+Inf") == 3
            assert value(node, "zenmesh_worker_failures_total", type=type_) == 0
            node.submit(type_, "crash")
            assert any(
                value(node, "zenmesh_worker_failures_total", type=type_) >= 2
                and value(node, "zenmesh_workers_failing", type=type_) == 1
                and value(node, "zenmesh_task_backlog", type=type_) == 1
                and value(node, "zenmesh_task_oldest_wait_seconds", type=type_) > 0
                for _ in patiently(PATIENCE_S)
            )
        node.lend("stuck", [sys.executable, "-c", WORKER, str(tmp_path / "stuck")], mode="lines", concurrency=2)
        hanging, failing = (node.submit("stuck", one, shared=True) for one in ("hang", "fail"))
        assert any(
            failing.refresh()
            and failing.info["reason_code"] == "sleeping"
            and value(node, "zenmesh_task_open_oldest_seconds", waiting_for="step", shared="true") >= 2
            for _ in patiently(PATIENCE_S)
        )
        for kind, task, step in (("step", hanging, "fetch"), ("retry", failing, "crm")):
            found = node.tasks(waiting_for=kind, shared=True)
            assert [(row["id"], row["current_step"]) for row in found] == [(task.id, step)]
        assert failing.tree()["entries"][-1]["next_try_ms"] == failing.info["wakes_ms"]
        assert value(node, "zenmesh_status_warnings") == len(node.status()["warnings"])
        promtool("check", "metrics", input=(text := scrape(node)))
    used = set(re.findall(r"zenmesh_\w+", (RULES / "alerts.yml").read_text()))
    assert used <= set(re.findall(r"^\w+", text, re.MULTILINE))
