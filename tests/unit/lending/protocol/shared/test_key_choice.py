"""In a fleet, a user's key or session must say whether it is shared."""

from __future__ import annotations

from dataclasses import replace

import pytest

from lending.protocol.commands.task_commands import TaskRemove, TaskSubmit
from lending.protocol.config import NodeConfig
from mesh.protocol.parsing import parse
from tests.support.borrower import ask, batch, pool, refused, sim_of, status, submit, wait
from tests.support.shared_fleet import SECRET, shared_fleet
from wire.time import SECOND
from zenmesh.common.keys import default_key
from zenmesh.common.option_names import for_python

GENERATED = default_key(bytes(12))


def restart_with(sim, name, shared):
    sim.config = replace(sim.config, shared=shared)
    sim.restart(name)
    sim.world.run(5 * SECOND)


def test_a_key_or_session_is_refused_until_the_request_chooses():
    sim = shared_fleet(shared=None).sim
    for operation in (TaskSubmit(type="indexer", key="k"), TaskSubmit(type="indexer", session="chat"), batch(2)):
        message = refused(sim, "alpha", operation).message
        assert (message.code, "recommend shared=True" in for_python(message)) == ("shared_undecided", True)
    chosen = ask(sim, "alpha", parse("task/submit", b'{"type": "indexer", "key": "k", "shared": false}'))
    exempt = [submit(sim), submit(sim, key=GENERATED), submit(sim, key="files", want_files=True)]
    exempt += ask(sim, "alpha", replace(batch(2, "item"), batch=GENERATED))["tasks"]
    assert not any(task["shared"] for task in (chosen, *exempt))
    sim.restart("alpha")  # its unshared key does not count as one from before an upgrade
    assert refused(sim, "alpha", TaskSubmit(type="indexer", key="k")).message.code == "shared_undecided"


def test_a_single_machine_needs_no_choice():
    sim, _ = sim_of({"alpha": (pool(),)}, "alpha", config=NodeConfig(secret=SECRET, shared=None))
    assert not submit(sim, key="k", session="chat")["shared"]


@pytest.mark.long
def test_the_setting_shares_new_keys_but_not_those_that_the_node_already_has():
    fleet = shared_fleet()
    sim, old = fleet.sim, submit(fleet.sim, fleet.one, key="old")
    for name in (fleet.one, fleet.other):
        restart_with(sim, name, True)
    first, second = (submit(sim, name, key="new") for name in (fleet.one, fleet.other))
    assert (first["shared"], first["id"]) == (True, second["id"])
    assert submit(sim, fleet.one, key="old")["id"] == old["id"]
    assert not any(submit(sim, fleet.one, **fields)["shared"] for fields in ({}, {"key": "new", "shared": False}))


@pytest.mark.long
@pytest.mark.parametrize(("fields", "is_exempt"), [({"key": "k"}, True), ({"session": "chat"}, True), ({}, False)])
def test_a_node_that_has_keys_when_it_is_upgraded_keeps_accepting_them(fields, is_exempt):
    sim = shared_fleet().sim
    wait(sim, submit(sim, **fields))
    for _ in ("with its tasks", "after their removal"):
        restart_with(sim, "alpha", None)
        assert ("shared_undecided" in status(sim)["warning_codes"]) == is_exempt
        ask(sim, "alpha", TaskRemove(all=True))
    if is_exempt:
        assert not submit(sim, key="new")["shared"]
    else:
        refused(sim, "alpha", TaskSubmit(type="indexer", key="new"))
