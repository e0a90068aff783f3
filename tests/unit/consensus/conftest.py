"""Fixtures for the tests of one replica."""

import pytest

from tests.support.replica_harness import ReplicaHarness


@pytest.fixture
def harness() -> ReplicaHarness:
    return ReplicaHarness()
