"""Resolves the names in multiaddrs: host names, and `/dnsaddr/host` addresses.

`/dnsaddr/host` stands for the multiaddrs in the TXT records of `_dnsaddr.host`. As in libp2p's dnsaddr specification,
each record is `dnsaddr=<multiaddr>`, and may refer to another dnsaddr. These records are resolved with dnspython,
which blocks, so it runs in a thread with a timeout.

Host names use the system resolver, which has no timeout option. Each lookup takes 5 s if one name server is down, and
a minute if all are down. A lookup therefore continues after the dial that started it gives up, and the next dial uses
its result. Lookups run in dedicated threads, because unresponsive name servers would soon tie up trio's shared thread
pool, which disk writes also need.
"""

from __future__ import annotations

import contextlib
import socket
from dataclasses import dataclass, field

import trio

TIMEOUT_S = 5.0
MAX_RECORDS = 64
SEARCH_S = 4.0  # how long one dial waits for a lookup
REPLACE_AFTER_S = 15.0  # a lookup still running after this long is restarted, since the network may have changed
KEPT_S = 60.0  # how long a result that no dial waited for is kept, from the start of its search
MAX_SEARCHES = 64
_PREFIX = b"dnsaddr="


@dataclass(slots=True)
class _Search:
    over: trio.Event = field(default_factory=trio.Event)
    since: float = field(default_factory=trio.current_time)
    found: list[str] | Exception = field(default_factory=list)

    def stale(self) -> bool:
        return trio.current_time() > self.since + (KEPT_S if self.over.is_set() else REPLACE_AFTER_S)


class Hosts:
    """Resolves host names to IP addresses."""

    def __init__(self) -> None:
        self._searches: dict[tuple[str, int], _Search] = {}

    async def addresses(self, host: str, family: int) -> list[str]:
        """Return the IP addresses of `host`, in the system resolver's order.

        Raises OSError if there are none or the lookup times out, and UnicodeError if the name is invalid.
        """
        search = self._search(host, family)
        with trio.move_on_after(SEARCH_S):
            await search.over.wait()
        if not search.over.is_set():
            raise socket.gaierror(socket.EAI_AGAIN, "the lookup timed out")
        if self._searches.get((host, family)) is search:
            del self._searches[host, family]
        if isinstance(search.found, Exception):
            raise search.found
        return search.found

    def _search(self, host: str, family: int) -> _Search:
        """Return the running or recently finished DNS lookup for `host`. If there is none, start one."""
        self._searches = {key: search for key, search in self._searches.items() if not search.stale()}
        if (host, family) in self._searches:
            return self._searches[host, family]
        if len(self._searches) >= MAX_SEARCHES:
            raise socket.gaierror(socket.EAI_AGAIN, "too many name lookups are running")
        search = self._searches[host, family] = _Search()
        token = trio.lowlevel.current_trio_token()

        def find() -> None:
            try:
                rows = socket.getaddrinfo(host, None, family, socket.SOCK_STREAM)
                search.found = [str(row[4][0]).partition("%")[0] for row in rows]
            except (OSError, UnicodeError) as error:
                search.found = error

        def deliver(_: object) -> None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(search.over.set)

        trio.lowlevel.start_thread_soon(find, deliver, "host name")
        return search


class Unresolved(Exception):
    """A name could not be resolved. The message explains why."""


async def resolve_dnsaddr(host: str) -> list[str]:
    """Return the multiaddrs of `/dnsaddr/host`. Raises Unresolved if no usable record is found."""
    return await trio.to_thread.run_sync(_query, host, abandon_on_cancel=True)  # type: ignore[call-arg]  # mypy loses it behind *args


def _query(host: str) -> list[str]:
    import dns.exception
    import dns.resolver

    try:
        resolver = dns.resolver.Resolver()  # reads /etc/resolv.conf, which changes with the network
        answer = resolver.resolve(f"_dnsaddr.{host}", "TXT", lifetime=TIMEOUT_S)
    except dns.exception.DNSException as error:
        raise Unresolved(f"failed to resolve /dnsaddr/{host}: {error}") from error
    texts = [b"".join(record.strings) for record in answer]
    return [text[len(_PREFIX) :].decode(errors="replace") for text in texts[:MAX_RECORDS] if text.startswith(_PREFIX)]
