"""Cases of a parametrized test that CI leaves out."""

from __future__ import annotations

import pytest


def in_soak(*cases: object) -> list[object]:
    """Mark cases for `make soak`. They must only repeat a scenario that CI runs, such as with a further agent."""
    return [pytest.param(case, marks=pytest.mark.soak) for case in cases]
