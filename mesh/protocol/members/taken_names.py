"""Builds the advice for a joiner whose swarm name is taken, which usually means that its machine was reinstalled."""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import in_reach, reach
from wire.time import Instant

_RENAME = "stop this node and rerun `zenmesh up` with `--swarm NEW_NAME`"
# A newcomer finds this command in a member's refusal, and adds its home. Do not reword it.
RECOVER_COMMAND = "zenmesh recover --new-term --root-key FILE"
_RECOVER = f"stop this node and run `{RECOVER_COMMAND}` with its old root key"


def for_home(refusal: str, home_option: str) -> str:
    """Insert `home_option` into the recovery command that a member's rejection message suggests.

    The member cannot include the option itself, because it does not know which home directory this node uses.
    """
    return refusal.replace(RECOVER_COMMAND, RECOVER_COMMAND + home_option)


def name_refusal(context: Context, name: str, swarm: bytes, now: Instant) -> str:
    """Return why `swarm` cannot use `name` and what to do about it, or "" if it can.

    The text is short enough for the `reason` field of a response.
    """
    member = context.chain.member_by_name(name)
    if member is None or member.swarm == swarm:
        return ""
    taken = f"a member named {name} already exists"
    if in_reach(context, member.swarm, now):
        return f"{taken} and is online: {_RENAME}"
    without_key = f"have a member run `zenmesh federation expel {name} --reason reinstalled`, then try again"
    if reach(context, now).refusal:
        without_key = (
            "it must be expelled, but the members have no quorum: run `zenmesh doctor` on a member for advice"
        )
    reinstalled = f"If you reinstalled that member's machine, {_RECOVER}. Without that key, {without_key}"
    return f"{taken}. {reinstalled}. If this is a different machine, {_RENAME}"
