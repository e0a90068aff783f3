"""The MCP tools. Their docstrings are the tool descriptions that the model reads.

Text from other swarms could prompt-inject that model. So no tool can vote, invite, lend or modify a working tree, and
only repositories under one directory can be sent.
"""

from __future__ import annotations

import json
import time
from contextlib import closing, suppress
from itertools import accumulate
from pathlib import Path
from typing import Any, Literal

from frontends.text.task_states import cleanup_text, reason_text
from zenmesh import Client, Task, UsageError, WaitTimeout, ZenmeshError
from zenmesh.client.restrictions import check_model_choice
from zenmesh.client.session import session_of
from zenmesh.client.submission import as_list
from zenmesh.codes import Code
from zenmesh.coding.conversation.conversation import next_turn
from zenmesh.coding.conversation.requested import current_requests
from zenmesh.common.consent import CONSENT, DURABLE
from zenmesh.common.quoting import MAX_BYTES, quoted
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.visible import files_of
from zenmesh.plans.plan_file import PlanFile
from zenmesh.results import PlanInfo, TaskInfo

MAX_WAIT_S = 40  # clients time out tool calls after 45 to 60 s
ANSWER_S = 300  # how long the model has to answer, since it may ask its user first
_NAMES_BYTES = 2000  # size limit for the list of files remaining after a page of a diff
_WARNINGS_BYTES = 2000
_MISSING = object()
_SCHEMAS_S = 10  # how long find_agents waits for all lenders' schemas
_SCHEMA_S = 3
_SUMMARY_CHARS = 200  # of an agent's description
_REQUEST_CHARS = 300  # of a change request's text, and of the owner's comment


