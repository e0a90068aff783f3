"""A JSON-lines agent that makes the same edits as `coder.py`, for machines where coding agents cannot run.

For safety, it accepts only the demo's own files, and never runs a borrower's commands. These limits are needed
because it may run without a sandbox, and remains available to borrowers after `demo --keep`.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from frontends.demo import coder, shop
from zenmesh.agent import Failed, Task, agent

_EDITS = (coder.ADD_PRICES, coder.KEEP_DISCOUNT, coder.TEST_EMPTY_LIST)


@agent()
def stand_in(task: Task) -> str:
    """Answer one of the demo's two requests."""
    if not is_demo_project(task.dir):
        raise Failed("I follow a script, and only work on the files of `zenmesh demo`")
    if "failing test" in str(task.input):
        answer = _fix_total(task)
    elif "empty list" in str(task.input):
        _edit(task, *coder.TEST_EMPTY_LIST)
        answer = "I added the test."
    else:
        raise Failed("I follow a script, and only understand the prompts of `zenmesh demo`")
    if not _check(task):
        raise Failed("the check failed")
    if not (task.dir / ".git").exists():  # with --dir, only the files in `out` are returned
        shutil.copytree(task.dir, task.out, dirs_exist_ok=True)
    return answer


def is_demo_project(directory: Path) -> bool:
    """Return True if `directory` contains exactly the demo's files, with or without the scripted edits."""
    paths = [path for path in directory.iterdir() if path.name != ".git"]
    if any(path.name not in shop.FILES or path.is_symlink() or not path.is_file() for path in paths):
        return False
    versions = [shop.FILES]
    for name, old, new in _EDITS:
        versions.append(versions[-1] | {name: versions[-1][name].replace(old, new)})
    return {path.name: path.read_text(errors="replace") for path in paths} in versions


def _fix_total(task: Task) -> str:
    if task.saved:
        task.say(coder.MOVED)
    else:
        task.say(coder.GREETING)
        _edit(task, *coder.ADD_PRICES)
        task.save("edited")
        task.say(coder.WAITING, kind="tool")
        task.sleep(coder.WAIT_S)
    if not _check(task):
        task.say("The check failed because I dropped the discount.")
        _edit(task, *coder.KEEP_DISCOUNT)
    return "total() now adds up the prices and applies the discount."


def _edit(task: Task, name: str, old: str, new: str) -> None:
    path = task.dir / name
    before = path.read_text()
    path.write_text(after := before.replace(old, new))
    task.say(f"Edit {name}", kind="tool")
    for sign, text, other in (("-", before, after), ("+", after, before)):
        for line in text.splitlines():
            if line not in other.splitlines():
                task.say(f"    {sign}{line}")


def _check(task: Task) -> bool:
    task.say(shop.CHECK, kind="tool")
    ran = subprocess.run([sys.executable, *shop.CHECK.split()[1:]], cwd=task.dir, capture_output=True, text=True)
    task.say(f"    {(ran.stdout + ran.stderr).strip()}")
    return ran.returncode == 0


if __name__ == "__main__":
    stand_in.run()
