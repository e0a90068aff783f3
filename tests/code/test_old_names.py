"""Programs that import modules by the names of earlier releases keep working."""

import subprocess
import sys
from importlib import import_module
from inspect import ismodule

import pytest

from zenmesh._renamed import MODULES, NAMES


@pytest.mark.parametrize(("old", "new"), MODULES.items())
def test_an_old_module_has_all_names_of_the_new_one(old, new):
    former, present = import_module(old), import_module(new)
    defined = [name for name, value in vars(present).items() if name[0] != "_" and not ismodule(value)]
    assert defined
    assert [name for name in defined if getattr(former, name) is not getattr(present, name)] == []


def test_a_name_that_never_existed_is_an_import_error():
    with pytest.raises(ImportError):
        from bootstrap.home import nothing  # noqa: F401


@pytest.mark.parametrize("module", NAMES)
def test_an_old_name_gives_the_new_object(module):
    for old, new in NAMES[module].items():
        home, _, name = new.rpartition(".")
        assert getattr(import_module(module), old) is getattr(import_module(home or module), name)
    assert not hasattr(import_module(module), "nothing")


@pytest.mark.parametrize(
    "line",
    [
        "from wire.errors import Overtaken",
        "from consensus.bft.desk import Desk",
        "from mesh.protocol.greeting import Greeting",
    ],
)
def test_an_old_name_works_as_the_first_import_of_a_program(line):
    subprocess.run([sys.executable, "-c", line], check=True)
