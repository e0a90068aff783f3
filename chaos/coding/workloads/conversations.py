"""Simulated coding agent users. They send, steer and cancel turns, answer questions, and move conversations."""

from __future__ import annotations

import re
from functools import partial

import msgspec

from chaos.coding.workloads.output import CODER
from chaos.scenarios.actions import Cancel, MoveConversations, Say, Turn
from chaos.simulator.host import Host
from chaos.simulator.world import Handlers, World
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import MoveAgent, TaskAnswer, TaskSay, TaskStop, TaskSubmit
from lending.protocol.effects.archive_io import Search

_LOOK_MS, _PATIENCE_MS = 200, 10_000  # the poll interval and timeout of waiting for the last turn to end
_TURNS = 1_000  # the most turns searched on one host
_NO_TURN = "the conversation has no turns yet"


def _last_turn(host: Host, conversation: str) -> Task | None:
    if host.process is None:
        return None
    turns = host.process.node.services.find(TaskStore).search(Search(type=CODER.type), _TURNS)
    sent = next((turn for turn in turns if turn.key.rpartition("/")[0] == conversation), None)
    return sent and next(
        turn for turn in turns if turn is sent or turn.conversation == (sent.conversation or sent.id)
    )


def _turn(world: World, action: Turn, host: Host) -> None:
    last = _last_turn(host, action.conversation)
    if last is None or last.ended:
        inherits = action.inherits and last is not None
        submit = TaskSubmit(
            type=CODER.type,
            input=msgspec.json.encode(action),
            key=f"{action.conversation}/{action.at_ms}",
            continues=None if last is None else last.id,
            want_files=True,
            priority=action.priority,
            swarms=() if inherits else action.targets,
            budget=None if inherits else action.budget,
            max_tokens=action.max_tokens,
            attached=action.asks,
            ask=(f"{action.project}/*",) if action.project else (),
        )
        world.ask_for(action, host, submit)
        return
    retry = partial(_turn, world, action, host)
    world.postpone(action, "the previous turn did not finish", retry, _LOOK_MS, _PATIENCE_MS)


def sayings_in(text: str) -> list[str]:
    """Search `text` for user messages that were sent by `Say` actions, and return the matches.

    Each such message is a unique marker of the form `<said …>`."""
    return re.findall(r"<said \S+>", text)


def _say(world: World, action: Say, host: Host) -> None:
    if host.process is None:
        return
    if (last := _last_turn(host, action.conversation)) is None:
        world.summary.skip(action, _NO_TURN)
        return
    text = f"<said {action.host}/{action.conversation}/{action.at_ms}>"
    if host.process.node.services.find(TaskStore).question(last) is None:
        world.ask_for(action, host, TaskSay(task=last.id, text=text, key=text))
    else:
        world.ask_for(action, host, TaskAnswer(task=last.id, text=text))


def _cancel(world: World, action: Cancel, host: Host) -> None:
    if host.process is None:
        return
    if (last := _last_turn(host, action.conversation)) is None:
        world.summary.skip(action, _NO_TURN)
    else:
        world.ask_for(action, host, TaskStop(task=last.id))


def _move(world: World, action: MoveConversations, host: Host) -> None:
    for agent in CODER.agents():
        world.ask_for(action, host, MoveAgent(agent=agent))


CONVERSING: Handlers = {
    Turn: _turn,
    Say: _say,
    Cancel: _cancel,
    MoveConversations: _move,
}
