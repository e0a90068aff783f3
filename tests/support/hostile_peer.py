"""A hostile peer as a process of its own: `python -m tests.support.hostile_peer ATTACK VICTIM [TICKET]`.

It creates an identity, and joins first if it has a ticket (as if a member's keys were stolen). Then it repeats one of
`ATTACKS` until its standard input ends. It prints its peer id before it begins, and `out` whenever the victim
disconnects it. A stranger then returns with a new identity. Tests ask the victim for the outcome.
"""

from __future__ import annotations

import itertools
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

import trio
from libp2p.abc import INetStream

from consensus.tickets import Ticket, parse_ticket
from mesh.protocol.messages import Capabilities, Discovery, Ping
from mesh.runtime.hardening.pubsub import BURST
from tests.support.bad_frames import BAD_FRAMES
from tests.support.bare_libp2p import MESHSUB
from tests.support.hostile import MALFORMED, prefixed, signed_by, tcp_to
from tests.support.rogue import Rogue, new_keys, now_ms, rogue_at, stranger_at
from wire import cbor, cose
from wire.frame import LENGTH_SIZE, encode_frame, pack_message
from wire.types import KIB, Channel, ContentType, MessageType

HOUR_MS = 3_600_000
TURN_S = 0.05  # the pause between two attempts; a higher rate would prove nothing more
STRANGERS = 24
IDLE_CONNECTIONS = 400
COSTLY = 3 * BURST  # messages in one RPC: enough to exceed the rate limit, however slowly this process runs
REPLAYS = 20  # of each batch in one frame: enough for a ban before the link ends for lack of a HELLO
Stroke = Callable[["Rogue"], Awaitable[None]]


# Each function makes one attempt of its attack. The loop in `main` repeats it.


async def garbage(rogue: Rogue) -> None:
    """Send random bytes in place of a handshake, a protocol name, and a frame."""
    async with await tcp_to(rogue.address) as raw:
        await raw.send_all(os.urandom(KIB))
    stream = await rogue.attacker.stream()
    await stream.write(os.urandom(KIB))
    await rogue.write(Channel.MESH, (64).to_bytes(LENGTH_SIZE, "big") + os.urandom(64))


async def truncated(rogue: Rogue) -> None:
    await rogue.write(Channel.MESH, encode_frame([bytes(1000)], compress=False)[:-1])


async def wrong_federation(rogue: Rogue) -> None:
    await rogue.say(Channel.MESH, MessageType.BATCH, rogue.forged(rogue.author, b"x" * 32))


async def forged(rogue: Rogue) -> None:
    await rogue.say(Channel.MESH, MessageType.BATCH, rogue.forged(rogue.inviter, rogue.federation))


async def forged_gossip(rogue: Rogue) -> None:
    """Publish forged batches. This works even if no honest gossip was recorded."""
    with trio.move_on_after(2):
        await rogue.take_part()
    while True:
        await rogue.publish(MessageType.BATCH, rogue.forged(rogue.inviter, rogue.federation))
        await trio.sleep(TURN_S)


async def replay(rogue: Rogue) -> None:
    """Replay honest members' batches, on the link and as gossip."""
    if not rogue.recorded:
        await rogue.take_part()
    await rogue.say(Channel.MESH, MessageType.BATCH, *rogue.recorded * REPLAYS)
    for payload in rogue.recorded:
        await rogue.publish(MessageType.BATCH, payload)


async def forked(rogue: Rogue) -> None:
    await rogue.say(Channel.MESH, MessageType.BATCH, rogue.batch(b"1"), rogue.batch(b"2"))


async def early(rogue: Rogue) -> None:
    """Send a batch and an announcement dated one hour ahead."""
    await rogue.say(Channel.MESH, MessageType.BATCH, rogue.batch(ahead_ms=HOUR_MS))
    body = Discovery(
        swarm=rogue.author.swarm,
        term=rogue.author.term,
        project_id="demo",
        addresses=(),
        capabilities=Capabilities(),
        timestamp_ms=now_ms() + HOUR_MS,
    )
    raw = cose.seal(ContentType.DISCOVERY, cbor.encode_struct(body), rogue.queen, rogue.federation)
    await rogue.say(Channel.MESH, MessageType.DISCOVERY, raw)


async def slow_loris(rogue: Rogue) -> None:
    """Send a frame byte by byte, as an otherwise healthy member."""
    await rogue.greet(rogue.author.swarm)
    lane = await rogue.attacker.speak(Channel.MESH)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rogue.answer_probes)
        for byte in encode_frame([bytes(1000)], compress=False):
            await lane.write(bytes([byte]))
            await trio.sleep(0.2)


async def silence(rogue: Rogue) -> None:
    """Open a join stream, and send nothing."""
    await rogue.attacker.speak(Channel.JOIN)
    await rogue.attacker.wait_thrown_out()


