"""Code shared by `project/ask` and `project/request`, which send text to a project from a task or a client."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import Key, TaskState, TaskSubmit, Wait
from lending.protocol.common.task_events import escaped
from lending.protocol.directory.projects import OfferedProject
from mesh.protocol.commands import FailureKind, ServiceOperation, at_most
from wire.ids import sha256

MAX_WORDS = 4000  # characters; limited so that an event can show the whole text


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectCall(ServiceOperation):
    """The fields shared by all calls to a project.

    A call from a task needs only `project`, `text` and `wait_s`, because it uses the task's own conversation and
    limits.
    """

    project: Key
    """The project's name, such as `alice/api` or `api`."""
    text: Annotated[str, at_most(MAX_WORDS)]
    """The question or change request."""
    wait_s: Wait = 30
    """How long to wait for the answer or approval, in seconds."""
    conversation: Key = "default"
    """A name of your choice. Calls with the same name belong to the same conversation.

    A conversation named `NAME#session:SUFFIX` has its own questions, but shares its change requests with the
    conversation `NAME`."""
    max_tokens: Annotated[int, Meta(ge=1, le=10**12)] | None = None
    """The maximum number of model tokens that the task may use."""
    max_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    """The maximum model cost for the task, in US dollars."""
    conversation_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    """The maximum model cost for all of this conversation's turns with the project, in US dollars."""


@dataclass(frozen=True, slots=True)
class ResolvedProjectCall:
    """A call to a project, together with its caller and the resolved project."""

    call: ProjectCall
    requester: Task | None  # None: the user's own client
    project: OfferedProject

    @property
    def text(self) -> str:
        return escaped(self.call.text.strip())

    @property
    def quoted(self) -> str:
        return "".join(f"\n> {line}" for line in self.text.splitlines())

    @property
    def key(self) -> str:
        """A key that identifies the pair of calling conversation and project."""
        return self._key_for(self.call.conversation)

    @property
    def request_key(self) -> str:
        """The task key of the change requests from the caller's conversation to the project."""
        return f"request-{self._key_for(self.call.conversation.partition('#session:')[0])}"

    def _key_for(self, conversation: str) -> str:
        requester = self.requester
        caller = f"client/{conversation}" if requester is None else requester.conversation or requester.id
        return sha256(f"{caller}\0{self.project.identity}".encode())[:16].hex()

    def check(self, offers: ReceivedOffers) -> None:
        """Raise Refused if this text cannot be sent to the project now, regardless of permissions."""
        if not self.text:
            raise Refused(FailureKind.USAGE, "the text must not be empty")
        if self.requester is not None and self.requester.state is not TaskState.RUNNING:
            raise Refused(FailureKind.REJECTED, "this attempt of the task has ended")
        if blocked := offers.why_distrusted(self.project.swarm):
            raise Refused(FailureKind.REJECTED, f"{blocked}, so no questions or requests are sent to its projects")

    def options(self) -> TaskSubmit:
        """Return the options for a task that sends this text to the project.

        If the caller is a task, its own limits later override the limits in these options.
        """
        return TaskSubmit(
            type=self.project.type,
            swarm=self.project.owner,
            despite_block=(),
            data=self.text.encode(),
            max_tokens=self.call.max_tokens,
            max_usd=self.call.max_usd,
            conversation_usd=None if self.requester else self.call.conversation_usd,
        )
