"""Displays a conversation's turns as they arrive, regardless of which client sent them.

The node stores the whole conversation. The follower only tracks how far it has read.
"""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from rich.text import Text

from frontends.coding.chat.drawing import BLANK, Marked, note, plain, prompt
from frontends.coding.chat.markdown import Markdown
from frontends.coding.chat.patches import show_patch
from frontends.coding.chat.questions import ask
from frontends.coding.chat.slash import escape_as_message
from frontends.coding.chat.transcript import Transcript
from frontends.coding.chat.view import View
from frontends.text.turns import answered_text, has_decision, request_lines, review_lines
from zenmesh import Busy, Client, Conversation, NotMember, NotRunning, Task, ZenmeshError
from zenmesh.client.async_client import in_thread
from zenmesh.client.submission import is_rewind
from zenmesh.coding.conversation.conversation import has_own_check
from zenmesh.coding.conversation.requested import OPEN, RequestWatch, progress_of, stage_of

if TYPE_CHECKING:
    from zenmesh.files import Change
    from zenmesh.results import TaskEvent, TaskInfo, Turn

LOOK_S = 1.0  # polling interval for turns from other clients, and for a node that is down
EARLIER_TURNS = 10  # maximum number of earlier turns shown on resume
CHANGES = 8  # maximum number of changed files listed at the end of a turn
CHECK_LINES = 20

_LETTERS = {"added": ("A", "green"), "deleted": ("D", "red"), "renamed": ("R", "cyan"), "conflict": ("C", "red")}


