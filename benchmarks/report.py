"""A benchmark's result: a figure, its ratio to a baseline of the same run, and its limit."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One measurement. `ratio` is to a baseline of the same run.

    An `aim` is only printed. A `limit` is the current ratio plus a margin for noise, and a ratio above it fails the
    run. So does `broken`, which names any other limit that was exceeded.
    """

    name: str
    value: str
    ratio: float | None = None
    aim: str = ""
    limit: float | None = None
    broken: str = ""
    lack: str = ""  # why it was skipped

    @property
    def failure(self) -> str:
        """Describe the limit that was exceeded; empty if there is none."""
        return self.broken or (over(self.ratio, self.limit, "×") if self.ratio and self.limit else "")

    def __str__(self) -> str:
        if self.lack:
            return f"  {self.name}: left out, because {self.lack}"
        ratio = "" if self.ratio is None else f"   {self.ratio:.2f} × baseline"
        aim = f"   (aim: {self.aim})" if self.aim else ""
        limit = f"   (limit: {self.limit:g} ×)" if self.limit and self.ratio else ""
        return f"  {self.name:<52} {self.value:>22}{ratio}{aim}{limit}   {self.failure}".rstrip()


@dataclass(frozen=True, slots=True, kw_only=True)
class Target(Figure):
    """A figure and its `aim`, as a row of a Markdown table. A missed aim is shown, but does not fail the run.

    Its `ratio` is relative to the last release.
    """

    HEAD: ClassVar[str] = "| what | target | measured | result | to the last release |\n|---|---|---|---|---|"

    met: bool = False

    def __str__(self) -> str:
        result = f"not measured: {self.lack}" if self.lack else "met" if self.met else "**missed**"
        ratio = "" if self.ratio is None else f"{self.ratio:.2f} ×"
        return f"| {self.name} | {self.aim} | {self.value} | {result} | {ratio} |"


def left_out(name: str, why: str) -> Figure:
    """Return a placeholder for a figure that this machine cannot measure. It does not fail the run."""
    return Figure(name=name, value="", lack=why)


def lacks(program: str, package: str) -> str:
    """Return installation advice for a program, given its Debian package, or "" if it is installed."""
    return "" if shutil.which(program) else f"{program} is not installed (on Debian: apt install {package})"


def over(measured: float, limit: float, unit: str) -> str:
    """Return the text for `Figure.broken` if a value is over its limit; else an empty one."""
    return f"OVER {limit:g} {unit}" if measured > limit else ""


def percentile(samples: Sequence[float], share: float) -> float:
    """The value below which `share` of the samples lie."""
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def milliseconds(seconds: float) -> str:
    """A duration as text."""
    return f"{seconds * 1000:.1f} ms"
