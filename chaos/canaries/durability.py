"""Injected durability bugs: sending before persisting, skipping writes, or ignoring a damaged journal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from chaos.canaries.catalog import canary
from chaos.simulator.rules import Rules
from mesh.protocol.effects import Effect
from mesh.protocol.group_commit import Commit
from mesh.storage.store import Doubt, Recovered


@canary("send-before-persist", "messages are sent before their records are durable")
class SendBeforePersist(Rules):
    """Injected bug: a node releases effects, such as messages, before writing the records they depend on."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=None, records=(), rest=commit.rest)
            yield Commit(compact=commit.compact, records=commit.records, rest=())


@canary("unwritten-records", "records are reported as durable, but never written")
class UnwrittenRecords(Rules):
    """Injected bug: a node never writes its records to disk."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=commit.compact, records=(), rest=commit.rest)


@canary("torn-tail-accepted", "a damaged journal is treated as complete")
class TornTailAccepted(Rules):
    """Injected bug: a node treats a damaged journal as complete, and never refetches the lost records."""

    def opened(self, found: Recovered) -> Recovered:
        return replace(found, clean=True, cut=False, doubt=Doubt.NONE)
