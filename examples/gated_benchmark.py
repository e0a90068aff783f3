"""A test double for the benchmark in three_swarms.py, whose progress depends on the test instead of on the clock."""

from pathlib import Path

from three_swarms import benchmark

from zenmesh.agent import Task


def open_gate(report: Path) -> None:
    """Let every attempt that writes to `report` run to its end."""
    report.with_suffix(".gate").touch()


def gated_benchmark(task: Task) -> dict[str, float]:
    """Run the real benchmark, but wait after its first round until `open_gate` is called. Later rounds take no time.

    A test can therefore move the task or inject a fault while the task is running, however slow the machine is.
    """
    gate, sleep = Path(task.input["report"]).with_suffix(".gate"), task.sleep

    def wait_for_gate(_seconds: float) -> None:
        while not gate.exists():
            sleep(0.05)  # a migration interrupts this call

    def first_round(seconds: float) -> None:
        sleep(seconds)
        task.sleep = wait_for_gate

    task.sleep = first_round
    return benchmark.work(task)
