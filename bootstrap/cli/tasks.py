"""`task …`: have agents of the federation do work, and bring the results home."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import typer

from bootstrap.cli.asking import Result, ask, client_to, hand_over, print_json, typed_text
from bootstrap.cli.memories import PIPED, parsed
from bootstrap.cli.options import HomeOption, JsonOption, between
from mesh.api.client import Client
from mesh.protocol.commands import FailureKind
from wire.errors import UsageError

ENDED = ("DONE", "FAILED", "CANCELLED")
LOOK_S = 30  # one question to the node
SILENT_S = 10.0  # so long nobody wants to know why a task waits
MAX_INPUT = 1_000_000  # bytes of JSON; a request to the node has little more
PRIORITIES = ("low", "normal", "high", "critical")  # the module that knows them is slow to import
BRIEF = 60  # characters in a list

TaskArgument = Annotated[str, typer.Argument(metavar="ID", help="The task, or the beginning of its id.")]
OutOption = Annotated[
    Path | None,
    typer.Option("--out", metavar="DIR", help="Put the files that the agent made into this new or empty directory."),
]


def submit(
    type_: Annotated[str, typer.Option("--type", metavar="TYPE", help="What kind of agent: see `zenmesh agents`.")],
    input_: Annotated[
        str, typer.Option("--input", metavar="JSON", help="What it works on, as JSON text; - reads it from stdin.")
    ] = "null",
    directory: Annotated[
        Path | None, typer.Option("--dir", metavar="DIR", help="Send a copy of this directory along.")
    ] = None,
    out: OutOption = None,
    priority: Annotated[
        str, typer.Option("--priority", metavar="P", help="low, normal, high or critical, among your tasks.")
    ] = "normal",
    budget: Annotated[
        float | None, typer.Option("--budget", metavar="N", help="What the agent may cost an hour, at most.")
    ] = None,
    key: Annotated[
        str | None,
        typer.Option(
            "--key",
            metavar="K",
            help="The same key again is the same task, unless it failed: then it is tried again.",
        ),
    ] = None,
    lease: Annotated[
        str | None, typer.Option("--lease", metavar="ID", help="On this agent that you hold: see `zenmesh leases`.")
    ] = None,
    to: Annotated[str | None, typer.Option("--to", metavar="SWARM", help="On an agent of this swarm only.")] = None,
    retries: Annotated[
        int, typer.Option("--retries", metavar="N", help="Try again so often when the agent reports an error.")
    ] = 0,
    deadline: Annotated[
        str | None, typer.Option("--deadline", metavar="DURATION", help="Give up after this time, such as 30m.")
    ] = None,
    files: Annotated[
        bool, typer.Option("--files", help="Keep the files that the agent makes for `task wait ID --out DIR`.")
    ] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Return with the result: exit 0 if it is done, 6 if it failed.")
    ] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> int:
    """Have an idle agent of the federation do a task. Your own agents come first."""
    _check_out(out, wait)
    text = typed_text(input_)
    value = parsed(text) if input_ != "-" else parsed(text, "standard input", PIPED)
    if len(text.encode()) > MAX_INPUT:
        raise UsageError(f"the input has more than {MAX_INPUT:,} bytes: put it into a file, and send that with --dir")
    if priority not in PRIORITIES:
        raise UsageError(f"--priority {priority}: there are {', '.join(PRIORITIES)}")
    fields: dict[str, object] = {"type": type_, "input": value, "priority": priority, "retries": retries}
    fields |= {"budget": budget, "key": key, "lease": lease, "swarm": to}
    if deadline is not None:
        fields["deadline_s"] = round(between("--deadline", deadline, "1s", "30d"))
    client = client_to(home)
    if directory is not None:
        from bootstrap.client.directories import upload

        with _bytes_bar(f"sending {directory}") as move:
            fields["files"] = upload(client, directory, move).hex()
    if out is not None or files:
        fields["want_files"] = True
    task = client.call("task/submit", {name: value for name, value in fields.items() if value is not None})
    if not wait:
        hand_over(task, as_json, _show_submitted)
        return 0
    return _finish(client, task, out, as_json)


def wait(task: TaskArgument, out: OutOption = None, home: HomeOption = None, as_json: JsonOption = False) -> int:
    """Wait for a task, and print its result. Exit 0 if it is done, 6 if it failed."""
    _check_out(out, True)
    client = client_to(home)
    found = client.call("task/show", {"task": task})
    if out is not None and not found.get("want_files", True):
        raise UsageError("its files were not asked for: `zenmesh task submit` needs --files, or --out with --wait")
    return _finish(client, found, out, as_json)


def show(task: TaskArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show a task: where it runs or why it waits, and what came of it."""
    hand_over(ask(home, "task/show", {"task": task}), as_json, _show_task)


