"""An agent's options reach it as one value: through a restart, a move, and nodes that do not know them all."""

from __future__ import annotations

from dataclasses import make_dataclass

import cbor2
import pytest
from msgspec.structs import replace

from lending.protocol.commands.task_commands import MoveAgent
from lending.protocol.common.agent_options import NAMES, AgentOptions
from lending.protocol.messages import packed_options
from lending.protocol.messages.permits import permit_for
from lending.protocol.messages.task_messages import Choices, TaskOrder
from tests.support.agent_options import EXAMPLES
from tests.support.lenders import ask, coder, lenders, restart, submit
from wire import cbor
from wire.errors import DecodeError
from wire.ids import sha256
from wire.time import SECOND

ORDER = TaskOrder(b"l" * 16, "run", "task", "key", b"{}", 60)


@pytest.fixture
def later_version(monkeypatch):
    """Return the `AgentOptions` of a version with two more options."""
    fields = [("colour", str | None, None), ("quiet", bool, False)]
    later = make_dataclass("Later", fields, bases=(AgentOptions,), frozen=True, kw_only=True)
    monkeypatch.setattr(packed_options, "AgentOptions", later)
    monkeypatch.setattr(packed_options, "NO_OPTIONS", later())
    monkeypatch.setattr(packed_options, "NAMES", (*NAMES, "colour", "quiet"))
    return later


def test_every_option_reaches_the_agent_after_a_restart_and_a_move():
    assert EXAMPLES.keys() == set(NAMES), "add a value to tests/support/agent_options.py"
    sim, agents = lenders(beta=coder(), gamma=coder())
    agents.takes = 15 * SECOND
    for _ in "beta", "gamma":
        submit(sim)
    submit(sim, repo=True, files="ab" * 32, checks="changes", **EXAMPLES)
    restart(sim, "alpha")
    sim.world.run(14 * SECOND)
    ask(sim, agents.runs[2].host, MoveAgent(agent="indexer-1", wait=True))
    assert {run.host for run in agents.runs[2:]} == {"beta", "gamma"}
    assert [run.order.options for run in agents.runs[2:]] == [AgentOptions(**EXAMPLES)] * 2


def test_only_the_options_that_are_set_are_packed(later_version):
    assert packed_options.pack(later_version(memory_prefix="notes/")) == b""
    options = later_version(memory_prefix="notes/", colour="red")
    packed = packed_options.pack(options)
    assert cbor2.loads(packed) == {"colour": "red"}
    assert replace(ORDER, choices=Choices(options=packed), memory_prefix="notes/").options == options


def test_an_unknown_option_is_passed_on_and_a_packed_map_replaces_no_field():
    packed = cbor.encode({"unheard_of": 1, "memory_prefix": "other/", "start_in": "other"})
    order = cbor.decode_as(cbor.encode_struct(replace(ORDER, choices=Choices(options=packed))), TaskOrder)
    assert (order.choices.options, order.options) == (packed, AgentOptions())


@pytest.mark.parametrize("packed", [b"\xff", cbor.encode([1]), cbor.encode({"colour": 7}), b"\x81" * 8000])
def test_malformed_options_make_the_message_malformed(later_version, packed):
    with pytest.raises(DecodeError):
        cbor.decode_as(cbor.encode(["", "", False, [], packed]), Choices)


def test_permit_covers_the_options_and_is_unchanged_without_them():
    plain = replace(ORDER, choices=Choices("opus"))
    permit = permit_for(plain, "coder", None, None, 0)
    assert permit.work == sha256(cbor2.dumps(["task", "key", b"{}", None, None, False, ["opus", "", False, []]]))
    assert not permit.covers(replace(plain, choices=Choices("opus", options=cbor.encode({"colour": "red"}))))
