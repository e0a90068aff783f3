"""Fixtures for the tests of one replica."""

import pytest

from tests.support.replica_harness import Chamber


@pytest.fixture
def chamber() -> Chamber:
    return Chamber()
