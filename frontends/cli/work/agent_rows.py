"""Shortens tables of agents, because a pool with `concurrency` can have thousands of slots."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

_MAX_REPEATS = 8


def merge_repeats(rows: Iterable[Sequence[str | None]]) -> Iterator[Sequence[str | None]]:
    """Merge each long run of rows that differ only in the agent's number into one row, such as "a-1 to a-50".

    The first cell of each row is the agent's name.
    """

    def run_key(item: tuple[int, Sequence[str | None]]) -> tuple[object, ...]:
        index, (name, *cells) = item
        type_, _, number = (name or "").rpartition("-")
        return type_, int(number) - index if number.isdecimal() else name, *cells

    for _, items in groupby(enumerate(rows), run_key):
        run = [row for _, row in items]
        if len(run) > _MAX_REPEATS:
            yield [f"{run[0][0]} to {run[-1][0]}", *run[0][1:]]
        else:
            yield from run