class Tools:
    """Each public method is one tool."""

    def __init__(self, node: Client, root: Path) -> None:
        self._node = node
        self._root = root.resolve()
        self._last_questions: dict[str, str] = {}  # by task: the `task.ask` question that the model last saw

    def status(self) -> str:
        """Show this swarm, the members of its federation, its ten newest tasks, and its change requests."""
        status = self._node.status()
        tasks = self._node.call("task/list", {"limit": 10, "results": False})["tasks"]
        shown = _only(status, "swarm", "federation_name", "lifecycle", "work", "warnings")
        shown["tasks"] = [_only(task, "id", "type", "state", "summary") for task in tasks]
        if requests := current_requests(self._node):
            shown["requests"] = [_request_of(row) for row in requests]
        shown["members"] = [_only(member, "swarm", "project", "connected") for member in status["members"]]
        return quoted(shown)

    def find_agents(self, type: str = "", offset: int = 0) -> str:
        """List available agents with their type, swarm, free count and hourly cost. `type` filters the list.

        With `type`, `schemas` has each typed agent's full description, and the JSON Schemas of its input and result.
        An agent with `works_on` edits its lender's project, which `about` describes. Send it only text.
        You cannot use an offer whose `trusted` is false until the user runs `zenmesh trust SWARM`.
        """
        found = self._node.agents()
        own = [
            _only(agent, "swarm", "type", "state", "about", "works_on", "models", "efforts", "schema")
            for agent in found["agents"]
            if type in agent["type"]
        ]
        offers = [offer for offer in found["offers"] if type in offer["type"]]
        schemas = self._fetch_schemas([*own, *offers], in_full=bool(type))
        return quoted({"offers": offers, "own": own, **({"schemas": schemas} if schemas else {})}, max(0, offset))

    def _fetch_schemas(self, agents: list[Any], *, in_full: bool) -> list[dict[str, Any]]:
        """Return each distinct schema of these agents, or only its description's beginning."""
        lenders = {(one["type"], one["schema"]): one["swarm"] for one in agents if one.get("schema")}
        deadline, rows = time.monotonic() + _SCHEMAS_S, []
        for (type_, hash_), swarm in lenders.items():
            try:
                schema = self._node.schema(type_, to=swarm, timeout=min(_SCHEMA_S, deadline - time.monotonic()))
            except ZenmeshError as error:  # one lender must not hide the others
                rows.append({"type": type_, "hash": hash_, "error": str(error)})
                continue
            summary = {"description": schema["description"].partition("\n")[0][:_SUMMARY_CHARS]}
            details = _only(schema, "description", "input", "output") if in_full else summary
            rows.append(_only(schema, "type", "hash") | details)
        return rows

    def request_agents(
        self, type: str, count: int = 1, minutes: int = 30, swarm: str = "", budget: float | None = None
    ) -> str:
        """Reserve agents for a series of tasks, and return their leases. submit_task needs no reservation."""
        check_model_choice(session_of(self._node), [swarm] if swarm else [])
        return quoted(self._node.lease(type, count, duration_s=60 * minutes, to=swarm or None, budget=budget))

    def release_agent(self, lease: str) -> str:
        """Release an agent that request_agents reserved."""
        self._node.release(lease)
        return "The agent was released."

    def submit_task(
        self,
        type: str,
        text: str = "",
        input: Any = None,
        repo: str = "",
        swarms: tuple[str, ...] = (),
        lease: str = "",
        max_tokens: int | None = None,
        budget: float | None = None,
        max_usd: float | None = None,
        history: bool = False,
        model: str = "",
        effort: str = "",
        plan: bool = False,
        check: str = "",
        best_of: int = 1,
        other_types: tuple[str, ...] = (),
        key: str = "",
        subtask_depth: int | None = None,
    ) -> str:
        """Submit a task to an agent of `type` (see find_agents), and return its ID for wait_task.

        Pass a prompt as `text`, or JSON as `input`. The agent cannot see your conversation. `repo` ("." or a
        subdirectory) sends a copy of a git repository, without ignored files. The other swarm can read everything you
        send. `swarms` limits who may run the task, and `budget` limits the agent's hourly cost. `history` also sends
        the commits, for `git log`, `blame` and `diff`. Coding agents accept a `model` and an `effort` from
        find_agents. With `plan`, the agent makes no changes until answer_task approves its plan. `check` is a command
        that must pass afterwards. `best_of` runs that many agents of `type` and `other_types`, sharing `max_usd`, and
        returns the smallest change that passes the check on this machine. Repeating a `key` returns the same task, or
        resumes it if it failed. An agent that calls other agents needs a `subtask_depth` of 1 or more.
        """
        if history and repo:
            _check_history(self._inside(repo))
        check_model_choice(session_of(self._node), swarms)
        task = self._node.submit(
            [type, *other_types],
            input,
            text=text or None,
            repo=self._inside(repo) if repo else None,
            to=swarms,
            despite_block=(),  # the model chose `swarms`, and only the user may override a block
            lease=lease or None,
            max_tokens=max_tokens,
            max_usd=max_usd,
            budget=budget,
            history=history,
            model=model or None,
            effort=effort or None,
            plan=plan,
            check=check or None,
            best_of=None if best_of == 1 else best_of,
            key=key or None,
            subtask_depth=subtask_depth,
        )
        return _submitted(task)

    def continue_task(self, task: str, text: str, max_tokens: int | None = None, max_usd: float | None = None) -> str:
        """Send a follow-up prompt for a finished task. The agent keeps its history and files, plus your edits."""
        last = self._own_turn(task)
        return _submitted(next_turn(self._node, last.id, text, {"max_tokens": max_tokens, "max_usd": max_usd}))

    def check_task(self, task: str, check: str = "") -> str:
        """Run a task's check, or the command `check`, on its changes in a closed sandbox on this machine.

        Use this to verify the lender's reported result, which may be false. Returns a new task for wait_task.
        """
        self._check_sent_from_here(found := self._node.task(task))
        return _submitted(self._node.check(found.id, check=check or None))

    def say_to_task(self, task: str, text: str) -> str:
        """Send a message, such as a correction, to a coding agent. If the task has finished, start a new turn."""
        found = self._own_turn(task)
        pools = self._pools_of(found.info)
        is_python = any(pool.get("schema") for pool in pools) or any(
            attempt.get("release") for attempt in found.info.get("attempts", ())
        )
        if is_python and not found.info["ended_ms"]:  # the message would run the function again, as its input
            raise UsageError(
                f"nothing was sent, because task {found.id[:8]} runs a Python agent, which cannot receive"
                " messages. Use answer_task for its questions, or cancel_task and submit a new task"
            )
        turn = found.say(text)
        if turn is found and pools and not any(pool.get("coding_agent") for pool in pools):
            return (
                f"The agent of task {turn.id} cannot receive messages. If the task succeeds, your message will be the"
                " input of a new task. Call wait_task for the result."
            )
        return f"Your message was sent to task {turn.id}. Call wait_task for the result."

    def _pools_of(self, task: TaskInfo) -> list[Any]:
        """Return the offers and own agents that are running a task, or that could run it."""
        found = self._node.agents()
        pools: list[Any] = [*found["offers"], *found["agents"]]
        return [one for one in pools if one["type"] == task["type"] and task["swarm"] in (None, one["swarm"])]

    def answer_task(
        self,
        task: str,
        question: str = "",
        answers: dict[str, str | list[str]] | None = None,
        text: str = "",
        approve: bool | None = None,
    ) -> str:
        """Answer a question, or approve or reject a plan, that wait_task returned. `question` is its ID.

        `answers` maps each field name to an option label or free text; `text` answers the remaining fields. For a
        plan, pass `approve`, with `text` as a comment. Ask your user if the decision is theirs.
        """
        found = self._own_turn(task)
        question = question or self._last_questions.get(found.id, "")
        if not question and (asked := found.info.get("question")) and "schema" not in asked:
            question = asked["id"]  # a coding agent's
        if question.startswith(CONSENT) and approve is not False:
            command = f"zenmesh task answer {found.id[:8]}"
            raise UsageError(
                f"only your user can approve this, by running `{command}`. To reject it, set `approve` to false"
            )
        turn = found.answer(question or None, answers=answers, text=text or None, approve=approve)
        if question.startswith(DURABLE):
            self._last_questions[found.id] = question
        return f"Your answer was sent to task {turn.id}. Call wait_task for the result."

    def wait_task(self, task: str, seconds: float = MAX_WAIT_S, offset: int = 0, attached: bool = False) -> str:
        """Wait up to 40 seconds for a task and return its result. If it only returns progress, call it again.

        This also returns a question that the task is waiting on. With `attached`, a coding agent may ask you too,
        instead of deciding alone.
        """
        found = self._node.task(task)
        with suppress(WaitTimeout):
            _wait(found, min(MAX_WAIT_S, seconds), attached, self._last_questions.get(found.id))
        if (question := found.info.get("question")) and "schema" in question:
            self._last_questions[found.id] = question["id"]
            return f"Task {found.id} is waiting for answer_task.\n{quoted(question)}"
        if question and attached:
            self._last_questions.pop(found.id, None)
            self._node.call("task/events", {"task": found.id, "attached": True, "attached_s": ANSWER_S})
            return f"Task {found.id} is waiting up to {ANSWER_S // 60} minutes for answer_task.\n{quoted(question)}"
        info = found.info
        head = f"Task {found.id} is {info['state']}."
        if cleanup := cleanup_text(info):
            head += f" {cleanup.capitalize()}."
        compared = _only(info, "comparison", "warnings") if info.get("comparison") else {}
        if info.get("warnings") and not (compared or offset):
            head += f" It has warnings:\n{quoted(info['warnings'], max_bytes=_WARNINGS_BYTES)}\n"
        if info.get("works_on") and (request := self._request(found.id)):
            compared = {"request": request}
        if info["state"] == "DONE":
            changes = " task_diff shows its changes." if info.get("repo") else ""
            if review := info.get("review"):
                changes = " task_diff shows its change to the lender's project."
                changes += " Only the owner can accept it." * (review["state"] == "waiting")
                compared |= {"review": _only(review, "state", "comment", "branch"), **_only(info, "next_turn")}
            elif later := info.get("next_turn"):
                changes += f" Your last message arrived too late for this turn, and became task {later}."
            elif info.get("plan"):
                changes = " No plan has been approved yet: use answer_task to approve one."
            result = {**compared, "answer": found.result()} if compared else found.result()
            return f"{head}{changes} Its result:\n{quoted(result, max(0, offset))}"
        if info["ended_ms"]:
            report = {**_only(info, "swarm", "error", "exit_status", "output"), **compared, "log": found.logs()}
            return f"{head}\n{quoted(report, max(0, offset))}"
        progress = _only({**info, "reason": reason_text(info)}, "swarm", "reason", "progress", "note")
        return f"{head} Call wait_task again.\n{quoted(progress)}"

    def _request(self, task: str) -> dict[str, Any] | None:
        """Return the change request that a task belongs to, or None if there is none.

        This also removes the request's outcome from the user's inbox, because the caller reports the outcome to the
        model. Requests that were made from a conversation are not removed.
        """
        try:
            (row,) = self._node.call("request/sent", {"request": task})["requests"]
        except UsageError:  # the task is a question
            return None
        if row["in_inbox"] and not row["conversation"]:
            self._node.call("conversation/dismiss", {"conversation": row["id"]})
        return _request_of(row)

    def task_events(self, task: str, after: int = 0) -> str:
        """Show the agent's activity on a task so far: messages, tool calls with output, diffs and to-do lists."""
        lines: list[str] = []
        room, more = MAX_BYTES, ""
        for event in self._node.task(task).typed_events(after=max(0, after), follow=False):
            line = json.dumps({name: value for name, value in event.items() if value}, ensure_ascii=False)
            if (room := room - len(line.encode()) - 1) < 0 and lines:
                more = "More events are available. "
                break
            lines.append(line)
            after = event["seq"]
        shown = quoted("\n".join(lines)) if lines else "There are no new events."
        return f"{shown}\n{more}Call again with after={after} for later events."

    def task_diff(self, task: str, offset: int = 0) -> str:
        """Show what the agent changed in its copy of the repository. Your files are not modified."""
        found = self._node.task(task)
        if not (patch := found.diff()):
            return "The agent made no changes."
        if found.info.get("works_on"):
            return f"This changes the lender's project.\n{_page_of(patch, max(0, offset))}"
        how = f"Review it first. The shell command `zenmesh task apply {found.id}` merges it into your files."
        return f"{how}\n{_page_of(patch, max(0, offset))}"

    def task_branch(self, task: str, name: str) -> str:
        """Create a git branch with the agent's commits. Your files, index and other branches are not modified."""
        self._check_sent_from_here(found := self._node.task(task))
        if not (commits := found.branch(name).commits):
            return "The agent made no changes, so no branch was created."
        return f"The branch has these commits. Review them before you check it out.\n{quoted(commits)}"

    def cancel_task(self, task: str) -> str:
        """Cancel a task, wherever it is running, or withdraw a change request."""
        found = self._node.task(task)
        is_cancelled, info = found.cancel(), found.refresh()  # a cleanup starts just after the cancellation
        if cleanup := cleanup_text(info):
            advice = " Call wait_task with the cleanup task for the outcome." * (info["cleanup_state"] == "pending")
            return f"{cleanup.capitalize()}.{advice}"
        if not is_cancelled and info.get("works_on") and (request := self._request(found.id)):
            return f"The request had already ended.\n{quoted(request)}"
        if is_cancelled and info.get("works_on") and info["state"] != "CANCELLED":
            return (
                "The project's owner was asked to withdraw the request. If the owner has already decided on it, that"
                " decision stands. Call wait_task for the outcome."
            )
        return f"The task was cancelled.{warn_of_owner(info)}" if is_cancelled else "The task had already finished."

    def run_plan(self, file: str, dry_run: bool = False, keep_base: bool = False) -> str:
        """Run a plan: a TOML file of interdependent steps. Running it again repeats only failed or changed steps.

        Each step is a table [steps.NAME] with `type` (see find_agents) and `text`, and optionally `needs` (step
        names), `repo` (relative to the file), `check` (a command), `best_of` and `swarm`. A step receives the answers
        and changes of the steps it needs. A top-level `max_usd` limits the total cost. `dry_run` only validates the
        file. Editing a repository reruns its steps, unless `keep_base` is set.
        """
        read = PlanFile(self._inside(file))
        for repo, step in ((step.repo, step) for step in read.steps if step.repo):
            self._inside(str(repo))
            if step.fields.get("include") or any(one.startswith("!") for one in step.fields.get("exclude", ())):
                raise UsageError(f"step {step.name} would send ignored files, which only `zenmesh plan run` may do")
            if step.fields.get("history"):
                _check_history(repo)
        named = [swarm for step in read.steps for swarm in as_list(step.fields.get("swarm"))]
        projects = (step.fields["project"] for step in read.steps if "project" in step.fields)
        check_model_choice(session_of(self._node), [*named, *(self._node.project(one)["owner"] for one in projects)])
        plan = self._node.run_plan(read, dry_run=dry_run, keep_base=keep_base)
        head = (
            "The plan is valid. Nothing was submitted."
            if dry_run
            else "The plan is running. Call wait_plan to follow it."
        )
        return f"{head}\n{quoted(_only(plan.info, 'name', 'new', 'again', 'warnings'))}"

    def wait_plan(self, name: str, seconds: float = MAX_WAIT_S, offset: int = 0) -> str:
        """Wait up to 40 seconds for a plan, and return each step's task and state.

        wait_task returns a step's result. For a repository's last step, task_diff and task_branch cover all its
        steps.
        """
        plan = self._node.plan(name)
        with suppress(WaitTimeout):
            plan.wait(min(MAX_WAIT_S, seconds))
        again = " Call wait_plan again." * (plan.info["state"] == "RUNNING")
        return f"The plan is {plan.info['state']}.{again}\n{quoted(_plan_row(plan.info), max(0, offset))}"

    def cancel_plan(self, name: str) -> str:
        """Cancel a plan's unfinished steps."""
        self._node.plan(name).cancel()
        return "The plan was cancelled."

    def memory_get(self, key: str, swarm: str = "", offset: int = 0) -> str:
        """Read a value, set or counter from shared memory. With `swarm`, read that swarm's own value instead."""
        value = self._node.memory.get(key, _MISSING, swarm=swarm or None)
        return "Key not found." if value is _MISSING else quoted(value, max(0, offset))

    def memory_list(self, prefix: str = "", swarm: str = "", offset: int = 0) -> str:
        """List the shared keys that start with `prefix`. With `swarm`, list that swarm's own keys instead."""
        return quoted(self._node.memory.keys(prefix, swarm=swarm or None), max(0, offset))

    def memory_write(
        self, key: str, value: Any = None, action: Literal["put", "add", "discard", "incr", "remove"] = "put"
    ) -> str:
        """Write to shared memory, which all swarms can read.

        put sets a JSON value; add and discard change a set; incr adds a number to a counter; remove deletes the key.
        """
        memory = self._node.memory
        if action == "incr":
            return f"The count is {memory.incr(key, 1 if value is None else value)}."
        if action == "remove":
            memory.remove(key)
        else:
            getattr(memory, action)(key, value)
        return "Done."

    def _own_turn(self, name: str) -> Task:
        """Return the task with the ID `name`, after checking that the MCP tools are allowed to use it.

        The tools must never send files from outside the MCP server's directory. A task is therefore rejected if its
        files came from anywhere else. The last turn of the task's conversation is checked too, because continuing the
        conversation would resend that turn's repository.
        """
        task = self._node.task(name)
        turns = [task]
        with suppress(UsageError):  # a task that is not part of a conversation
            found = self._node.call("conversation/show", {"conversation": task.id, "results": False})
            turns.append(self._node.task(found["last_turn"]["id"]))
        for turn in turns:
            if turn.info.get("sent_files"):
                self._check_sent_from_here(turn)
        return task

    def _check_sent_from_here(self, task: Task) -> None:
        origin = origins.recall(bytes.fromhex(task.info.get("sent_files") or "00"))
        if origin is None or not task.info["repo"]:
            raise UsageError("that task's repository was not sent from this machine: submit a new task")
        self._inside(origin.directory)

    def _inside(self, directory: str) -> Path:
        path = (self._root / directory).resolve()
        if not path.is_relative_to(self._root):
            raise UsageError(f"{directory} cannot be sent, because it is outside {self._root}")
        return path


