"""Tells a newcomer with the name of a member how to get in. Most often it is that member's machine, reinstalled."""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import in_reach, reach
from wire.time import Instant
from zenmesh.common.old_sentences import RECOVER_COMMAND

_RENAME = "stop this node, and run `zenmesh up` as before, but with `--swarm NEW_NAME`"
_RECOVER = f"stop this node, and run `{RECOVER_COMMAND}` with its old root key"


def for_home(refusal: str, home_option: str) -> str:
    """Complete the command that a member advises to the newcomer. Only the newcomer knows where its home is."""
    return refusal.replace(RECOVER_COMMAND, RECOVER_COMMAND + home_option)


def name_refusal(context: Context, name: str, swarm: bytes, now: Instant) -> str:
    """Return why `swarm` cannot have this name, and what to do; empty if it can. The text fits into a response."""
    member = context.chain.member_by_name(name)
    if member is None or member.swarm == swarm:
        return ""
    taken = f"a member is called {name} already"
    if in_reach(context, member.swarm, now):
        return f"{taken}, and is online: {_RENAME}"
    without_key = f"a member runs `zenmesh federation expel {name} --reason reinstalled`, and you ask again"
    if reach(context, now).refusal:
        without_key = "the members lack the quorum to expel it: `zenmesh doctor` there says what to do"
    reinstalled = f"If this is its machine, reinstalled, {_RECOVER}. Without that key, {without_key}"
    return f"{taken}. {reinstalled}. On another machine, {_RENAME}"
