"""`zenmesh lend` on a stopped node: the default borrowers, the choice of hosting, and what an upgrade keeps."""

from __future__ import annotations

import sys

import pytest

from bootstrap.daemon.pools_file import known_pools
from bootstrap.daemon.upgrade import keep_past_borrowers, keep_past_lenders
from bootstrap.home import kept_borrowers
from bootstrap.home.kept_borrowers import Kept, write_kept
from lending.protocol.borrower.leases.trust import UPGRADE_SNAPSHOT, TrustedLenders
from lending.protocol.costs.monthly_usage import MonthAccount, MonthTotal
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.keys import OwnedKeys
from lending.protocol.upgrade import PastBorrowers
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.assembly import Recovered, recovered_of
from mesh.storage.store import Store, read_store
from tests.support.commands import command, machine
from tests.support.outcomes import mentions
from wire import cbor

OPEN_LINES = "--open", "--mode", "lines", "--", "cat"  # `lend` does not start a program without a closed sandbox
WORKERS = """
from zenmesh.agent import agent

def silent(task): ...

@agent(hosted=False)
def ordinary(task): ...
"""


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    monkeypatch.chdir(tmp_path)
    return home


def lend(*arguments):
    ran = command("lend", "a", *arguments)
    assert ran.code == 0, ran
    return ran.out


def assert_refused(home, *arguments):
    before = home.config_file.read_text()
    assert mentions(command("lend", "a", *arguments).error(2), "--hosted", "--no-hosted", "answers its questions")
    assert home.config_file.read_text() == before


def test_each_new_outsider_requires_the_choice_of_hosting(home):
    assert_refused(home, "--to", "bob", *OPEN_LINES)
    assert "your swarm and its fleet" in lend(*OPEN_LINES)
    assert_refused(home, "--add", "bob")
    lend("--add", "bob", "--no-hosted")
    assert "every member" in lend("--to", "*")


@pytest.mark.long
def test_adding_a_borrower_keeps_the_fleet(home, tmp_path):
    home.config_file.write_text(f'swarm = "alice"\nproject = "shop"\nsecret_file = "{tmp_path}/secret"\n')
    lend("--to", "@fleet", "--to", "alice", *OPEN_LINES)
    lend("--stop")
    lend(*OPEN_LINES)
    lend("--add", "bob", "--hosted")
    assert home.config().agents[0].lend_to == ("@fleet", "bob")


@pytest.mark.long
def test_a_function_can_declare_its_hosting_but_not_drop_the_declaration(home, tmp_path):
    (tmp_path / "teams.py").write_text(WORKERS)
    assert_refused(home, "teams:silent", "--open", "--to", "bob")
    lend("teams:ordinary", "--open", "--to", "bob")
    lend("--add", "carol")
    assert_refused(home, "teams:silent")
    lend("--add", "dave")  # the refused code did not become the current release


@pytest.mark.long
@pytest.mark.sandbox
def test_a_program_can_declare_its_hosting_when_it_is_ready(home):
    lend("--mode", "lines", "--", sys.executable, "-c", """print('{"op": "ready", "hosted": true}')""")
    assert "requests run as your own tasks" in lend("--add", "bob")


@pytest.mark.long
def test_kept_access_is_shown_and_only_shrinks(home):
    lend(*OPEN_LINES)
    write_kept(home.path, {"a": Kept(("bob", "carol"), ("bob", "carol"))})
    summary = lend("--count", "2")
    assert "from before the upgrade: bob, carol" in summary
    assert "need not say whether it is hosted" in summary
    assert_refused(home, "--add", "dave")
    lend("--remove", "carol")
    assert known_pools(home)[0].lend_to == ("bob",)
    assert_refused(home, "--add", "carol")
    lend("--stop")
    assert_refused(home, "--to", "bob", *OPEN_LINES)


@pytest.mark.long
def test_an_upgrade_keeps_nothing_for_a_pool_that_this_release_added(home):
    (home.path / kept_borrowers.FILE).unlink()
    with home.config_file.open("a") as file:
        file.write('[[agents]]\ntype = "old"\ncommand = ["cat"]\nmode = "lines"\nlend_to = ["bob"]\n')
    lend(*OPEN_LINES)
    before = home.config_file.read_text()
    keep_past_borrowers(home, home.config(), Recovered())
    old, new = known_pools(home)
    assert old.exempt == ("bob",)
    assert (new.has_default_borrowers, new.lend_to, new.exempt) == (False, (), ())
    assert home.config_file.read_text() == before


@pytest.mark.parametrize(
    ("has_kept", "snapshot", "is_upgrade"),
    [(False, None, True), (False, UPGRADE_SNAPSHOT, True), (True, None, False), (False, b"\x80", False)],
    ids=["0.11", "interrupted", "lost snapshot", "lost pools.kept"],
)
def test_a_lost_file_does_not_repeat_the_upgrade(home, has_kept, snapshot, is_upgrade):
    if not has_kept:
        (home.path / kept_borrowers.FILE).unlink()
    with home.config_file.open("a") as file:
        file.write('[[agents]]\ntype = "old"\ncommand = ["cat"]\nmode = "lines"\nlend_to = ["bob"]\n')
    store, found = Store.open(home.state)
    if snapshot:
        store.save_file(TrustedLenders.name, found.snapshots.setdefault(TrustedLenders.name, snapshot))
    keep_past_lenders(home, store, found.snapshots)
    keep_past_borrowers(home, home.config(), recovered_of(found))
    store.close(b"")
    assert (read_store(home.state).snapshots.get(TrustedLenders.name) == UPGRADE_SNAPSHOT) == is_upgrade
    assert [pool.exempt for pool in known_pools(home)] == [("bob",) * is_upgrade]


def test_a_pool_with_a_model_keeps_only_the_swarms_that_used_it():
    def spent(lent, swarm, type_):
        return RecordKind.MONTH_USAGE, cbor.encode_struct(MonthTotal(MonthAccount(1, lent, swarm, type_), "", ()))

    keys = RecordKind.KEYS, cbor.encode_struct(OwnedKeys(b"dave"))
    damaged = RecordKind.KEYS, b"\xff"
    records = spent(True, b"bob", "a"), spent(True, b"carol", "b"), spent(False, b"erin", "a"), keys, damaged
    assert PastBorrowers(records).of(Pool(type="a", command=(), model_api="openai")) == {b"bob"}
    assert PastBorrowers(records).of(Pool(type="c", command=())) == {b"bob", b"carol", b"dave"}
