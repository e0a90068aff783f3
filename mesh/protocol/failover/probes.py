"""Tracks how long each of the other voters has been silent, using direct and indirect probes.

    responding ──a probe is unanswered for a period──► watched: once a period, other peers are asked to probe it
    watched ──silent for `missed_probes` periods──► suspected: the detector may accuse it

A member counts as responding if its link is up and no probe is outstanding, or if a peer that we asked has reached it
(SWIM's indirect probe). Silence starts at the first unanswered probe or when the link is lost, regardless of how
rarely a large federation probes that member. Any other message from the member also ends the silence, because the
response to a probe may be slow on a busy link. A member that is not a neighbour is watched only once it is accused.

A node whose own event loop lags extends its timeouts by that lag (Lifeguard, Dadgar et al. 2017), so a node that was
paused does not suspect every other node.

If many members are silent, as in a partition or while a large federation starts, indirect probes are limited to about
`ASKS_PER_PERIOD`, and none is sent while new links are still coming up. Without this, a node that is slow to connect
would create more work for its peers than a fast one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import NeighboursChanged, Probed
from mesh.protocol.core.reachability import is_large
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.messages import ProbeReport, ProbeRequest
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from wire.types import Channel, MessageType

LOOKS = 4  # checks of all voters per probe period; a large federation makes one, unless a voter has just gone silent
LONGEST_PAUSE = 16  # maximum periods between indirect probes of one member, unless the rate limit requires more
ASKS_PER_PERIOD = 1
LONG_SILENCE = 64  # periods; a member that is silent for longer is probably switched off
MAX_REQUESTERS = 64  # maximum number of peers waiting for one member's response


class Probes(Service):
    """Tracks how long each voter has been silent, and how much this node's own loop lags."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._silent_since: dict[SwarmId, Instant] = {}
        self._asked: dict[SwarmId, dict[PeerId, Instant]] = {}  # by target: when each peer was asked to probe it
        self._requesters: dict[SwarmId, dict[SwarmId, None]] = {}  # by target: the peers that wait for its answer
        self._last_heard: dict[SwarmId, Instant] = {}  # when each neighbour last responded; used if its link is down
        self._next: Instant = context.started
        self.linking = False  # many voters are silent, but their links are still coming up
        self.lag = 0  # this node's own recent lag, in microseconds

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.PROBE_REQUEST: Inbound(
                ProbeRequest, lambda link, body, now, out: self.on_request(link, body, now)
            ),
            MessageType.PROBE_REPORT: Inbound(ProbeReport, lambda link, body, now, out: self.on_report(body, link)),
        }

    def notices(self) -> Mapping[type, OnNotice]:
        return {Probed: self._probed, NeighboursChanged: lambda changed, now, out: self.chain_grew(now, out)}

    def _probed(self, probed: Probed, now: Instant, out: Outbox) -> None:
        if probed.pong:
            self.on_pong(probed.link, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._last_heard = {swarm: self._last_heard.get(swarm, now) for swarm in self._context.neighbours()}

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.queen and link.swarm in self._last_heard:
            self._last_heard[link.swarm] = link.silent_since if link.missed else now

    def unheard_since(self, swarm: SwarmId, now: Instant) -> Instant | None:
        """Return the time at which a member went silent, if it has been silent for long enough to be suspected.

        Otherwise return None. This method sends no probes.
        """
        link = self._context.links.of_swarm(swarm)
        if link is not None:
            missed = link.missed + link.missed_elsewhere
            return link.silent_since if missed >= self._context.config.profile.missed_probes else None
        since = self._last_heard.get(swarm)
        return since if since is not None and now - since >= self.patience else None

    def reset(self, now: Instant) -> None:
        """Reset the recorded silence of all members, and this node's measured event loop lag."""
        self._silent_since, self._next, self.lag = {}, now, 0

    @property
    def next_look(self) -> Instant:
        return self._next

    def silence(self, swarm: SwarmId, now: Instant) -> int:
        """Return the microseconds since a swarm stopped responding, or 0 if it is responding."""
        since = self._silent_since.get(swarm)
        return 0 if since is None else max(0, now - since)

    def silent(self, now: Instant) -> list[SwarmId]:
        """Return the swarms that have missed a probe."""
        return [swarm for swarm in self._silent_since if self.watched(swarm, now)]

    def watched(self, swarm: SwarmId, now: Instant) -> bool:
        """Return True if the swarm has missed a probe."""
        return self.silence(swarm, now) >= self._context.links.timeout

    @property
    def patience(self) -> int:
        """How long a member may be silent before it is suspected, in microseconds."""
        return self._context.links.timeout * self._context.config.profile.missed_probes + self.lag

    def suspected(self, swarm: SwarmId, now: Instant) -> bool:
        """Whether the swarm has been silent for long enough to be suspected of having failed."""
        link, silence = self._context.links.of_swarm(swarm), self.silence(swarm, now)
        if link is not None and link.missed_elsewhere and link.last_heard < now - silence:
            silence += self._context.config.profile.probe
        return silence >= self.patience

    def look(self, swarms: Iterable[SwarmId], now: Instant, out: Outbox) -> None:
        """Update how long each of `swarms` has been silent, and stop tracking any other swarm."""
        self._allow_for(now - self._next)
        before, self._silent_since = self._silent_since, {}
        for swarm in swarms:
            since = self._since(swarm, before.get(swarm), now)
            if since is not None:
                self._silent_since[swarm] = since
        silent = self.silent(now)
        many = len(silent) > self._context.config.probed_links
        self.linking = many and self._context.links.linking(now)
        for swarm in () if self.linking or self._context.backup() is not None else silent:
            self._ask_others(swarm, now, out, many=many)
        self._asked = {swarm: peers for swarm, peers in self._asked.items() if swarm in self._silent_since}
        period = self._context.config.profile.probe
        lately = now - 2 * self.patience
        urgent = not many and any(lately <= since <= now for since in self._silent_since.values())
        if is_large(self._context) and not urgent:
            soon = now + self._context.links.timeout // LOOKS if self._context.links.slow else now
            self._next = (soon // period + 1) * period  # the runtime wakes at whole seconds anyway
        else:
            self._next = now + period // LOOKS

    def heed(self, swarm: SwarmId, now: Instant) -> None:
        """Probe `swarm` now, because another node has accused it."""
        link = self._context.links.of_swarm(swarm)
        if link is not None:
            self._context.links.ask(link.peer, now + 1)  # the pings of this moment may have been sent already
        else:
            self._silent_since[swarm] = min(now, self._silent_since.get(swarm, now))

    def _allow_for(self, late: int) -> None:
        """Subtract this node's own event loop delay, `late`, from the time that each member has been silent."""
        late = late if late > self._context.config.profile.probe // LOOKS else 0
        self.lag = max(self.lag // 2, late)
        if late:
            self._silent_since = {swarm: since + late for swarm, since in self._silent_since.items()}

    def _since(self, swarm: SwarmId, before: Instant | None, now: Instant) -> Instant | None:
        """Return the time at which `swarm` went silent, based on its link. Return None if the swarm is responding."""
        link = self._context.links.of_swarm(swarm)
        if link is not None:
            if link.ping_sent is None:
                return None
            return max(link.ping_sent if before is None else before, link.last_heard)
        if before is None and (swarm in self._context.neighbours() or swarm == self._context.me.swarm):
            return now
        return before

    # probing through others

    def _ask_others(self, swarm: SwarmId, now: Instant, out: Outbox, *, many: bool) -> None:
        """Ask other peers to probe `swarm`, with backoff once it has been silent for a long time.

        `many` is true if many members are silent. In that case, backoff always applies, and only one peer is asked.
        """
        config, timeout = self._context.config, self._context.links.timeout
        asked, silence = max(self._asked.get(swarm, {}).values(), default=None), self.silence(swarm, now)
        rarely = many or silence > LONG_SILENCE * timeout
        pause = min(silence // 2, max(LONGEST_PAUSE * timeout, self._ration())) if rarely else 0
        if asked is not None and now < asked + max(timeout, pause):
            return
        able = [link for link in self._context.links.members() if link.swarm != swarm and link.ping_sent is None]
        for link in self._context.rng.sample(able, 1 if many else config.indirect_probes):
            self._asked.setdefault(swarm, {})[link.peer] = now
            out.send(link.peer, Channel.PRIORITY, MessageType.PROBE_REQUEST, ProbeRequest(swarm=swarm))

    def _ration(self) -> int:
        """Return how long one round of indirect probes of all silent members takes under the rate limit.

        Return 0 if so few members are silent that the rate limit does not apply.
        """
        silent, config = len(self._silent_since), self._context.config
        return silent * config.profile.probe // ASKS_PER_PERIOD if silent > config.probed_links else 0

    def on_request(self, link: Link, request: ProbeRequest, now: Instant) -> None:
        """Ping a member on behalf of the peer on `link`, and record that this peer is waiting for the result.

        The request is ignored if this node is not connected to that member.
        """
        swarm = SwarmId(request.swarm)
        target = self._context.links.of_swarm(swarm)
        if target is None or link.swarm is None or not link.queen or target is link:
            return
        requesters = self._requesters.setdefault(swarm, {})
        if len(requesters) < MAX_REQUESTERS:
            requesters[link.swarm] = None
        self._context.links.ask(target.peer, now)

    def on_pong(self, link: Link, out: Outbox) -> None:
        """Report a member's PONG to the peers that requested an indirect probe of it."""
        if not self._requesters or link.swarm is None or not link.queen:
            return
        report = ProbeReport(swarm=link.swarm)
        for requester in self._requesters.pop(link.swarm, ()):
            other = self._context.links.of_swarm(requester)
            if other is not None:
                out.send(other.peer, Channel.PRIORITY, MessageType.PROBE_REPORT, report)

    def on_report(self, report: ProbeReport, sender: Link) -> None:
        """Handle a peer's report that an indirect probe succeeded: the silent member responded to that peer.

        The member's silence is then counted from the time at which this node requested the probe. If probes are
        rate-limited, it is counted from the time at which the next probe is due.

        An unsolicited report is ignored, because a single Byzantine peer could otherwise hide every failure.
        """
        swarm = SwarmId(report.swarm)
        since = self._silent_since.get(swarm)
        asked = self._asked.get(swarm, {}).get(sender.peer)
        if since is not None and asked is not None:
            self._silent_since[swarm] = max(since, asked + self._ration())
            if link := self._context.links.of_swarm(swarm):
                link.missed_elsewhere = False
