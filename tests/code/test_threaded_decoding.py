"""Types that threads decode are prepared first, since msgspec can crash otherwise (`zenmesh.common.structs`)."""

import ast
import builtins
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
DECODERS = ("msgspec.convert", "msgspec.json.decode", "msgspec.msgpack.decode")
PLAIN = {*dir(builtins), "msgspec"}  # these have no annotations to read

# Without `prepare`, the main thread decodes while the other one still reads the annotation of `Inner`.
TWO_THREADS = """
from __future__ import annotations
import msgspec, threading
from zenmesh.common.structs import prepare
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


def test_the_modules_that_run_in_threads_prepare_the_types_that_they_decode() -> None:
    folders = (
        "zenmesh/files/*",
        "zenmesh/coding/change_requests",
        "zenmesh/coding/git",
        "lending/coding/projects",
        "lending/agents",
        "lending/agents/run",
        "lending/common",
        "lending/sandbox",
        "lending/workspaces",
    )
    paths = [
        ROOT / "zenmesh/common/manifest.py",
        *(path for folder in folders for path in ROOT.glob(f"{folder}/*.py")),
    ]
    decoding, unprepared = set(), {}
    for path in paths:
        calls = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
        prepared = {name for call in calls if ast.unparse(call.func) == "prepare" for name in _names(call.args)}
        for call in calls:
            if ast.unparse(call.func) in DECODERS:
                kinds = _names([*call.args[1:], *(one.value for one in call.keywords if one.arg == "type")]) - PLAIN
                decoding |= kinds
                if kinds - prepared and not (kinds == {"kind"} and prepared):  # a parameter: its callers are here too
                    unprepared[path.name] = kinds - prepared
    assert {"Baseline", "Running"} <= decoding
    assert unprepared == {}


def _names(nodes: list[ast.expr]) -> set[str]:
    return {one.id for node in nodes for one in ast.walk(node) if isinstance(one, ast.Name)}
