"""Types that threads decode are prepared first, since msgspec can crash otherwise (`zenmesh._structs`)."""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]

# Without `prepare`, the main thread decodes while the other one still reads the annotation of `Inner`.
TWO_THREADS = """
from __future__ import annotations
import msgspec, threading
from zenmesh._structs import prepare
begun, decoded = threading.Event(), threading.Event()
def slow():
    if threading.current_thread() is not threading.main_thread():
        begun.set(), decoded.wait()
    return int
class Inner(msgspec.Struct, array_like=True):
    number: slow()
class Outer(msgspec.Struct, array_like=True):
    inner: Inner
prepare(Outer)
threading.Thread(target=lambda: (msgspec.convert([[1]], Outer), begun.set())).start()
begun.wait()
print(msgspec.convert([[2]], Outer))
decoded.set()
"""


def test_two_threads_decode_a_prepared_type() -> None:
    assert subprocess.check_output([sys.executable, "-c", TWO_THREADS], text=True) == "Outer(inner=Inner(number=2))\n"


def test_the_modules_for_files_prepare_the_types_that_they_decode() -> None:
    texts = {
        path.name: path.read_text() for path in [*ROOT.glob("zenmesh/files/*.py"), ROOT / "zenmesh/_manifest.py"]
    }
    decoding = [name for name, text in texts.items() if re.search(r"msgspec\.(convert|\w+\.decode)\(", text)]
    assert decoding
    assert [name for name in decoding if "\nprepare(" not in texts[name]] == []
