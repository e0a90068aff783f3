"""Programs that import modules by the names of earlier releases keep working."""

import json
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

import zenmesh
from tests.support import earlier, public_names
from zenmesh._renamed import MODULES, in_new_folder

STABLE = dict(re.findall(r"(?m)^\| `([\w.]+)` \|(.*)", (earlier.ROOT / "docs/reference/stability.md").read_text()))


def present(name: str) -> str:
    """Rewrite `module:name` with the module's current name, so that one exemption covers all its earlier names."""
    module, _, rest = name.partition(":")
    module = in_new_folder(module)
    return f"{MODULES.get(module, module)}:{rest}"


def is_offered(name: str) -> bool:
    """Whether the manual's table of stable Python names covers `module:name` or `module:Class.member`."""
    module, _, path = name.partition(":")
    stable = STABLE.get(in_new_folder(module), "")
    return module in ("zenmesh", "zenmesh.results") or f"`{path.partition('.')[0]}`" in stable


@pytest.mark.first
@pytest.mark.history
def test_every_old_name_takes_its_old_arguments_or_is_listed(tmp_path_factory):
    broken = {}
    for commit in earlier.SUPPORTED:
        source = earlier.unpack(tmp_path_factory.mktemp(commit), commit)
        everything = commit in earlier.ALL_NAMES_OFFERED
        command = [sys.executable, "-P", public_names.__file__, source, *([] if everything else ["zenmesh"])]
        names = json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(source)}))
        if not everything:
            names = {name: before for name, before in names.items() if is_offered(name)}
            assert {"zenmesh:Client.submit", "zenmesh.agent:Task.save"} <= names.keys()
        broken |= {name: why for name, before in names.items() if (why := public_names.broken(name, before))}
    lines = Path(__file__).with_name("changed_names.txt").read_text().splitlines()
    rows = [line.split() for line in lines if line and line[0] != "#"]
    listed = {present(module + name) for module, *names in rows for name in names}
    unlisted = [f"{name}: {why}" for name, why in broken.items() if present(name) not in listed]
    assert not unlisted, "\n".join(["add a row to zenmesh/_renamed.py, or a default to the parameter:", *unlisted])
    assert listed - set(map(present, broken)) == set(), "these work again: remove them from changed_names.txt"


def test_a_stable_class_is_found_by_the_name_in_an_earlier_pickle():
    assert pickle.loads(b"czenmesh.conversation.conversation\nConversation\n.") is zenmesh.Conversation


def test_a_star_import_of_a_module_that_became_a_package_has_its_names():
    code = "from mesh.protocol.work.messages import *; print(TaskCancel.__name__)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "TaskCancel"