async def lies_in_hello(rogue: Rogue) -> None:
    """Send a HELLO that claims to come from another member."""
    await rogue.greet(rogue.inviter.swarm)


async def flood(rogue: Rogue) -> None:
    """Send well-formed messages as a member, as fast as the victim reads them."""
    frames = [
        (channel, encode_frame([pack_message(kind, payload)] * 50))
        for channel, kind, payload in (
            (Channel.PRIORITY, MessageType.PING, cbor.encode_struct(Ping(1, now_ms(), 0, bytes(32)))),
            (Channel.MESH, MessageType.BATCH, rogue.batch()),
        )
    ]
    async with trio.open_nursery() as nursery:
        for channel, frame in frames:
            nursery.start_soon(_for_ever, await rogue.attacker.speak(channel), frame)


async def _for_ever(lane: INetStream, frame: bytes) -> None:
    while True:
        await lane.write(frame)


async def gossip_flood(rogue: Rogue) -> None:
    """Send well-formed gossip under thousands of invented authors, as fast as the victim reads it."""
    lane = await rogue.attacker.speak(MESHSUB)
    message = pack_message(MessageType.BATCH, rogue.batch())
    for first in itertools.count(0, COSTLY):
        numbers = range(first, first + COSTLY)
        await lane.write(prefixed(b"".join(signed_by(number, rogue.attacker.topic, message) for number in numbers)))


async def stranger_flood(rogue: Rogue) -> None:
    """Send large frames as a non-member, faster than the limit for non-members allows."""
    lane = await rogue.attacker.speak(Channel.MESH)
    await _for_ever(lane, encode_frame([pack_message(999, os.urandom(256 * KIB))]))


async def streams(rogue: Rogue) -> None:
    """Open 1,000 streams, and wait until the victim disconnects."""
    await rogue.attacker.flood_streams(1000)
    await rogue.attacker.wait_thrown_out()


async def connections(rogue: Rogue) -> None:
    """Open full connections with new identities, and hundreds of silent ones."""
    async with AsyncExitStack() as held:
        for _ in range(STRANGERS):
            with suppress(Exception):
                await held.enter_async_context(stranger_at(rogue.address))
        for _ in range(IDLE_CONNECTIONS):
            with suppress(OSError):
                await held.enter_async_context(await tcp_to(rogue.address))
        await rogue.attacker.wait_thrown_out()


async def malformed(rogue: Rogue) -> None:
    """Send every message that would crash a stock py-libp2p host."""
    for attack in MALFORMED.values():
        if attack.deadly:
            with suppress(Exception):
                await attack.strike(rogue.attacker)


def _frames(*names: str) -> Stroke:
    async def stroke(rogue: Rogue) -> None:
        for name in names:
            await rogue.write(Channel.MESH, BAD_FRAMES[name][0])

    return stroke


ATTACKS: dict[str, Stroke] = {
    "garbage": garbage,
    "truncated": truncated,
    "oversized": _frames("length-4-gib", "length-over-limit", "length-zero"),
    "zstd-bomb": _frames("zstd-bomb-declared", "zstd-bomb-undeclared"),
    "cbor-bomb": _frames("cbor-nested-deep", "cbor-array-of-2-to-the-60", "array-too-long"),
    "wrong-federation": wrong_federation,
    "forged": forged,
    "forged-gossip": forged_gossip,
    "lies-in-hello": lies_in_hello,
    "replay": replay,
    "fork": forked,
    "early": early,
    "slow-loris": slow_loris,
    "silence": silence,
    "flood": flood,
    "gossip-flood": gossip_flood,
    "stranger-flood": stranger_flood,
    "streams": streams,
    "connections": connections,
    "malformed": malformed,
}


def tell(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


async def main(attack: str, address: str, ticket: Ticket | None) -> None:
    """Connect and attack. Without a ticket, reconnect with a new identity after each disconnect."""
    came_in = False
    keys = new_keys()
    while True:
        with suppress(Exception):  # earlier connections may have filled the victim's limit
            async with rogue_at(address, keys, ticket) as rogue:
                came_in = True
                tell(str(rogue.attacker.bare.peer))
                while rogue.attacker.connected:
                    with suppress(Exception):
                        await ATTACKS[attack](rogue)
                    await trio.sleep(TURN_S)
        if came_in and ticket is not None:
            return  # a ticket works only once, so it cannot join again
        if came_in:
            tell("out")
            keys = new_keys()
        await trio.sleep(TURN_S)


async def until_told() -> None:
    """Attack until standard input ends."""
    attack, address, *ticket = sys.argv[1:]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(main, attack, address, parse_ticket(ticket[0]) if ticket else None)
        await trio.to_thread.run_sync(sys.stdin.read)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(until_told)
