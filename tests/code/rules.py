"""Tidiness as a table of rules: each reads one file and yields what is wrong there.

The linter holds what a linter can (unused code, commented-out code, `print`, relative imports, missing docstrings).
Here is the rest: docstrings that say something, no iteration whose order depends on hashing, no trace of the machine
a file was written on. A rule is a function from a file to its findings, and a row of `RULES` with the files that it
judges.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.code.hashing import iterations_by_hash
from tests.code.sources import PURE, Source

MIN_DOCSTRING_CHARS = 30

Finding = tuple[int, str]  # line, what is wrong


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """`check` yields the findings of a file, if the rule `judges` it."""

    judges: Callable[[Source], bool]
    check: Callable[[Source], Iterator[Finding]]


def module_docstring(source: Source) -> Iterator[Finding]:
    """A module says what it is for, in more than its own name."""
    docstring = ast.get_docstring(source.tree) or ""
    if len(docstring) < MIN_DOCSTRING_CHARS:
        yield 1, f"the module's docstring says too little: {docstring!r}"


def leftovers(source: Source) -> Iterator[Finding]:
    """What is left to do lies in the tracker, not in the code."""
    words = "|".join(("TO" + "DO", "FIX" + "ME", "XX" + "X", "HA" + "CK"))
    yield from _matches(source, re.compile(rf"\b(?:{words})\b"), "left over")


def traces_of_a_machine(source: Source) -> Iterator[Finding]:
    """No path of anyone's machine and no package registry: those who clone this have others."""
    paths = r"(?<![\w.~*])/(?:work|root|home|Users)/(?!agent\b)[\w.-]+"  # /home/agent is in the sandbox
    hosts = "|".join(map(re.escape, ("pypi" + ".org", "python" + "hosted.org", "npm" + "js.org", "npm" + "js.com")))
    yield from _matches(source, re.compile(paths), "a path of one machine")
    yield from _matches(source, re.compile(rf"{hosts}|--(?:extra-)?index-url|--find-links\s*=?\s*/"), "a registry")


def real_sleep(source: Source) -> Iterator[Finding]:
    """A test waits for conditions: it may poll in a loop, never hope that a while is long enough."""
    polls = {id(inner) for node in ast.walk(source.tree) if isinstance(node, ast.While) for inner in ast.walk(node)}
    for node in ast.walk(source.tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "time.sleep" and id(node) not in polls:
            yield node.lineno, "time.sleep outside of a polling loop: wait for a condition"


def hash_order(source: Source) -> Iterator[Finding]:
    """No order that depends on hashing reaches an effect or an encoding."""
    yield from iterations_by_hash(source.tree)


def _found(source: Source, pattern: re.Pattern[str]) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(source.text.splitlines(), 1):
        for match in pattern.finditer(line):
            yield number, match.group()


def _matches(source: Source, pattern: re.Pattern[str], what: str) -> Iterator[Finding]:
    for line, found in _found(source, pattern):
        yield line, f"{what}: {found!r}"


def _python(source: Source) -> bool:
    return source.is_python


def _anything(source: Source) -> bool:
    return True


def _test(source: Source) -> bool:
    return source.is_python and source.within("tests") and not source.within("tests/support")


RULES: dict[str, Rule] = {
    "module docstring": Rule(judges=_python, check=module_docstring),
    "leftovers": Rule(judges=_anything, check=leftovers),
    "traces of a machine": Rule(judges=_anything, check=traces_of_a_machine),
    "real sleep": Rule(judges=_test, check=real_sleep),
    "hash order": Rule(judges=lambda source: source.is_python and source.within(*PURE, "chaos"), check=hash_order),
}
