"""The borrower's input to one run's coding agent: settings, messages, replies, attachments and personal files.

A run may use several processes in turn. Each new process receives all messages again, and the adapter skips the
messages that are already in the agent's history.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from lending.agents.context import AgentContext
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import (
    Ability,
    Reply,
    RunTask,
    SteeringMessage,
    TellRun,
    abilities_of,
    efforts_of,
    models_of,
)
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.personal import receiving
from zenmesh.coding.personal.places import DIRECTORY as PERSONAL
from zenmesh.coding.personal.places import links_of
from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import Places

MAX_ATTACHED = 256 << 20  # the maximum total size of a run's attachments, in bytes
_DIRECTORY = "attached"  # beside the sockets, where the agent cannot write


class BorrowerInput:
    """Collects the borrower's input for one run, and forwards it to the agent."""

    def __init__(self, order: RunTask, context: AgentContext) -> None:
        self.heard: list[str] = []  # the IDs of the messages and replies that the agent has received
        self.planning = order.plan  # the turn began in plan mode, and no plan is approved
        # The adapter reports whether the repository requires plan mode.
        self.knows_mode = not context.pool.coding_agent
        self.rejected = False  # the last plan was rejected; an agent may also plan without being asked
        self.members: dict[str, object] = {}  # the extra fields of the `task` line for the adapter
        self._order, self._context = order, context
        self._attended = order.attended
        self._words = {words.id: words for words in order.words}
        self._replied: set[str] = set()
        self._due: deque[SteeringMessage | Reply | bool] = (
            deque()
        )  # updates that the current process has not received yet
        self._sizes: dict[bytes, int] = {}  # the size of each attachment, by root

    @property
    def refusal(self) -> str:
        """The reason why this pool cannot support the order's options, or "" if it can."""
        order, pool = self._order, self._context.pool
        asked = {Ability.PLAN: order.plan, Ability.MODEL: order.model, Ability.EFFORT: order.effort}
        for ability, given in asked.items():
            if given and ability not in abilities_of(pool):
                return f"agents of type {pool.type} do not support --{ability}"
        if order.attachments and not pool.coding_agent:
            return f"agents of type {pool.type} do not accept attachments"
        for name, chosen, lent in ("model", order.model, models_of(pool)), ("effort", order.effort, efforts_of(pool)):
            if chosen and lent and chosen not in lent:
                return f"the {name} {chosen} is not available; choose {' or '.join(lent)}"
        return ""

    @property
    def has_undelivered_messages(self) -> bool:
        """Whether the borrower has sent a message that the agent has not received."""
        return any(id_ not in self.heard for id_ in self._words)

    def tell(self, order: TellRun) -> None:
        """Apply an update from the borrower. This is idempotent."""
        if order.words is not None and order.words.id not in self._words:
            self._words[order.words.id] = order.words
            self._due.append(order.words)
        if order.reply is not None and order.reply.id not in self._replied:
            self._replied.add(order.reply.id)
            self._due.append(order.reply)
        if order.attended not in (None, self._attended):
            self._attended = not self._attended
            self._due.append(self._attended)
        self._context.changes.notify()

    def hear(self, id_: str) -> None:
        """Record that the agent has received the message or reply with this ID."""
        if (id_ in self._words or id_ in self._replied) and id_ not in self.heard:
            self.heard.append(id_)

    async def prepare(self, tell: Callable[[str], None] = lambda sentence: None) -> None:
        """Prepare the borrower's input for the agent's next process. Raises OSError and ZenmeshError.

        This unpacks the attachments and the borrower's personal files. It also builds `self.members`, a dict of extra
        JSON fields for the message that sends the task to the agent.
        """
        order, attended, all_words = self._order, self._attended, list(self._words.values())
        self._due.clear()
        self.members = {
            "model": order.model,
            "effort": order.effort,
            "plan": order.plan,
            "options": order.options,
            "attended": attended,
            "attachments": await self._unpacked(order.attachments),
            "words": [await self._with_files(words) for words in all_words],
            "unheard": [await self._with_files(words) for words in order.chat.unheard],
            "answer": self._answer_to_check() if order.chat.checks == "only" else "",
            **await in_thread(self._personal, tell),
        }

    async def forward(self, say: Callable[..., None], is_over: Callable[[], object]) -> None:
        """Forward the borrower's updates that arrived after `prepare`, in order, until `is_over` returns True.

        Raises OSError and ZenmeshError.
        """
        while True:
            await self._context.changes.until(lambda: self._due or is_over())
            if is_over():
                return
            match self._due.popleft():
                case SteeringMessage() as words:
                    say(words=await self._with_files(words))
                case Reply() as reply:
                    say(reply=msgspec.structs.asdict(reply))
                case attended:
                    say(attended=attended)

    def _answer_to_check(self) -> str:
        if self._order.project and self._order.project.check:
            return "The check ran on the agent's work, including your edits."
        return "This project has no check. Run `zenmesh project init` to get a suggested one."

    def _personal(self, tell: Callable[[str], None]) -> dict[str, object]:
        """Write the borrower's personal files to the socket directory.

        Return the files' version, and the symlinks to create in the agent's home.
        """
        context, root = self._context, self._order.personal
        places = PRESETS[context.pool.preset].personal if context.pool.preset else Places()
        directory = context.workspace.sockets / PERSONAL
        if root is not None and not directory.exists():
            context.host.trash.take(new := directory.with_suffix(".new"))
            receiving.write(root, context.host.chunks, new, places, tell)
            new.rename(directory)
        links = {place: target for place, target in links_of(places).items() if not place.startswith("/")}
        return {"personal": (root or b"").hex(), "links": links}

    async def _with_files(self, words: SteeringMessage) -> dict[str, object]:
        return msgspec.structs.asdict(words) | {"attachments": await self._unpacked(words.attachments)}

    async def _unpacked(self, roots: Iterable[bytes]) -> list[str]:
        """Unpack the attachments in `roots`, and return their paths relative to the socket directory."""
        names = {root: f"{_DIRECTORY}/{root.hex()[:32]}" for root in roots}
        for root, name in names.items():
            await in_thread(self._unpack, root, self._context.workspace.sockets / name)
        return list(names.values())

    def _unpack(self, root: bytes, directory: Path) -> None:
        host = self._context.host
        self._sizes[root] = files.size_of(root, host.chunks)
        if sum(self._sizes.values()) > MAX_ATTACHED:
            raise ZenmeshError(f"the attached files exceed the limit of {MAX_ATTACHED >> 20} MiB")
        if not directory.exists():
            directory.parent.mkdir(exist_ok=True)
            host.trash.take(new := directory.with_suffix(".new"))
            files.restore(root, host.chunks, new)
            new.rename(directory)
