"""Injected durability bugs: sending before persisting, skipping writes, or ignoring a damaged journal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from chaos.simulator.rules import Rules
from mesh.protocol.effects import Effect
from mesh.protocol.group_commit import Commit
from mesh.storage.store import Doubt, Recovered


class SendBeforePersist(Rules):
    """Every effect is released before the records of its commit are written."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=None, records=(), rest=commit.rest)
            yield Commit(compact=commit.compact, records=commit.records, rest=())


class UnwrittenRecords(Rules):
    """Records are never written."""

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            yield Commit(compact=commit.compact, records=(), rest=commit.rest)


class TornTailAccepted(Rules):
    """A damaged journal is treated as complete, so the node does not fetch the lost records from its peers."""

    def opened(self, found: Recovered) -> Recovered:
        return replace(found, clean=True, cut=False, doubt=Doubt.NONE)
