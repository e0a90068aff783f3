"""Prints tasks and their results in human-readable form."""

from __future__ import annotations

import io
import json
import re
import sys
import time
from contextlib import redirect_stdout, suppress
from functools import partial

from frontends.cli.asking import Result, print_json, warn
from frontends.cli.console import facts, say, show_text, table
from frontends.cli.work.task_questions import how_to_answer
from frontends.cli.work.task_tree import show_tree
from frontends.coding.cli.task_comparison import show_comparison
from frontends.text.costs import cost_text
from frontends.text.task_states import cleanup_label, cleanup_text, reason_text
from frontends.text.times import duration_text
from frontends.text.turns import question_lines, review_lines, review_text
from wire.text import shortened
from zenmesh import Task
from zenmesh.codes import Code
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.keys import chosen_key, shown_key
from zenmesh.common.times import expected_text

CHECK_LINES = 20
SUMMARY = 200  # characters of the input in a task's row
BRIEF = 60  # characters in a list


def show_result(task: Task) -> None:
    """Print a task's result as JSON, or as text with control characters replaced.

    Prints a warning if the displayed result differs from the agent's raw output.
    """
    value = task.result()
    if isinstance(value, str):
        with redirect_stdout(io.StringIO()) as page:
            show_text(value)
        sys.stdout.write(shown := page.getvalue())
        same = shown in (value, f"{value}\n")
    else:
        print_json(value)
        shown, same = "", True
    plain_program = task.info.get("exit_status") is not None
    if not same or (plain_program and not _matches_output(task.output(), shown, value)):
        warn(
            f"this differs from the agent's exact output: use `zenmesh task wait {task.id[:8]} --raw` for the raw"
            " bytes"
        )


def _matches_output(output: bytes, shown: str, value: object) -> bool:
    """Return True if the displayed result equals `output`, ignoring a final newline and JSON formatting."""
    literally = partial(json.loads, parse_float=str, object_pairs_hook=list)
    with suppress(ValueError, RecursionError):
        text = output.decode()
        return shown.removesuffix("\n") == text.removesuffix("\n") or literally(text) == literally(json.dumps(value))
    return False


def show_failure(task: Result, with_output: bool) -> None:
    """Print the reason why a task failed or was cancelled to standard error."""
    short = task["id"][:8]
    if with_output and task.get("output"):
        with redirect_stdout(sys.stderr):
            show_text(task["output"])
    if (check := task.get("check")) and check["status"] == "failed" and check["output"].strip():
        warn("the check's output ends with:")
        with redirect_stdout(sys.stderr):
            show_text("\n".join(f"    {line}".rstrip() for line in _output_of(check)))
    error = " ".join((task["error"] or "").splitlines())
    what = f"failed: {error}"
    if task["state"] == "CANCELLED":
        what = f"was cancelled: {error}" if error else "was cancelled"
    hint = f"; run `zenmesh task logs {short}` to see its log" if task["agent"] and not task.get("hosted") else ""
    if not (cleanup := cleanup_text(task)) or task["state"] == "FAILED":
        warn(f"task {short} {what}{hint}")
    if cleanup:
        warn(cleanup + cleanup_advice(task))
    is_over_limit = task.get("error_code") in (Code.OUT_OF_DOLLARS, Code.OUT_OF_TOKENS)
    if is_over_limit and chosen_key(task) and not task.get("conversation") and not task.get("repo"):
        warn("to continue from its finished steps, submit it again with the same --key and input, and a higher limit")
    if task.get("repo") and task["files"] and (task.get("conversation") or task.get("check")):
        warn(f"its changes were kept but not applied: see `zenmesh task diff {short}`")
        more = " --conversation-usd N" if task.get("error_code") == Code.CONVERSATION_LIMIT else ""
        warn(f"to continue from those changes, run: zenmesh task submit --continue {short}{more} --text …")


def cleanup_advice(task: Result) -> str:
    """Return the next step for a cleanup that has not succeeded, as a suffix for `cleanup_text`."""
    short = (task["retried_as"] or task["id"])[:8]
    if task["cleanup_state"] == "pending":
        return f": run `zenmesh task wait {short}` to wait for them"
    return "" if task["cleanup_state"] == "done" else f": run `zenmesh task retry {short}` to try them again"


