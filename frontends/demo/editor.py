"""The agents of `demo --web`: a `formatter` that converts single quotes, and a `reviewer` that finds long functions.

Both do real work on Python files, without a model. They pause after each file, so that the user has time to watch and
migrate them.
"""

from __future__ import annotations

import ast
import sys
import tokenize
from pathlib import Path

from zenmesh.agent import Task, agent

_PAUSE_S = 1.5
_LONG_LINES = 40


def format_quotes(path: Path) -> list[str]:
    """Change single quotes to double quotes in simple strings. Return a description of each change."""
    with path.open(encoding="utf-8") as file:
        lines = list(file)
    changed = []
    for token in list(tokenize.generate_tokens(iter(lines).__next__)):
        inner = token.string[1:-1]
        if token.type == tokenize.STRING and token.string[0] == "'" and not {*"'\"\n"} & {*inner}:
            (row, start), (_, end) = token.start, token.end
            lines[row - 1] = f'{lines[row - 1][:start]}"{inner}"{lines[row - 1][end:]}'
            changed.append(f'line {row}: {token.string} is now "{inner}"')
    path.write_text("".join(lines), encoding="utf-8")
    return changed


def find_long_functions(path: Path) -> list[str]:
    """Return a description of each long function in the file."""
    return [
        f"line {node.lineno}: {node.name} has {length} lines"
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.FunctionDef) and (length := (node.end_lineno or 0) - node.lineno + 1) > _LONG_LINES
    ]


JOBS = {"formatter": format_quotes, "reviewer": find_long_functions}


@agent()
def editor(task: Task) -> dict[str, int]:
    """Format or review each Python file in the task, and return the number of findings per file.

    If the task has no files, its text is processed as a file.
    """
    if not any(task.dir.glob("*.py")):
        (task.dir / "input.py").write_text(str(task.input), encoding="utf-8")
    files = sorted(task.dir.glob("*.py"))
    counts: dict[str, int] = task.saved or {}
    for path in files[len(counts) :]:
        task.say(f"read {path.name}", kind="tool")
        findings = JOBS[sys.argv[1]](path)
        for finding in findings[:3]:
            task.say(f"  {finding}")
        counts[path.name] = len(findings)
        task.save(counts)
        task.progress(len(counts) / len(files), f"{len(counts)} of {len(files)} files")
        task.sleep(_PAUSE_S)
    return counts


if __name__ == "__main__":
    editor.run()
