"""A pytest plugin that spends less time on garbage collection."""

import gc


def pytest_sessionstart() -> None:
    """Collect less often, because tests make many objects and few cycles."""
    gc.set_threshold(20_000)


def pytest_collection_finish() -> None:
    """Exclude the collected modules and tests from garbage collection, because they live until the end."""
    gc.freeze()


def pytest_sessionfinish() -> None:
    """Exclude the tests' caches from garbage collection too, which pytest runs several times before it exits."""
    gc.freeze()