def show_submitted(task: Result) -> None:
    """Print the ID and state of a submitted task, and the command that waits for it."""
    short = task["id"][:8]
    say(f"task {short} is {task['state'].lower()}: run `zenmesh task wait {short}` for the result")


def show_task(task: Result) -> None:
    """Print the details of a task, for `task show`."""
    state = task["state"]
    result = json.dumps(task["result"], ensure_ascii=False) if state == "DONE" else None
    has_progress = state == "RUNNING" and (task["progress"] or task["note"])
    spent, cost = tokens(task), cost_text(task.get("cost"))
    tree, usage = task.get("tree") or {}, task.get("usage") or {}
    if tree.get("tokens", 0) > usage.get("input_tokens", 0) + usage.get("output_tokens", 0):
        total = cost_text(tree["cost"])
        spent, cost = f"{tree['tokens']:,}, including subtasks", total and f"{total}, including subtasks"
    facts(
        {
            "task": task["id"],
            "type": task["type"],
            "shared": "yes" if task.get("shared") else None,
            "hosted": f"by {task['swarm']}, which keeps its steps and log" if task.get("hosted") else None,
            "caller": task.get("caller"),
            "user": _user(task),
            "caller's key" if task.get("caller_key") else "key": shown_key(task) or None,
            "input": _shown_input(task),
            "state": state,
            "cleanup": cleanup_text(task) or None,
            "retried as": f"{task['retried_as']} ({task['retried_state'].lower()})" if _is_retried(task) else None,
            "agent": f"{task['agent']} on {task['swarm']}" if task["agent"] else None,
            "model": task.get("model"),
            "effort": task.get("effort"),
            "image": task.get("image"),
            "commit": task.get("commit"),
            "progress": f"{task['progress']:.0%} {task['note']}".strip() if has_progress else None,
            "waiting": reason_text(task) if state == "QUEUED" else None,
            "expected": expected_text(task.get("expected_ms")) or None,
            "started": task["reason"] if state == "RUNNING" else None,
            "result": f"too large to show: use `zenmesh task wait {task['id'][:8]} --raw`"
            if task.get("output_files")
            else result,
            "error": None
            if task.get("error_code") == Code.CLEANED_UP
            else (task["error"] or "").splitlines() or None,
            "exit": task.get("exit_status") or None,
            "output": (task.get("output") or "").expandtabs().splitlines() or None,
            "check": check_lines(task.get("check")),
            "review": review_lines(task),
            "tokens": spent,
            "cost": cost,
            "continues": task.get("continues"),
            "next turn": task.get("next_turn"),
            "messages": [_words(words) for words in task.get("words", ())] or None,
            "session": task.get("session"),
            "parent": task.get("parent"),
            "started by": task.get("started_by"),
            "warnings": [f"{warning} ({warning.code})" for warning in warnings_in(task)] or None,
            "attempts": None
            if task.get("comparison") or "tree" in task
            else [task["attempt"], *map(_attempt, task.get("attempts", ()))],
        }
    )
    if task.get("comparison"):
        say("")
        show_comparison(task)
    elif "tree" in task:
        say("")
        show_tree(task["tree"])
    if question := task.get("question"):
        show_text("\n".join(["", *(line for line, _ in question_lines(question)), "", ""]))
    if question or (task.get("plan") and state == "DONE" and not task.get("next_turn")):
        say(how_to_answer(task))


def _user(task: Result) -> str | None:
    user = task.get("user")
    return f"{user!r}, as claimed by {task['caller']}" if user and task.get("caller") else user


def _words(words: Result) -> str:
    return f"{' '.join(words['text'].split())[: 2 * BRIEF]}{'' if words['said'] else ' (not delivered)'}"


def check_lines(check: Result | None) -> list[str] | None:
    """Return lines that show whether a check passed, followed by the last lines of the check's output."""
    if check is None:
        return None
    status = {"passed": "passed", "failed": f"failed with exit status {check['exit_status']}"}
    after = f", on attempt {check['rounds'] + 1}" if check["rounds"] else ""
    first = f"`{check['command']}` {status.get(check['status'], 'has not run')}{after}"
    return [first, *_output_of(check)]


