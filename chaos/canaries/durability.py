"""Injected durability bugs: sending before persisting, skipping writes, or ignoring a damaged journal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from chaos.simulator.rules import Rules
from mesh.protocol.effects import Effect
from mesh.protocol.group_commit import Commit
from mesh.storage.store import Doubt, Recovered


class SendBeforePersist(Rules):
    """Injected bug: a node releases effects, such as messages, before writing the records they depend on."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=None, records=(), rest=commit.rest)
            yield Commit(compact=commit.compact, records=commit.records, rest=())


class UnwrittenRecords(Rules):
    """Injected bug: a node never writes its records to disk."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=commit.compact, records=(), rest=commit.rest)


class TornTailAccepted(Rules):
    """Injected bug: a node treats a damaged journal as complete, and never refetches the lost records."""

    def opened(self, found: Recovered) -> Recovered:
        return replace(found, clean=True, cut=False, doubt=Doubt.NONE)
