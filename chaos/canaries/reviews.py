"""Injected bugs that break the guarantees of reviews."""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from mesh.protocol.outbox import Outbox
from mesh.protocol.work.borrower.task import Task
from mesh.protocol.work.lender.project.review import Review
from mesh.protocol.work.lender.project.reviews import Reviews
from mesh.protocol.work.messages import ReviewState
from mesh.protocol.work.plans.dependencies import Dependencies

if TYPE_CHECKING:
    from chaos.simulator.host import Running


class SentBackCounts(Rules):
    """Injected bug: a step starts even if the change that it depends on was only sent back for revision."""

    def booted(self, process: Running) -> None:
        def outcomes(dependencies: Dependencies, task: Task) -> list[Task]:
            turns = Dependencies._outcomes(dependencies, task)
            return [dependencies._store.get(id_) or turn for id_, turn in zip(task.after, turns, strict=True)]

        plant(process.node.services.find(Dependencies)._outcomes, outcomes)


class BranchBeforeRecord(Rules):
    """Injected bug: a project owner's node creates the git branch before it has persisted the review's acceptance."""

    def booted(self, process: Running) -> None:
        def save(reviews: Reviews, review: Review, out: Outbox) -> None:
            Reviews._save(reviews, review, Outbox() if review.state is ReviewState.ACCEPTING else out)

        plant(process.node.services.find(Reviews)._save, save)
