"""The `zenmesh relay` process: runs the relay server and its metrics endpoint until it receives a signal."""

from __future__ import annotations

import logging
import signal
from collections.abc import Callable

import trio

from bootstrap.daemon.open_files import raise_limit
from bootstrap.daemon.systemd import notify
from mesh.api.metrics import Metrics
from mesh.api.server import serve_metrics
from mesh.runtime.allocator import keep_trimming, one_arena, release_free_memory
from mesh.runtime.relay_server.server import RelayConfig, RelayServer, open_relay
from mesh.runtime.reporting import configure_logging
from wire.errors import ZenmeshError

_SPARE_FILES = 256  # descriptors for unadmitted peers, dial-back tests and metrics clients

Started = Callable[[RelayServer, list[str]], None]  # called with the addresses of the metrics endpoint


def run_relay(config: RelayConfig, seed: bytes, metrics: str | None, started: Started) -> None:
    """Run a relay until it is stopped. Raises ConfigError or Busy if it cannot listen."""
    configure_logging("text", logging.INFO)
    one_arena()
    raise_limit(2 * config.max_nodes + _SPARE_FILES, "--max-nodes")
    try:
        trio.run(_serve, config, seed, metrics, started)
    except BaseExceptionGroup as group:
        error: BaseException = group.subgroup(ZenmeshError) or group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        raise error from None


async def _serve(config: RelayConfig, seed: bytes, metrics: str | None, started: Started) -> None:
    ignored = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN  # by nohup
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *([] if ignored else [signal.SIGHUP])) as signals:
        async with open_relay(config, seed) as relay, trio.open_nursery() as nursery:
            scraped = await nursery.start(serve_metrics, lambda: _metrics(relay), metrics) if metrics else []
            nursery.start_soon(keep_trimming)
            started(relay, scraped)
            release_free_memory()
            notify("READY=1")
            await anext(signals)
            nursery.cancel_scope.cancel()


def _metrics(relay: RelayServer) -> Metrics:
    return Metrics(
        counters={f"relay_{name}": count for name, count in relay.stats.items()},
        gauges={f"relay_{name}": value for name, value in relay.gauges().items()},
    )