def _output_of(check: Result) -> list[str]:
    return str(check["output"]).expandtabs().strip("\n").splitlines()[-CHECK_LINES:]


def tokens(task: Result) -> str | None:
    """Describe the input, cache and output tokens that a task used. Return None if it used no model."""
    if not (usage := task.get("usage")):
        return None
    cost = task.get("cost") or {}
    cached = {"read from": cost.get("cache_read_tokens"), "written to": cost.get("cache_write_tokens")}
    parts = ", ".join(f"{count:,} {how}" for how, count in cached.items() if count)
    return f"{usage['input_tokens']:,} in{f' ({parts} the cache)' if parts else ''}, {usage['output_tokens']:,} out"


def _attempt(attempt: Result) -> str:
    began = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(attempt["started_ms"] / 1000))
    where = f"{began}  {attempt['agent']} on {attempt['swarm']}"
    if attempt["ended_ms"] is None:
        return f"{where}, running"
    return f"{where}, {(attempt['ended_ms'] - attempt['started_ms']) / 1000:.1f} s: {attempt['cause'] or 'done'}"


def show_tasks(result: Result, filtered: bool) -> None:
    """Print one page of tasks as a table."""
    if not result["tasks"]:
        say("no tasks match" if filtered else "no tasks. Use `zenmesh task submit --type TYPE --wait` to run one")
        if not filtered:
            say("to see what others have run on your agents, use `zenmesh lent list`")
        return
    optional = "caller", "user", "session", "key"
    columns = ["task", "type", "state", "swarm", "agent", "progress", *optional, "note"]
    table(columns, map(_cells, result["tasks"]), optional)
    if result.get("next") is not None:
        warn(f"to see older tasks, add --before {result['next']}")


def _cells(task: Result) -> list[str | None]:
    agent = "(hosted)" if task.get("hosted") else task["agent"]
    names = task.get("caller"), task.get("user"), task.get("session"), shown_key(task) or None
    progress = f"{task['progress']:.0%}"
    return [task["id"][:8], task["type"], task["state"], task["swarm"], agent, progress, *names, _brief(task)]


def _brief(task: Result) -> str | None:
    """Return a short note about a task for the task list.

    Depending on the task's state, the note is the reason why it is queued, its latest progress message, or its error.
    If none of these is available, the note shows the task's review state or its input.
    """
    # A short note has room only for the cause of a failed call.
    error = re.sub(r"(TaskFailed: )?the call to '(.+?)' \(task \w+\) failed", r"\2", task["error"] or "")
    said = {"QUEUED": reason_text(task), "RUNNING": task["note"], "FAILED": error}.get(task["state"])
    said = _step_text(task) or said
    said = "waiting for your answer" if task.get("question") else said or review_text(task) or _input(task)
    if label := cleanup_label(task):
        said = f"{label}: {said}" if said else label
    elif _is_retried(task):
        said = f"retried as {task['retried_as'][:8]} ({task['retried_state'].lower()}){f': {said}' if said else ''}"
    elif starter := task.get("started_by"):
        said = f"from {starter[:8]}{f': {said}' if said else ''}"
    return said and shortened(said, BRIEF)


def _step_text(task: Result) -> str | None:
    """Describe the step that is slow or failing. Its name comes last, because a note may be shortened."""
    if not (step := task.get("current_step")):
        return None
    age = duration_text(max(0, time.time() - task["waiting_since_ms"] / 1000))
    return f"{'failing' if task['waiting_for'] == 'retry' else 'running'} for {age}: step {step}"


def _is_retried(task: Result) -> bool:
    return bool(task.get("retried_as")) and not task.get("cleanup_state")


def _shown_input(task: Result) -> str | None:
    """Return the start of a task's input, and how to read the rest."""
    if len(task.get("summary", "")) < SUMMARY:
        return _input(task)
    return f"{_input(task)}… (see `zenmesh task input {task['id'][:8]}`)"


def _input(task: Result) -> str | None:
    summary = " ".join(task.get("summary", "").split())
    return None if summary in ("", "null") else summary
