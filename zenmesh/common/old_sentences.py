"""The only place that reads our own sentences: those of earlier versions, which had no codes for them.

Old homes hold these sentences, and old nodes send them. Old nodes and clients also look for some of them in what they
get from us, so `frozen` still writes those. Never change or remove a row. A new error or warning needs none.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache

from zenmesh.codes import Code, Coded

# By the place in which a sentence appears. `{}` stands for any text. The first row that fits decides.
SENTENCES: Mapping[str, tuple[tuple[Code, str], ...]] = {
    "error": (  # of a task
        (
            Code.QUEEN_REPLACED,
            "another node took over as queen, and goes on with this task if she has a copy: ask there",
        ),
        (Code.PARENT_ENDED, "its parent has ended"),
        (Code.BATCH_CANCELLED, "its batch was cancelled"),
        (Code.OUT_OF_DOLLARS, "the task reached its limit in dollars (--max-usd)"),
        (Code.OUT_OF_TOKENS, "the task reached its limit of tokens (--max-tokens)"),
        (Code.CONVERSATION_LIMIT, "the conversation reached its limit in dollars (--conversation-usd)"),
        (Code.NO_SANDBOX, "this machine has no closed sandbox: {}"),
        (Code.DEPENDENCY_FAILED, "it needs {}"),
    ),
    "result": (  # the error of a run, from a lender before 0.9
        (Code.CANCELLED, "the run was stopped{}"),
        (Code.CANCELLED, "cancelled"),
        (Code.LENDER_TOO_OLD, "the lender's node is too old to store steps{}"),
        (Code.LENDER_TOO_OLD, "the lender's node is too old to forward a stream{}"),
        *(
            (Code.LENDER_TOO_OLD, f"AttributeError: 'Task' object has no attribute '{name}'{{}}")
            for name in ("step", "step_async", "ask", "ask_async", "call", "call_sync", "write", "caller")
        ),
    ),
    "reason": (  # why a task waits
        (Code.WAITS_FOR_TASK, "it waits for '{}"),
        (Code.BAD_KEY, "the model server refuses the lender's API key"),
        (Code.BAD_KEY, "{}the model server refuses the lender's API key{}"),
    ),
    "cause": (  # why an attempt has ended
        (Code.MOVED, "moved to {}"),
        (Code.AGENT_BOOKED, "another swarm has booked its agent for this time"),
    ),
    "note": (  # of a run
        (Code.FETCHING_FILES, "its directory is on the way{}"),
    ),
    "problem": (  # of an agent
        (Code.AGENT_STARTING, "it waits for {}"),
        (Code.AGENT_RESTARTING, "it starts again with new settings"),
    ),
    "warning": (  # of a task, or in `status`
        (Code.NO_HISTORY, "the agent of task {} left no history of the conversation: it will not remember that turn"),
        (Code.WORDS_LOST, "your words {} did not reach the agent: the task ended first"),
        (Code.UNCHECKED, "the check passe{}"),
        (Code.UNCHECKED, "the check may have passed {}"),
        (Code.UNCHECKED, "{}, which the change lacks. The check did not run on a merge of both"),
        (Code.NO_SECRET, "this node admits nobody by a secret{}"),
        (Code.PORT_NOT_MAPPED, "the port is not mapped{}"),
        (Code.POOL_TROUBLE, "agents of type {}"),
        (Code.POOL_NAMES_NOBODY, "the pool {} names {}"),
    ),
    "log": (  # a note of the lender in a run's log and live output
        (Code.IGNORED_FILES, "new files that git ignores ({}): left out"),
        (Code.LEFT_OUT, "{}: left out"),
    ),
}

# Parts of texts that all versions write and look for.
NOTE_TAG = "[zenmesh] "  # begins a line of the lender's node in a run's log and live output
MORE_NAMES = re.compile(r"(.*?)( and [\d,]+ more)?", re.DOTALL)  # the gap of IGNORED_FILES
RECOVER_COMMAND = "zenmesh recover --new-term --root-key FILE"  # in a member's refusal; the newcomer adds its home
COMMIT_OF_SENT_CHANGES = "Add the uncommitted changes that were sent"  # in users' repositories, like the next two
COMMIT_OF_THE_REST = "The agent left these changes uncommitted."
REFLOG_OF_BRANCH = "zenmesh: conversation {}"
PULL_REQUEST_MARKS = "<!-- zenmesh replaces the text from here -->", "<!-- zenmesh replaces the text up to here -->"


def recognise(place: str, text: str) -> str:
    """Return the code of an old sentence, or "" if it is not in the table."""
    return next((code.value for code, form in SENTENCES[place] if _pattern(form).fullmatch(text)), "")


def note_in(line: str) -> Coded | None:
    """Return the note in a line of a run's log or live output. None: the lender's node has not written this line."""
    if not line.startswith(NOTE_TAG):
        return None
    return Coded(recognise("log", line[len(NOTE_TAG) :]), line[len(NOTE_TAG) :])


def names_task(error: str, task_id: str) -> bool:
    """Return True if an error names a task. Older agents and lenders report a failed subtask only in this way."""
    return f"task {task_id[:8]}" in error


def frozen(place: str, code: Code, *gaps: str) -> Coded:
    """Return the sentence by which older nodes and clients recognise this code."""
    return Coded(code, _form(place, code).format(*gaps))


def gaps_in(place: str, code: Code, text: str) -> tuple[str, ...]:
    """Return what `frozen` has put into this sentence. Return () for another sentence."""
    found = _pattern(_form(place, code)).fullmatch(text)
    return found.groups() if found else ()


def _form(place: str, code: Code) -> str:
    return next(form for one, form in SENTENCES[place] if one is code)


@cache
def _pattern(form: str) -> re.Pattern[str]:
    """Others chose the text, so each gap but the last ends where it first can. That takes linear time."""
    first, *rest = map(re.escape, form.split("{}"))
    inner = "".join(f"(?>(.*?){part})" for part in rest[:-1])
    last = f"(.*){rest[-1]}" if rest else ""
    return re.compile(first + inner + last, re.DOTALL)
