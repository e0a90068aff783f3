"""Converts the pools that earlier releases listed. A catalog is signed, so they are converted when they are read."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.directory.catalog import ListedPool
from zenmesh.common.project_names import default_name


def upgrade_pool(pool: ListedPool) -> ListedPool:
    """Name the project that a pool works on. Before 0.7, projects had no names."""
    return replace(pool, project=default_name(pool.type)) if pool.works_on and not pool.project else pool