class _QuestionOpened(Exception):
    """Ends a wait."""


def _wait(task: Task, seconds: float, attached: bool, known_question: str | None) -> None:
    """Wait until a task finishes, or has a question for the model. Raises WaitTimeout."""

    def check_question(info: TaskInfo) -> None:
        if (question := info.get("question")) and "schema" in question and question["id"] != known_question:
            raise _QuestionOpened

    if not attached:
        with suppress(_QuestionOpened):
            check_question(task.info)
            task.wait(seconds, on_change=check_question)
        return
    with closing(task.typed_events(seconds, attached=True)) as events:
        for _ in events:
            if task.info.get("question"):
                return


def _check_history(repo: Path) -> None:
    if git.run(repo, "config", "--type=bool", "--default=false", "zenmesh.allowHistory").stdout.strip() != b"true":
        raise UsageError(
            "sending history is disabled, because old commits may contain secrets: the user must run `git config"
            " zenmesh.allowHistory true`"
        )


def _plan_row(plan: PlanInfo) -> dict[str, Any]:
    steps = [_only(step, "name", "task", "state", "swarm", "reason", "warnings") for step in plan["steps"]]
    return {**_only(plan, "name", "counts", "usd", "max_usd", "warnings"), "steps": steps}


def _submitted(task: Task) -> str:
    return f"Task {task.id} was submitted. Call wait_task for the result."


