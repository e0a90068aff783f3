"""The CPU time of a model call through each framework's adapter, beside the same agent without the adapter.

The model is a fake that asks for one tool call in each turn, so the baseline is only the framework's own work.
The time covers the client, the node and the worker.
"""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.durable_engines import measure
from benchmarks.report import Figure, lacks, left_out, milliseconds
from tests.support import pypi

ROUNDS = 3
TURNS = 10, 100
LIMITS = {"pydantic_ai": 4.0, "openai_agents": 3.0, "langgraph": 3.0}


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("adapters", why)
        return
    for name, costs in measure("frameworks", "adapters", ROUNDS, *TURNS, python=pypi.frameworks()).items():
        for turns, (durable, bare) in zip(TURNS, costs, strict=True):
            yield Figure(
                name=f"{name}, per call of {turns}",
                value=f"{milliseconds(durable)} / {milliseconds(bare)}",
                ratio=durable / bare,
                limit=LIMITS[name],
            )
