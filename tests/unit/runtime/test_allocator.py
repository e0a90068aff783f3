"""Huge pages replace memory that is in use, and add none."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

SETTING = Path("/sys/kernel/mm/transparent_hugepage/enabled")
SCRIPT = """
import mmap, pathlib, re
from mesh.runtime.allocator import use_huge_pages

def resident_mib():
    return int(re.search(r"Rss: *(\\d+)", pathlib.Path("/proc/self/smaps_rollup").read_text())[1]) / 1024

dense, sparse = (mmap.mmap(-1, 32 << 20, flags=mmap.MAP_PRIVATE) for _ in range(2))
dense.write(b"x" * len(dense))
sparse[:: 1 << 20] = b"y" * 32
before = resident_mib()
use_huge_pages()
print(resident_mib() - before)
assert dense[:] == b"x" * len(dense) and sparse[:].count(b"y") == 32
"""


@pytest.mark.skipif(not SETTING.exists(), reason="this system has no transparent huge pages")
def test_sparse_memory_does_not_grow() -> None:
    grown_mib = subprocess.run([sys.executable, "-c", SCRIPT], stdout=subprocess.PIPE, check=True).stdout
    assert float(grown_mib) < 4