def _page_of(patch: bytes, offset: int) -> str:
    """Return the page of a diff that starts at `offset`, quoted for the model.

    If the diff continues after this page, the names of the remaining files are appended.
    """
    files = [(file.name, file.text) for file in files_of(patch)]
    whole = "".join(text for _, text in files)
    end = offset + len(whole[offset : offset + MAX_BYTES].encode()[:MAX_BYTES].decode(errors="ignore"))
    ends = accumulate(len(text) for _, text in files)
    later = "\n".join(name for (name, _), its_end in zip(files, ends, strict=True) if its_end > end)
    rest = f"\nThese files have not been shown in full yet:\n{quoted(later, max_bytes=_NAMES_BYTES)}"
    return quoted(whole, offset) + rest * bool(later)


def _request_of(row: Any) -> dict[str, Any]:
    shown = _only(row, "id", "project", "requester", "state", "waits_for", "reason", "branch")
    return shown | {name: row[name][:_REQUEST_CHARS] for name in ("text", "comment") if row[name]}


def _only(row: Any, *names: str) -> dict[str, Any]:
    return {name: row[name] for name in names if row.get(name) is not None}


def warn_of_owner(info: TaskInfo) -> str:
    """Return the sentences to append if a hosted agent may have completed a cancelled task, or else ""."""
    codes = info.get("warning_codes", ())
    if Code.CANCEL_TOO_LATE in codes:
        return (
            " But the agent had already completed it, so do not run it again. Your user can get its result with"
            f" `zenmesh task retry {info['id'][:8]}`."
        )
    if Code.CANCEL_UNCONFIRMED in codes:
        return (
            " But the agent's owner has not confirmed that yet, and may still complete it. Call wait_task to check"
            " before you run it again."
        )
    return ""
