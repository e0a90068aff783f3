"""Huge pages replace memory that a process has to itself, and add none."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has transparent huge pages")

SCRIPT = r"""
import mmap, os, pathlib, re, sys
from mesh.runtime.allocator import use_huge_pages

def own_mib():
    return int(re.search(r"Private_Dirty: *(\d+)", pathlib.Path("/proc/self/smaps_rollup").read_text())[1]) / 1024

memory = mmap.mmap(-1, 32 << 20, flags=mmap.MAP_PRIVATE)
{prepare}
before = own_mib()
use_huge_pages()
print(own_mib() - before)
"""
MEMORY = {
    "dense": "memory.write(b'x' * len(memory))",
    "sparse": "memory[:: 1 << 20] = b'x' * 32",
    "shared with a fork": "memory.write(b'x' * len(memory)); os.fork() and sys.exit(os.wait()[1])",
}


@pytest.mark.matrix
@pytest.mark.parametrize("kind", MEMORY)
def test_process_memory_does_not_grow(kind: str) -> None:
    assert float(subprocess.check_output([sys.executable, "-c", SCRIPT.format(prepare=MEMORY[kind])])) < 4
