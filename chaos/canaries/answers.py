"""An injected bug that makes a borrower lose the answer to a question."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.questions.service import DurableQuestions
from lending.protocol.borrower.records.task import Answerer
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class AnswerNotPersisted(Rules):
    """Injected bug: an answer is acknowledged while it is only in memory, so a crash loses it."""

    def booted(self, process: Running) -> None:
        def settle(
            questions: DurableQuestions,
            question: AskedQuestion,
            value: bytes | None,
            now: Instant,
            out: Outbox,
            answerer: Answerer | None = None,
            hints: str = "",
        ) -> bytes | None:
            questions._store.commit(now, out)
            before = len(out.effects)
            stored = DurableQuestions._settle(questions, question, value, now, out, answerer, hints)
            del out.effects[before:]
            return stored

        plant(process.node.services.find(DurableQuestions)._settle, settle)
