"""A switch of federation keeps all work, drops the old federation, and survives a kill at any step."""

from __future__ import annotations

import itertools
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from bootstrap.home.home import Home
from bootstrap.identity.certificates import root_of
from bootstrap.identity.founding import found_federation, found_home, genesis_of
from bootstrap.identity.identity import Outsider, intent_fields, load_membership
from bootstrap.identity.switching import finish_switch, next_certificate, read_membership_status, save_pending_switch
from consensus.genesis import Params, make_genesis, parse_genesis
from consensus.tickets import Ticket, parse_ticket
from mesh.protocol.effects import RecordKind
from mesh.storage.store import Record, Store
from tests.support.small_swarms import formed
from wire.errors import Rejected

NOW_MS = 1_800_000_000_000
WORK = [Record(RecordKind.TASK, b"a task"), Record(RecordKind.CONVERSATION, b"a conversation")]


class Killed(BaseException):
    """The process ends here."""


@pytest.fixture
def ticket() -> Ticket:
    return parse_ticket(formed("alpha").ticket("alpha"))


@pytest.fixture
def admitted(tmp_path: Path, ticket: Ticket) -> Home:
    home = found_home(tmp_path / "bob", "bob", "shop", "lan", [])
    genesis = found_federation(home, "shop", "ticket", NOW_MS)
    store, _ = Store.open(home.state)
    store.compact({"tasks": b"older tasks", "votes": b"older votes"})
    store.append([Record(RecordKind.VOTE, b"a vote"), *WORK])
    store.close(None)
    leaving = read_membership_status(home, genesis)
    save_pending_switch(
        home, leaving, ticket, next_certificate(home, leaving, root_of(home), ticket.federation, NOW_MS + 1)
    )
    return home


@pytest.mark.long
def test_a_kill_at_any_step_loses_nothing(admitted: Home, ticket: Ticket, tmp_path: Path) -> None:
    for last in itertools.count():
        home = Home(shutil.copytree(admitted.path, tmp_path / str(last)))
        killed = is_killed_at(last, home)
        finish_switch(home)
        store, found = Store.open(home.state, expected=True)
        store.close(None)
        assert (found.records[:-2], found.snapshots, found.damage) == (WORK, {"tasks": b"older tasks"}, []), last
        applicant = load_membership(home, lambda: NOW_MS)
        assert isinstance(applicant, Outsider)
        assert applicant.intent is not None
        assert intent_fields(applicant.intent) == {"ticket": ticket.text}
        assert [path.name for path in home.path.glob("state*")] == ["state"]
        if not killed:
            break
    assert last > 8


def is_killed_at(last: int, home: Home) -> bool:
    """Run the switch, and let it change no name on the disk from its `last` such change on."""
    steps = itertools.count()

    def mortal(call: Any) -> Any:
        def step(*arguments: Any, **options: Any) -> Any:
            if next(steps) >= last:
                raise Killed
            return call(*arguments, **options)

        return step

    with pytest.MonkeyPatch.context() as patch:
        for name in ("rename", "replace", "unlink", "rmdir", "mkdir"):
            patch.setattr(os, name, mortal(getattr(os, name)))
        try:
            finish_switch(home)
        except Killed:
            return True
    return False


def test_switch_is_refused_if_the_member_list_may_be_incomplete(admitted: Home) -> None:
    store, _ = Store.open(admitted.state)
    store.append([Record(RecordKind.BLOCK, b"no block")])
    store.close(None)
    with pytest.raises(Rejected, match="members may be incomplete"):
        finish_switch(admitted)
    assert admitted.genesis() is not None
    assert admitted.pending_join() is None


@pytest.mark.long
def test_switch_survives_killing_the_founder_at_any_step(admitted: Home, tmp_path: Path) -> None:
    leaving, root = read_membership_status(admitted, genesis_of(admitted)), root_of(admitted)
    certificate = next_certificate(admitted, leaving, root, None, NOW_MS + 1)
    save_pending_switch(
        admitted, leaving, parse_genesis(make_genesis("anew", Params(), certificate, NOW_MS, root)), certificate
    )
    for last in itertools.count():
        home = Home(shutil.copytree(admitted.path, tmp_path / str(last)))
        killed = is_killed_at(last, home)
        finish_switch(home)
        store, found = Store.open(home.state, expected=True)
        store.close(None)
        name = load_membership(home, lambda: NOW_MS).genesis.name
        assert (name, found.records[:-2], home.pending_join()) == ("anew", WORK, None), last
        if not killed:
            break


def test_a_pending_join_alone_ends_no_federation(admitted: Home, ticket: Ticket) -> None:
    admitted.write_pending_join({"ticket": ticket.text})
    finish_switch(admitted)
    assert admitted.genesis() is not None