def list_(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """List the tasks that this node submitted."""
    hand_over(ask(home, "task/list"), as_json, _show_tasks)


def logs(task: TaskArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Print what the agent wrote beside its answer."""
    hand_over(ask(home, "task/logs", {"task": task}), as_json, _show_log)


def cancel(task: TaskArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Stop a task, wherever it runs."""
    hand_over(ask(home, "task/cancel", {"task": task}), as_json, _show_cancelled)


def _check_out(out: Path | None, wait: bool) -> None:
    """Say now what would be said after hours of work. Raises DirectoryError, UsageError."""
    if out is not None:
        from bootstrap.client.directories import check_out

        if not wait:
            raise UsageError("--out needs --wait; or give --files, and later `zenmesh task wait ID --out DIR`")
        check_out(out)


def _finish(client: Client, task: dict[str, Any], out: Path | None, as_json: bool) -> int:
    """Wait for the end of a task and tell it; the exit code."""
    try:
        with _progress(task) as move:
            while task["state"] not in ENDED:
                fields = {"task": task["id"], "seen": task["revision"], "wait_s": LOOK_S}
                task = client.call("task/wait", fields)
                move(task)
    except KeyboardInterrupt:
        short = task["id"][:8]
        print(f"\nzenmesh: the task goes on: `zenmesh task wait {short}`, or `… cancel {short}`", file=sys.stderr)
        raise
    done = task["state"] == "DONE"
    if out is not None and task["files"]:
        from bootstrap.client.directories import download

        with _bytes_bar(f"writing {out}") as move_bytes:
            download(client, bytes.fromhex(task["files"]), out, move_bytes)
    elif out is not None and done:
        raise UsageError("it has no files: they are kept for 7 days, if --out or --files asked for them")
    if as_json:
        print_json(task)
    elif done:
        _print_result(task["result"])
    else:
        from bootstrap.cli.console import clean

        what = "was cancelled" if task["state"] == "CANCELLED" else f"failed: {clean(task['error'])}"
        hint = f"; `zenmesh task logs {task['id'][:8]}` shows what the agent wrote" if task["agent"] else ""
        print(f"zenmesh: task {task['id'][:8]} {what}{hint}", file=sys.stderr)
    return 0 if done else int(FailureKind.REJECTED)


class _Waiting:
    """Says on standard error why a task waits, each reason once: a script would stand still without a word."""

    def __init__(self) -> None:
        self._since = time.monotonic()
        self._told: str | None = None

    def tell(self, task: dict[str, Any]) -> None:
        """Here are news of the task."""
        late = time.monotonic() >= self._since + SILENT_S
        if late and task["state"] == "QUEUED" and task["reason"] != self._told:
            self._told = task["reason"]
            print(f"zenmesh: {_where(task)}", file=sys.stderr)


@contextmanager
def _progress(task: dict[str, Any]) -> Iterator[Any]:
    """A progress bar on a terminal, elsewhere why a task waits for long. It is told each news of the task."""
    if not sys.stderr.isatty():
        yield _Waiting().tell
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

    columns = TextColumn("{task.description}", markup=False), BarColumn(), TaskProgressColumn(), TimeElapsedColumn()
    with Progress(*columns, console=Console(stderr=True, markup=False), transient=True) as progress:
        bar = progress.add_task(_where(task), total=1.0)

        def move(news: dict[str, Any]) -> None:
            progress.update(bar, description=_where(news), completed=news["progress"])

        yield move


@contextmanager
def _bytes_bar(what: str) -> Iterator[Callable[[int, int], None]]:
    """The same for a directory on its way; it is told the bytes done and the bytes in all."""
    if not sys.stderr.isatty():
        yield lambda done, total: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

    columns = TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn(), TransferSpeedColumn()
    with Progress(*columns, console=Console(stderr=True, markup=False), transient=True) as progress:
        bar = progress.add_task(what, total=None)
        yield lambda done, total: progress.update(bar, completed=done, total=total)


def _where(task: Result) -> str:
    from bootstrap.cli.console import clean

    if task["state"] == "QUEUED":
        return clean(f"{task['type']}: waiting ({task['reason'] or 'for an agent'})")
    note = f": {task['note']}" if task["note"] else ""
    return clean(f"{task['agent']} of {task['swarm']}{note}")


def _print_result(value: object) -> None:
    """A text as it is, but for what would steer the terminal; anything else as JSON."""
    if isinstance(value, str):
        from bootstrap.cli.console import show_text

        show_text(value)
    else:
        print_json(value)


def _show_submitted(task: Result) -> None:
    from bootstrap.cli.console import say

    short = task["id"][:8]
    say(f"task {short} is {task['state'].lower()}: `zenmesh task wait {short}` brings its result")


def _show_task(task: Result) -> None:
    from bootstrap.cli.console import facts

    where = f"{task['agent']} of {task['swarm']}" if task["agent"] else None
    progress = f"{task['progress']:.0%} {task['note']}".strip() if task["state"] == "RUNNING" else None
    facts(
        {
            "task": task["id"],
            "type": task["type"],
            "state": task["state"],
            "agent": where,
            "progress": progress,
            "waits": task["reason"] if task["state"] == "QUEUED" else None,
            "begun": task["reason"] if task["state"] == "RUNNING" else None,
            "result": None if task["state"] != "DONE" else json.dumps(task["result"], ensure_ascii=False),
            "error": task["error"],
            "attempts": task["attempt"],
        }
    )


def _show_tasks(result: Result) -> None:
    from bootstrap.cli.console import say, table

    if not result["tasks"]:
        say("no tasks: `zenmesh task submit --type TYPE --wait` runs one")
        return
    rows = [
        [
            *(task["id"][:8], task["type"], task["state"], task["swarm"], task["agent"], f"{task['progress']:.0%}"),
            _brief(task),
        ]
        for task in result["tasks"]
    ]
    table(["task", "type", "state", "swarm", "agent", "done", "note"], rows)


def _brief(task: Result) -> str | None:
    """The beginning of why it waits or failed, or of what its agent says."""
    said = {"QUEUED": task["reason"], "RUNNING": task["note"], "FAILED": task["error"]}.get(task["state"])
    if not said:
        return None
    return said if len(said) <= BRIEF else f"{said[: BRIEF - 1]}…"


def _show_log(result: Result) -> None:
    from bootstrap.cli.console import show_text

    if result["log"]:
        show_text(result["log"])
    else:
        print("zenmesh: it has no log: what an agent writes comes when the task ends", file=sys.stderr)


def _show_cancelled(task: Result) -> None:
    from bootstrap.cli.console import say

    say(f"task {task['id'][:8]} is cancelled")
