"""Find the coding agents available to a node: its own, and those that other swarms offer to it."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from zenmesh.client.client import Client
from zenmesh.client.listing import rows as conversations
from zenmesh.common.checker import CHECKER
from zenmesh.common.policy import access_text, allowed_text, forbidden_text, payer_text, withdrawn_text
from zenmesh.errors import Rejected

STARTING_S = 10  # a node may still be receiving offers for this long after it starts
_LOOK_S = 0.2
_RECENT = 20  # conversations
_NAMED = 5  # maximum number of members listed in one message
_MAY_LEND = ("ACTIVE", "LEARNER", "SUSPENDED")  # under the first rules, a member that stays offline is suspended


@dataclass(frozen=True, slots=True)
class Offer:
    """The agents of one type that one swarm offers.

    If `models` or `efforts` is empty, any value that the agent supports is allowed.
    """

    type: str
    swarm: str
    preset: str  # empty if this is not a coding agent
    abilities: tuple[str, ...]
    models: tuple[str, ...]
    efforts: tuple[str, ...]
    works_on: bool = False  # True if it works on its lender's project and accepts no files
    is_trusted: bool = True


def coding_offers(
    client: Client, type_: str | None = None, to: Sequence[str] = (), *, with_untrusted: bool = False
) -> list[Offer]:
    """List the offered coding agents. Raises Rejected if there are none.

    If `type_` is given, all offered agents of that type are listed instead. If `to` is given, only offers from those
    swarms are included. Otherwise, untrusted lenders are listed only if there is no other, or if `with_untrusted`.
    """
    while True:
        found = client.agents()
        rows: list[Any] = [*found["agents"], *found["offers"]]
        offers = [offer for offer in dict.fromkeys(map(_offer, rows)) if not to or offer.swarm in to]
        if matching := [offer for offer in offers if _fits(offer, type_)]:
            return [offer for offer in matching if offer.is_trusted or to or with_untrusted] or matching
        allowed = found.get("allowed_types")
        if type_ and allowed is not None and type_ not in allowed:
            raise Rejected(forbidden_text(type_, allowed))
        if (status := client.status())["uptime_s"] >= STARTING_S:
            if withdrawn := _withdrawn(client, status, offers, type_, to):
                raise Rejected(withdrawn)
            policy = "" if type_ or allowed is None else f"; {allowed_text(allowed)}"
            raise Rejected(_nothing(offers, type_, to, status, _whom_to_ask(found, status, type_, to)) + policy)
        time.sleep(_LOOK_S)


def _whom_to_ask(agents: Mapping[str, Any], status: Mapping[str, Any], type_: str | None, to: Sequence[str]) -> str:
    """Return a hint naming the members that could grant access to a matching pool, or "" if none is known."""
    pools = [(row["swarm"], row["type"]) for row in agents.get("without_access", ())]
    fitting = [(swarm, name) for swarm, name in pools if type_ in (None, name) and (not to or swarm in to)]
    return access_text(fitting, status["swarm"]) if fitting else ""


def who_pays(client: Client, offers: Sequence[Offer]) -> str:
    """Return a note that explains whose API key is billed, if both the user and a teammate offer the same agent.

    Otherwise, return "". All `offers` must have the same agent type.
    """
    if len(offers) < 2:
        return ""
    me = client.status()["swarm"]
    own = next((offer for offer in offers if offer.swarm == me and offer.preset), None)
    others = [offer.swarm for offer in offers if offer.swarm != me]
    return payer_text(own.type, others) if own and others else ""


def _withdrawn(
    client: Client, status: Mapping[str, Any], offers: list[Offer], type_: str | None, to: Sequence[str]
) -> str:
    """Return a message saying that a lender has stopped offering an agent that the user recently used.

    Offline lenders are not considered. Return "" if no online lender has withdrawn such an agent.
    """
    others = (row for row in status["members"] if row["swarm_id"] != status["swarm_id"] and row["connected"])
    online = {row["swarm"] for row in others if not to or row["swarm"] in to}
    offered = {(offer.swarm, offer.type) for offer in offers}
    for row in islice(conversations(client._session, None), _RECENT) if online else ():
        if row["swarm"] in online and type_ in (None, row["type"]) and (row["swarm"], row["type"]) not in offered:
            return withdrawn_text(str(row["swarm"]), row["type"])
    return ""


def offline_members(status: Mapping[str, Any], among: Sequence[str] = ()) -> list[str]:
    """List the unreachable members. The node cannot see their offers.

    If `among` is given, only those members are considered.
    """
    others = (row for row in status["members"] if row["swarm_id"] != status["swarm_id"] and not row["connected"])
    names = sorted(row["swarm"] for row in others if row["state"] in _MAY_LEND)
    return [name for name in names if not among or name in among]


def accepts_no_files(client: Client, type_: str, to: Sequence[str] = ()) -> bool:
    """Return True if all agents of this type work on their lender's project.

    Such agents do not accept the user's files. Raises Rejected if no agent of this type is offered.
    """
    return all(offer.works_on for offer in coding_offers(client, type_, to))


def _fits(offer: Offer, type_: str | None) -> bool:
    """Return True if the offer has the agent type `type_`.

    If `type_` is not given, any coding agent matches, except for agents that work on their lender's project.
    """
    return offer.type == type_ if type_ else bool(offer.preset) and not offer.works_on


def _offer(row: dict[str, Any]) -> Offer:
    abilities, models, efforts = (tuple(row.get(name) or ()) for name in ("abilities", "models", "efforts"))
    preset, works_on = row.get("coding_agent") or "", row.get("works_on", False)
    return Offer(row["type"], row["swarm"], preset, abilities, models, efforts, works_on, row.get("trusted", True))


def _nothing(others: list[Offer], type_: str | None, to: Sequence[str], status: Mapping[str, Any], ask: str) -> str:
    what = f"no agent of type {type_!r}" if type_ else "no coding agent"
    if not type_ and any(offer.preset for offer in others):
        what += " for your own files"
    types = ", ".join(sorted({offer.type for offer in others} - {CHECKER}))
    advice = "; ".join(filter(None, (ask, types and f"use --type to choose one of: {types}"))) or _ask_anybody(status)
    if offline := offline_members(status, to):
        names = ", ".join(offline[:_NAMED]) + f" and {len(offline) - _NAMED} more" * (len(offline) > _NAMED)
        away = f"{names} {'is' if len(offline) == 1 else 'are'} offline and may offer an agent after reconnecting"
        advice = f"{away}; {advice}"
    return f"{what} is available{' from ' * bool(to)}{', '.join(to)}; {advice}"


def _ask_anybody(status: Mapping[str, Any]) -> str:
    """Return a hint that tells the user to ask an online member to lend an agent.

    The hint cannot say which member has a suitable agent, because a pool that is not lent to anyone is invisible to
    this node.
    """
    me = status["swarm"]
    online = sorted(row["swarm"] for row in status["members"] if row["connected"] and row["swarm"] != me)
    who = f"ask {' or '.join(online[:_NAMED])}: " if online else ""
    return (
        f"{who}a teammate can lend an agent with `zenmesh lend --preset`, or grant you access with"
        f" `zenmesh lend TYPE --add {me}`"
    )
