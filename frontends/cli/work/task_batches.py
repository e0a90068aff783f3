"""`task map`: run one task for each line of a file.

Each batch gets a random idempotency key, which is stored in the user's state directory until the batch finishes. If
the command is interrupted, running it again resumes the batch. Once the batch has finished, running the command again
starts a new batch.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Annotated

from frontends.cli.asking import node_of, print_json, warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.memories import parsed
from frontends.cli.work.task_progress import Bar
from frontends.cli.work.trust import ask_for_lender
from frontends.coding.cli.user_settings import NoSettingsOption
from wire.errors import FailureKind
from wire.text import NOT_UTF8, saved_text
from zenmesh import Rejected, TaskFailed, TaskOptions, UsageError
from zenmesh.client.submission import new_key
from zenmesh.codes import Code
from zenmesh.common.directories import state_directory

_BLANK = object()  # stands for a blank line of text, which runs no task
_LISTED = 10  # the most line numbers in a warning


@shared.with_task_options
def map_(
    type_: Annotated[str, option("--type TYPE", "The agent type, as listed by `zenmesh agents`.")],
    file: Annotated[str, argument("FILE", "A file with one input per line. Use - to read standard input.")] = "-",
    text: Annotated[bool, option("--text", "Treat each line as text instead of JSON.")] = False,
    key: Annotated[str | None, option("--key K", "Name the batch, so that a rerun skips the finished lines.")] = None,
    *,
    options: TaskOptions,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
    is_shared: shared.ShareOption = None,
    no_rerun: shared.NoRerunOption = False,
) -> int:
    """Run one task for each line of a file. The results are printed in order as JSON lines.

    A failed task prints null and sets the exit code to 6. After Ctrl-C, run the same command to resume.
    """
    node = node_of(home, credentials, restricted=not no_settings, shared=is_shared)
    lines, scope = _read_inputs(file, text), ["--shared"] * bool(is_shared)
    inputs = {number: line for number, line in lines.items() if line is not _BLANK}
    if not as_json:
        options["to"] = ask_for_lender(node, [type_], options, home, is_shared=bool(is_shared)) or options["to"]
    places = [os.path.abspath(place) for place in (options["repo"], options["dir"]) if place]
    rows, failed, printed = [], 0, 0
    keeps_lines = text and not as_json  # blank lines print null, so that each result is on the line of its input
    with _batch_key(key, [home, type_, text, inputs, places, options, *scope], scope) as (key, resumed), Bar() as bar:
        bar.show(f"0 of {len(inputs):,}", 0, len(inputs))
        tasks = node.map_tasks(type_, inputs.values(), as_json=not text, key=key, rerun=not no_rerun, **options)
        for done, (line, task) in enumerate(zip(inputs, tasks, strict=True), 1):
            if resumed and done == 1:
                warn(f"resuming batch {key}: skipping finished tasks")
            try:
                result = task.result()
            except TaskFailed as error:
                result, failed = None, failed + 1
                warn(f"line {line}: {error}")
            if as_json:
                rows.append({**task.info, "result": result})
            else:
                sys.stdout.write("null\n" * (line - printed - 1) * keeps_lines)
                printed = line
                print_json(result)
                sys.stdout.flush()
            bar.show(f"{done:,} of {len(inputs):,}", done, len(inputs))
    sys.stdout.write("null\n" * (len(lines) - printed) * keeps_lines)
    if as_json:
        print_json({"key": key, "tasks": rows})
    if failed:
        warn(f"{failed:,} of {len(inputs):,} tasks failed: rerun with --key {key} to retry only those")
    return int(FailureKind.REJECTED) if failed else 0


def _read_inputs(file: str, text: bool) -> dict[int, object]:
    """Return the inputs by line number. An invalid line is reported before any task is submitted."""
    name = "standard input" if file == "-" else file
    if file == "-" and sys.stdin.isatty():
        warn("type one input per line, then press Ctrl-D")
    try:
        content = saved_text(sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes())
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(error.encoding, "replace").replace("\r\n", "\n")
        number = before.count("\n") + before.count("\r") + 1
        raise UsageError(f"line {number} of {name} {NOT_UTF8}") from None
    # Concatenated files can each start with a byte-order mark.
    content = content.replace("\r", "\n").replace("\n\ufeff", "\n")
    # `splitlines` would also split at form feeds and Unicode separators, which can be part of an input.
    lines = enumerate(content.removesuffix("\n").split("\n") if content else (), 1)
    if text:
        inputs: dict[int, object] = {number: line if line.strip() else _BLANK for number, line in lines}
        if blank := [str(number) for number, line in inputs.items() if line is _BLANK]:
            numbers = ", ".join(blank[:_LISTED]) + (f" and {len(blank) - _LISTED:,} more" * (len(blank) > _LISTED))
            warn(f"skipping blank lines in {name}: {numbers}. The result of a blank line is null")
        return inputs
    hint = "add --text if the lines are plain text"
    return {number: parsed(line, f"line {number} of {name}", hint) for number, line in lines if line.strip()}


@contextmanager
def _batch_key(given: str | None, work: object, scope: list[str]) -> Iterator[tuple[str, bool]]:
    """Yield the batch's idempotency key, and a flag that is True if an interrupted batch is being resumed.

    The key is stored on disk until the batch finishes.
    """
    record = state_directory() / "batches" / sha256(json.dumps([given, work]).encode()).hexdigest()
    key, resumed, how = given or new_key(), False, "the same command"
    try:
        record.parent.mkdir(parents=True, exist_ok=True)
        record.symlink_to(key)  # creating a symlink is atomic
    except FileExistsError:
        key, resumed = os.readlink(record), True
    except OSError:
        how = f"the same command with --key {key}"
    try:
        yield key, resumed
    except KeyboardInterrupt:
        warn(f"the submitted tasks are still running: run {how} to resume the batch")
        warn(f"to stop them, run: zenmesh task cancel --batch {shlex.join([key, *scope])}")
        raise
    except Rejected as error:
        if error.error_code == Code.KEY_REUSED and given is None:
            warn("the files have changed since the batch was interrupted: run the command again to start a new batch")
            record.unlink(missing_ok=True)
        raise
    with suppress(OSError):
        record.unlink()
