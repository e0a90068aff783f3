"""`chat --from`: show which parts of a local conversation would be sent, and ask for confirmation."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator

from frontends.cli.asking import warn
from frontends.cli.console import say, show_text
from frontends.text.times import ago
from wire.text import counted, shortened
from zenmesh import Client, Rejected, UsageError
from zenmesh.client.submission import as_list
from zenmesh.coding.conversation.offers import Offer, coding_offers
from zenmesh.coding.conversation.opening import ConversationOptions
from zenmesh.coding.handover.messages import Role
from zenmesh.coding.handover.outbound import Outbound, first_prompt, prepare
from zenmesh.coding.presets import MOVABLE, PRESETS, listed
from zenmesh.common.policy import untrusted_text


def prepared(source: str, options: ConversationOptions) -> Outbound:
    """Read the conversation that `--from` specifies as AGENT or AGENT:ID."""
    preset, colon, id_ = source.partition(":")
    if colon and not id_:  # an unset shell variable must not cause a different conversation to be sent
        raise UsageError(f"--from {source}: the ID is missing. Use `--from {preset}` for the latest conversation")
    exclude, include = as_list(options.options.get("exclude")), as_list(options.options.get("include"))
    return prepare(preset, options.directory, id_, exclude, include)


def show_all(outbound: Outbound) -> None:
    """Print each message as it would be sent, followed by the summary."""
    _show_messages(outbound)
    for line in _summary(outbound):
        say(line)


def agreed(node: Client, outbound: Outbound, options: ConversationOptions, *, asks: bool) -> bool:
    """Show which messages will be sent and to which lenders, and ask the user to confirm.

    Returns False if the user declines. Otherwise, the imported conversation is stored in `options`, so that the
    chat's first turn sends it.
    """
    offers = _offers(node, outbound, options)
    swarms = sorted({offer.swarm for offer in offers})
    receiver = f"{offers[0].type} at {' or '.join(swarms)}"
    for line in _summary(outbound):
        (say if asks else warn)(line)
    if not asks:
        warn(f"Sending these messages to {receiver}. Use --dry-run to preview them")
    elif not _confirmed(outbound, receiver):
        say("Nothing was sent.")
        return False
    options.type, options.first = offers[0].type, {"handover": outbound.handover(offers[0].preset), "to": swarms}
    return True


def _offers(node: Client, outbound: Outbound, chat_options: ConversationOptions) -> list[Offer]:
    """Return the available agents that can continue the imported conversation.

    All returned agents have the same type and preset. The preset of the coding agent that the user ran locally is
    preferred.
    """
    offered = coding_offers(node, chat_options.type, to := as_list(chat_options.options.get("to")))
    if not (to or offered[0].is_trusted):  # the turn will name these lenders, so the node would not check them
        raise Rejected(untrusted_text(offered[0].type, sorted({offer.swarm for offer in offered})))
    for preset in (outbound.program.preset, *MOVABLE):
        offers = [offer for offer in offered if offer.preset == preset and not offer.works_on]
        if len(types := sorted({offer.type for offer in offers})) > 1:
            raise UsageError(f"several coding agents are available: specify --type with one of {', '.join(types)}")
        if offers:
            return offers
    others = ", ".join(sorted({offer.type for offer in offered}))
    titles = listed(PRESETS[name].title for name in MOVABLE)
    raise Rejected(
        f"importing a conversation requires a {titles} agent that works on your own files. Available types: {others}"
    )


def _confirmed(outbound: Outbound, receiver: str) -> bool:
    while True:
        print(f"Send these messages to {receiver}? [y]es, [n]o, [v]iew them: ", end="", flush=True)
        answer = sys.stdin.readline().strip().lower()
        if answer not in ("v", "view"):
            return answer in ("y", "yes")
        _show_messages(outbound)


def _summary(outbound: Outbound) -> Iterator[str]:
    messages, (id_, path) = outbound.messages, outbound.transcript
    when = ago(path.stat().st_mtime_ns // 1_000_000)
    yield f'{outbound.program.title}, conversation {id_}, {when}: "{first_prompt(messages)}"'
    size = counted(sum(len(text) for _, text in messages), "character")
    yield f"To be sent: {counted(len(messages), 'message')} with {size}"
    if any(role is Role.SUMMARY for role, _ in messages):
        yield "This includes the agent's summary of earlier messages. The summary may quote files that the agent read"
    older = f", the {counted(outbound.older, 'oldest message')}" * bool(outbound.older)
    yield f"Not sent: tool calls and results, images, instructions, settings, account data{older}"
    if kinds := Counter(kind for kind, _ in outbound.kept):
        yield "These parts of your own input are not sent: " + ", ".join(
            f"{kind} ({kinds[kind]:,})" for kind in sorted(kinds)
        )
    masked = ", ".join(f"{label} ({counted(count, 'time')})" for label, count in sorted(outbound.masked.items()))
    yield f"Masked: {masked or 'nothing (no known secrets found)'}"
    if outbound.damaged:
        yield (
            f"Could not read {counted(outbound.damaged, 'corrupt line')} in the transcript, so messages may be"
            " missing"
        )


def _show_messages(outbound: Outbound) -> None:
    for role, text in outbound.messages:
        show_text("\n".join(f"> {line}" for line in text.splitlines()) if role is Role.USER else text)
        say("")
    for kind, line in outbound.kept:
        say(f"Not sent: {kind}{': ' * bool(line)}{shortened(line, 70)}")
