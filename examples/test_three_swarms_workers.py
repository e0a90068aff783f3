"""Unit tests of the workers in three_swarms.py. They start no nodes."""

from itertools import permutations
from pathlib import Path

import pytest
from three_swarms import benchmark, research, write_patch

from zenmesh.testing import WorkerRun, run_with_crashes, run_worker

SAMPLES = list(range(90, 110))
EARLIER_LINE = "0123 cache /search: 99.5 ms\n"  # another task has measured the same patch


@pytest.fixture
def report(tmp_path: Path) -> Path:
    return tmp_path / "report.txt"


@pytest.fixture
def job(report: Path) -> dict[str, str]:
    return {"patch": "cache /search", "report": str(report)}


@pytest.mark.parametrize("times", list(permutations([9, 80, 700])))
def test_research_finds_the_slowest_page(times: tuple[int, ...]) -> None:
    pages = ["/b", "/c", "/a"]
    assert run_worker(research, dict(zip(pages, times, strict=True))).result == pages[times.index(700)]


def test_research_of_a_single_page() -> None:
    assert run_worker(research, {"/only": 0}).result == "/only"


@pytest.mark.parametrize("page", ["/search", "/Cart/items/"])
def test_the_patch_caches_the_given_page(page: str) -> None:
    assert run_worker(write_patch, page).result == "cache " + page


def test_benchmark_measures_twenty_rounds(job: dict[str, str], report: Path) -> None:
    run = run_worker(benchmark, job)
    assert run.result == {"load_time_ms": 99.5, "first_round": 1}
    assert run.saves == [SAMPLES[:count] for count in range(1, 21)]
    assert run.output == [f"finished round {count} of 20" for count in range(1, 21)]
    assert run.slept_s == 10  # through task.sleep, which a migration can interrupt
    assert report.read_text() == f"{run.task_id} cache /search: 99.5 ms\n"


@pytest.mark.parametrize("done", [1, 7, 19, 20])
def test_benchmark_resumes_from_its_samples(job: dict[str, str], report: Path, done: int) -> None:
    saved = [SAMPLES[0] + 200, *SAMPLES[1:done]]  # an outlier, which adds 10 ms to the mean
    run = run_worker(benchmark, job, saved=saved)
    assert run.result == {"load_time_ms": 109.5, "first_round": done + 1}
    assert run.saved == saved + SAMPLES[done:]
    assert run.output == [f"finished round {count} of 20" for count in range(done + 1, 21)]
    assert report.read_text() == f"{run.task_id} cache /search: 109.5 ms\n"


def test_each_task_adds_its_own_line(job: dict[str, str], report: Path) -> None:
    first = run_worker(benchmark, job, key="first")
    second = run_worker(benchmark, job, key="second")
    third = run_worker(benchmark, {**job, "patch": "cache /cart"}, key="third")
    assert report.read_text().splitlines() == [
        f"{first.task_id} cache /search: 99.5 ms",
        f"{second.task_id} cache /search: 99.5 ms",
        f"{third.task_id} cache /cart: 99.5 ms",
    ]


def test_the_report_has_a_timeout(job: dict[str, str]) -> None:
    """Without a timeout, a retry would have to wait for an unreachable lender."""
    assert run_worker(benchmark, job).action_timeouts == {"report": 10}


def test_benchmark_fails_if_the_report_cannot_be_written(job: dict[str, str], report: Path) -> None:
    with pytest.raises(FileNotFoundError):
        run_worker(benchmark, {**job, "report": str(report / "missing" / "report.txt")})


@pytest.mark.parametrize("earlier", ["", EARLIER_LINE], ids=["new report", "existing report"])
def test_benchmark_survives_every_crash(job: dict[str, str], report: Path, earlier: str) -> None:
    def reset() -> None:
        report.unlink(missing_ok=True)
        if earlier:
            report.write_text(earlier)

    def check(run: WorkerRun) -> None:
        resumed_from = run.resumed_from or []
        assert run.result == {"load_time_ms": 99.5, "first_round": len(resumed_from) + 1}
        assert report.read_text() == f"{earlier}{run.task_id} cache /search: 99.5 ms\n"
        assert run.actions == ["report"]
        assert run.saved == SAMPLES
        if run.crash and not run.crash.state_lost:  # a round that was announced is never measured again
            assert len(run.output) == len(set(run.output))

    runs = run_with_crashes(benchmark, job, reset=reset, check=check)
    assert {run.result["first_round"] for run in runs} == set(range(1, 22))


def test_a_retry_finds_its_line_among_later_ones(job: dict[str, str], report: Path) -> None:
    """Another task adds a line between the crash and the retry."""

    def share_the_report(task):
        if task.resumed:
            with report.open("a") as file:
                file.write(EARLIER_LINE)
        return benchmark.work(task)

    def check(run: WorkerRun) -> None:
        assert report.read_text().count(run.task_id) == 1

    run_with_crashes(share_the_report, job, saved=SAMPLES, reset=lambda: report.write_text(""), check=check)
