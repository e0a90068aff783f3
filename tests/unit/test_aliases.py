"""The aliases of renamed modules, classes, attributes and parameters work."""

import subprocess
import sys
from importlib import import_module
from inspect import ismodule
from types import SimpleNamespace

import pytest

from consensus.epoch_ends import EpochEnds
from crdt.clock_corrections import made_at
from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.borrower.records.task import Task
from mesh.protocol.commands import GetStatus
from mesh.protocol.outbox import Outbox
from tests.support import public_names
from tests.support.governed import sim_of
from tests.support.trees import MemoryChunks, repository
from zenmesh._renamed import ATTRIBUTES, MODULES, NAMES
from zenmesh.files import send_repository
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.trees.errors import Report


def test_every_old_attribute_can_be_read(tmp_path):
    node = sim_of(1).node("alpha")
    chain = node.context.chain
    objects = [node, node.context, chain, chain.checkpoints, EpochEnds(), *node.services]
    sent = send_repository(repository(tmp_path, {"file": ""}), store := MemoryChunks(), pytest.fail)
    objects.append(Patch(sent, None, store, Report(pytest.fail)))
    objects.append(Task(id="", number=0, key="", type="", input=b"", submitted_ms=0, max_tokens=1, max_micro_usd=1))
    by_class = {type(one): one for one in objects}
    for module, names in ATTRIBUTES.items():
        for owner, attribute in (name.split(".") for name in names):
            cls = getattr(import_module(module), owner)
            members = SimpleNamespace(**dict.fromkeys(public_names.members(cls) - {attribute}, True))
            assert getattr(cls, attribute).fget(by_class.get(cls, members)) is not None


def test_a_renamed_parameter_is_accepted_by_both_names():
    assert Requirements("", "coder", keeper="peer").pinned_lender == "peer"
    assert Requirements("", "coder", pinned_lender="peer").keeper == "peer"
    assert made_at(7, mends=()) == made_at(7, corrections=()) == 7


def test_deprecated_node_queries_agree_with_its_status():
    from mesh.protocol import operations, status

    sim, out = sim_of(2), Outbox()
    node, now = sim.node("alpha"), sim.world.now
    node.context.forked_at = 1
    node.operations.execute(7, GetStatus(), now, out)
    (reply,) = out.effects
    shown = reply.outcome.result
    assert reply.request_id == 7
    for field in ("role", "version_vector", "without_vote", "warnings"):
        assert getattr(status, field)(node.context) == shown[field]
    assert status.consensus(node.context, node.deciding, node.handover.wait()) == shown["consensus"]
    assert operations.work(node) == shown["work"]
    assert node.lifecycle_reason() == shown["lifecycle_reason"]
    assert (node.may_sign(now), node.in_step(), node.read_only_reason(now)) == (True, True, "")


@pytest.mark.parametrize(("old", "new"), MODULES.items())
def test_an_old_module_has_all_names_of_the_new_one(old, new):
    former, present = import_module(old), import_module(new)
    defined = [name for name, value in vars(present).items() if name[0] != "_" and not ismodule(value)]
    assert defined or former is present
    assert [name for name in defined if getattr(former, name) is not getattr(present, name)] == []


def test_a_module_of_a_moved_folder_is_loaded_once():
    from bootstrap.cli import console, tasks

    assert console is import_module("bootstrap.cli.console") is import_module("frontends.cli.console")
    assert tasks is import_module("bootstrap.cli.tasks") is import_module("frontends.cli.work.tasks")


def test_a_users_package_named_lending_gets_no_aliases(tmp_path):
    (tmp_path / "lending" / "agents").mkdir(parents=True)
    (tmp_path / "lending" / "__init__.py").touch()
    (tmp_path / "lending" / "agents" / "gateway.py").write_text("RATE = 4")
    program = "import zenmesh; from lending.agents.gateway import RATE; print(RATE, zenmesh.Client.__name__)"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True) == "4 Client\n"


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
