"""Decides which tests `make test` leaves to `make test-all`. They get the marker `long`.

- A test that takes more than about 0.2 s of CPU time has that marker itself, unless it is the basic test of a
  feature or is needed for the coverage of wire/, crdt/ and consensus/.
- If the cases of a test take that much together, it is a `matrix`. Only its first case is in `make test`.
- Tests of whole federations are long, except for the `smoke` tests of the main features.
"""

from __future__ import annotations

from collections.abc import Iterable

import pytest

_FEDERATIONS = ("tests/processes/", "tests/simulation/", "tests/web/")


def mark_long(items: Iterable[pytest.Item]) -> None:
    begun = set()
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        function = item.nodeid.partition("[")[0]
        further_case = "matrix" in markers and function in begun
        if further_case or (function.startswith(_FEDERATIONS) and "smoke" not in markers):
            item.add_marker(pytest.mark.long)
        if not markers & {"soak", "long", "root", "netns"}:
            begun.add(function)
