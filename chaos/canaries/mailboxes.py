"""An injected bug that makes a task receive a message twice."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.mailbox.records import Message
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.records.task import Task


class MessageKeyForgotten(Rules):
    """Injected bug: the keys of messages are only in memory, so a repetition after a restart is stored again."""

    def booted(self, process: Running) -> None:
        def find(mailboxes: Mailboxes, task: Task, name: str, position: int) -> Message | None:
            message = Mailboxes.find(mailboxes, task, name, position)
            return message and message._replace(key="")

        plant(process.node.services.find(Mailboxes).find, find)