class Follower:
    """Displays the turns of one conversation as they happen, until it is cancelled."""

    def __init__(self, view: View, client: Client, conversation: Conversation) -> None:
        self._view, self._client, self._conversation = view, client, conversation
        self.turn: TaskInfo | None = None  # the current or the last turn
        self.transcript: Transcript | None = None  # while that turn is read
        self.sent: list[tuple[str, str]] = []  # (ID, prompt) of turns that were sent but are not shown yet
        self.changes: list[Change] = []  # the changes that are not applied
        self._named: list[Change] = []  # the changes that were listed at the end of the last turn
        self.offline = False
        self.saves_since: float | None = None  # set while the agent of an interrupted turn is saving its work
        self.compares_since: list[float] = []  # start time of each running comparison with the user's files
        self._spent: dict[str, tuple[int, float | None]] = {}  # tokens and dollars, by turn
        # What ended turns have cost since the chat read them, for example through a draft or a revision.
        self._spent_later: tuple[int, float | None] = 0, None
        self._seq = 0
        self._in_review: str | None = None  # the turn whose change is awaiting the project owner's review
        self._review_shown = "", 0  # the progress of that turn when it was last shown
        self._asked: tuple[str, asyncio.Task[None]] | None = None
        self._news = asyncio.Event()
        self._resumes = conversation.id is not None

    @property
    def runs(self) -> bool:
        """True if a turn is queued or running, according to the latest state that the chat has received."""
        return bool(self.sent) or (self.turn is not None and not self.turn["ended_ms"])

    def spent(self) -> tuple[int, float | None]:
        """Return the total number of tokens across all turns, and their cost in dollars if it is known."""
        return _total([*self._spent.values(), self._spent_later])

    def expect(self, task: Task, text: str) -> None:
        """Record that the user's message was sent to `task`, and poll for updates immediately."""
        if task.id not in self._spent and all(task.id != id_ for id_, _ in self.sent):
            self.sent.append((task.id, text))
        elif self.turn is not None and self.turn["id"] == task.id and not self.turn["ended_ms"]:
            self.turn = max(self.turn, task.info, key=lambda row: row["revision"])
        self._news.set()

    async def run(self) -> None:
        """Show each turn as it happens. If the node is down, wait for it to come back."""
        requests = asyncio.create_task(self._follow_requests())
        try:
            while True:
                self._news.clear()
                pause: float | None = LOOK_S
                try:
                    await self._catch_up()
                except (NotRunning, Busy, NotMember):  # a node that switches federations restarts as a non-member
                    self.offline = True
                    self._view.screen.refresh()
                except Exception as error:  # a retry would fail again, so wait for the user's next message
                    self.offline = False
                    self._view.fail(error)
                    self.transcript, self.turn, self.sent, self._resumes, pause = None, None, [], True, None
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._news.wait(), pause)
        finally:
            requests.cancel()
            self._stop_asking()

    async def _follow_requests(self) -> None:
        """Show status updates for the agent's change requests to other projects, even while a turn is running."""
        watch, seen, is_old = RequestWatch(self._client), None, self._resumes
        while True:
            await asyncio.sleep(LOOK_S)
            if (turn := self.turn) is None or (seen == (turn["id"], turn.get("requests")) and not watch.has_open):
                continue
            with suppress(ZenmeshError):  # `run` reports a node that is down
                for row in await in_thread(partial(watch.news, turn["id"])):
                    await self._show_request(row, is_news=not is_old)
                seen, is_old = (turn["id"], turn.get("requests")), False

    async def _show_request(self, turn: TaskInfo, *, is_news: bool) -> None:
        view, short, state = self._view, turn["id"][:8], stage_of(turn)
        view.print(
            BLANK, Marked("◆ ", plain("\n".join(request_lines(turn))), "green" if state == "accepted" else "yellow")
        )
        if has_decision(turn) and is_news:
            view.print(*show_patch(await in_thread(lambda: self._client.task(turn["id"]).diff()), task=short))
        elif has_decision(turn):
            view.print(note(f"Run `zenmesh task diff {short}` to see the change"))
        if is_news and state not in OPEN and not turn.get("next_turn"):
            view.print(BLANK, note("The agent will receive this with your next message"))

    async def look_at_changes(self) -> None:
        """Refresh the list of unapplied changes. Errors are ignored, because `/diff` reports them."""
        self.compares_since.append(began := time.time())
        try:
            self.changes = await in_thread(self._conversation.changes)
        except ZenmeshError:
            self.changes = []
        finally:
            self.compares_since.remove(began)
        if not self.changes:
            self._named = []
        self._view.screen.refresh()

    async def _catch_up(self) -> None:
        if self._conversation.id is None:
            return
        if self.turn is not None and self.transcript is not None:
            await self._read(self.turn["id"], self.transcript)
        while turns := await self._poll_turns():
            for turn in turns:
                self._note_cost(turn)
            if self._resumes:
                *earlier, last = turns
                self._show_earlier(earlier)
                turns, self._resumes = [last], False
            for turn in turns:
                self.sent = [one for one in self.sent if one[0] != turn["id"]]
                self._show_prompt(turn)
                self.turn, self.transcript, self._seq = turn, Transcript(), 0
                await self._read(turn["id"], self.transcript)

    async def _poll_turns(self) -> list[Turn]:
        """Fetch and return the conversation's new turns.

        If an earlier turn's change is under review, any new review decision is displayed first. The order matters
        because the decision may have started one of the new turns.
        """
        turns = await self._later_turns()
        if (asked := self._in_review) is not None:
            turn = await in_thread(lambda: self._client.task(asked).info)
            if progress_of(turn) != self._review_shown:
                self._show_review(turn)
        return turns

    def _show_review(self, turn: TaskInfo) -> None:
        if (review := turn.get("review")) and (lines := review_lines(turn)):
            self._in_review = turn["id"] if stage_of(turn) in OPEN else None
            self._review_shown = progress_of(turn)
            colour = "green" if review["state"] == "accepted" else "yellow"
            self._view.print(BLANK, Marked("◆ ", plain("\n".join(lines)), colour))

    async def _later_turns(self) -> list[Turn]:
        fields = {"conversation": self._conversation.id} | ({"after": self.turn["id"]} if self.turn else {})
        found, spent = await in_thread(lambda: self._client.call("conversation/show", fields)), self.spent()
        turns: list[Turn] = found["turns"]
        if turns and self._resumes:  # every turn is about to be counted with its current cost
            self._spent_later = 0, None
        elif not turns and (usage := found.get("usage")) and (cost := found.get("cost")):
            tokens, usd = _total(list(self._spent.values()))
            later_usd = None if cost["usd"] is None else cost["usd"] - (usd or 0)
            self._spent_later = usage["input_tokens"] + usage["output_tokens"] - tokens, later_usd
        if self.offline or self.spent() != spent:
            self.offline = False
            self._view.screen.refresh()
        return turns

    def _show_earlier(self, turns: list[Turn]) -> None:
        if (hidden := len(turns) - EARLIER_TURNS) > 0:
            self._view.tell(
                f"… {hidden:,} earlier turns: run `zenmesh conversation show {turns[0]['id'][:8]}` to see them"
            )
        for turn in turns[-EARLIER_TURNS:]:
            self._show_prompt(turn)
            self._show_end(turn, with_result=True, ran=has_own_check(turn))

    def _show_prompt(self, turn: Turn) -> None:
        if not is_rewind(turn):
            self._view.print(BLANK, prompt(turn["prompt"]))

    async def _read(self, id_: str, transcript: Transcript) -> None:
        soon, after = self._view.soon, self._seq

        def read() -> Task:
            task = self._client.task(id_)
            for event in task.typed_events(
                after=after, attached=True, on_change=lambda row: soon(changed, task, row)
            ):
                soon(take, event)
            return task

        def changed(task: Task, row: TaskInfo) -> None:
            if self.transcript is transcript:
                self._changed(task, row)

        def take(event: TaskEvent) -> None:
            if self.transcript is transcript:
                self._seq = event["seq"]
                if event["kind"] == "cost":
                    self._spent[id_] = event["input_tokens"] + event["output_tokens"], event["usd"]
                self._view.print(*transcript.take(event))

        task = await in_thread(read)
        is_done = task.info["state"] == "DONE"
        self._view.print(*transcript.close(), *(transcript.mark_messages_read() if is_done else ()))
        self.transcript = None
        self._changed(task, task.info)
        self._note_cost(task.info)
        self._show_end(
            task.info, with_result=not (transcript.has_words or transcript.open_plan), ran=transcript.has_check
        )
        is_kept = task.info.get("repo") and task.info["summary"] != "/check"
        if is_kept and not (is_done or transcript.has_begun or transcript.has_check):
            self._view.tell(
                "This prompt will be resent with your next message, so you can simply type “try again”. Use /rewind"
                " to discard the prompt"
            )
        if not is_done and (lost := transcript.unread(task.info)):
            self._view.give_back(escape_as_message("\n".join(lost)))  # another client may have sent them
            self._view.tell("The agent may not have read your last message. Press Enter to resend it")
        if is_done and task.info.get("plan"):  # approving or rejecting the plan then begins the next turn
            self._put(task, transcript.open_plan)
        self.saves_since = time.time() if task.info.get("checkpoint_due") else None
        try:
            await self.look_at_changes()
        finally:
            self.saves_since = None
        if self.changes != self._named and not (self.sent or self._view.activity):  # not if the user is already busy
            self._named = self.changes
            self._view.print(BLANK, *change_rows(self.changes, CHANGES))
            self._view.print(note("Use /diff to view the changes, or /apply to apply them"))

    def _changed(self, task: Task, row: TaskInfo) -> None:
        self.turn, self.offline = row, False
        self._put(task, row.get("question"))

    def _put(self, task: Task, question: TaskEvent | None) -> None:
        if self._asked is None or question is None or self._asked[0] != question["id"]:
            self._stop_asking()
            if question is not None:
                self._asked = question["id"], asyncio.create_task(self._ask(task, question))
        self._view.screen.refresh()

    async def _ask(self, task: Task, question: TaskEvent) -> None:
        """Show the agent's question to the user, and ask again until the node accepts the answer.

        This coroutine is cancelled if the question is closed while it is waiting.
        """
        while True:
            try:
                await ask(self._view, task, question)
                break
            except ZenmeshError as error:
                self._view.fail(error)
        self._news.set()

    def _stop_asking(self) -> None:
        if self._asked is not None:
            self._asked[1].cancel()
            self._asked = None

    def _note_cost(self, turn: TaskInfo) -> None:
        usage, cost = turn.get("usage"), turn.get("cost")
        if usage and cost:
            self._spent[turn["id"]] = usage["input_tokens"] + usage["output_tokens"], cost["usd"]
        self._spent.setdefault(turn["id"], (0, None))

    def _show_end(self, turn: TaskInfo, *, with_result: bool, ran: bool = True) -> None:
        """Show a finished turn's outcome: its result, its check, its review and any error.

        Pass `ran=False` to omit the "passed" line for a check that was skipped. A check is skipped if it has already
        passed on the same files.
        """
        view, result, check = self._view, turn["result"], turn.get("check")
        if is_rewind(turn):  # the result comes from the node, and the check from an earlier turn
            view.tell(str(result))
            return
        if with_result and result not in (None, ""):
            view.print(
                BLANK, Marked("● ", Markdown(result) if isinstance(result, str) else plain(json.dumps(result)))
            )
        if check and check["status"] == "failed" and check["output"].strip():
            view.tell("\n".join(check["output"].strip("\n").split("\n")[-CHECK_LINES:]), "")
        elif ran and check and check["status"] == "passed":
            view.print(BLANK, Marked("✔ ", plain(f"{check['command']} passed"), "green"))
        elif turn.get("read_only") and turn["state"] == "DONE":
            view.tell(answered_text(turn))
        self._show_review(turn)
        if turn["state"] == "FAILED":
            view.print(BLANK, Marked("✘ ", plain(f"The turn failed: {turn['error']}", "red"), "red"))
        elif turn["state"] == "CANCELLED":
            view.print(
                BLANK, Marked("■ ", plain("Interrupted. Tell the agent what to do instead.", "yellow"), "yellow")
            )


def change_rows(changes: list[Change], most: int) -> list[Marked]:
    """Return one line per changed file, with a status letter as in `git status`.

    `most` limits the number of lines.
    """
    rows = []
    for change in changes[:most]:
        letter, style = _LETTERS.get(change.status, ("M", "yellow"))
        before = f"{change.old_path} → " if change.old_path else ""
        rows.append(Marked(f"  {letter} ", Text.assemble(plain(f"{before}{change.path}".replace("\n", "?"))), style))
    return rows + [note(f"… {len(changes) - most:,} more files")] * (len(changes) > most)


def _total(amounts: list[tuple[int, float | None]]) -> tuple[int, float | None]:
    """Sum a list of `(tokens, cost in dollars)` pairs. The total cost is None if none of the costs is known."""
    dollars = [usd for _, usd in amounts if usd is not None]
    return sum(tokens for tokens, _ in amounts), sum(dollars) if dollars else None
