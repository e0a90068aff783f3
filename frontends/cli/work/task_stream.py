"""`zenmesh task stream`: print the values that an agent writes with `task.write`."""

from __future__ import annotations

import signal
import sys
from typing import Annotated

from frontends.cli.asking import node_of, print_json, warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.task_questions import how_to_answer
from frontends.text.controls import replace_control_chars
from zenmesh import StreamGap, StreamRestart, Task, Waiting


def stream(
    task: shared.OptionalTaskArgument = None,
    after: Annotated[str | None, option("--after CURSOR", "Resume after this cursor, which --json prints.")] = None,
    waiting: Annotated[
        bool, option("--waiting", "Exit when the task is waiting for an answer, and print its question.")
    ] = False,
    cancel_on_close: Annotated[
        bool, option("--cancel-on-close", "Cancel the task if this command is interrupted or cannot print.")
    ] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """Print a task's stream as the agent writes it. Exits with 0 if the task succeeded, or 6 if it failed."""
    found = node_of(home, credentials).task(task, key=key, shared=is_shared or None)
    for number in (signal.SIGTERM, signal.SIGHUP) if cancel_on_close else ():
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)
    printer = _Printer(found)
    with found.stream(after=after, waiting=waiting, cancel_on_close=cancel_on_close) as items:
        try:
            for item in items:
                if as_json:
                    print_json({**_row(item), "cursor": items.cursor})
                else:
                    printer.show(item)
                sys.stdout.flush()
                if isinstance(item, Waiting):
                    break
        finally:
            printer.end_line()


def _row(item: object) -> dict[str, object]:
    if isinstance(item, Waiting):
        return {"kind": "waiting", "value": item.question}
    if isinstance(item, StreamRestart | StreamGap):
        return {"kind": "restart" if isinstance(item, StreamRestart) else "gap", "value": None}
    return {"kind": "value", "value": item}


class _Printer:
    """Joins text fragments, and prints any other value as a line of JSON. Markers go to standard error."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._is_in_line = False

    def show(self, item: object) -> None:
        if isinstance(item, str):
            print(*map(replace_control_chars, item.split("\n")), sep="\n", end="")
            self._is_in_line = not item.endswith("\n") if item else self._is_in_line
            return
        self.end_line()
        if isinstance(item, Waiting):
            warn(item.question["text"])
            warn(f"the agent is waiting: {how_to_answer({**self._task.info, 'question': item.question})}")
        elif isinstance(item, StreamRestart):
            warn("the agent has started its output again")
        elif isinstance(item, StreamGap):
            warn("some values are missing here")
        else:
            print_json(item)

    def end_line(self) -> None:
        if self._is_in_line:
            self._is_in_line = False
            print(flush=True)
