"""Style rules that the linter cannot check: useful docstrings, no hash order, and no paths of a developer's machine.

A rule is a function from a file to its findings. Its row in `RULES` names the files that it checks.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from lending.gateway.mirrors.names import NPM, PYPI, pypi_files
from tests.code.hashing import iterations_by_hash
from tests.code.sources import PURE, Source

MIN_DOCSTRING_CHARS = 30

Finding = tuple[int, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """A style rule: `judges` selects the files, and `check` yields the findings in each of them."""

    judges: Callable[[Source], bool]
    check: Callable[[Source], Iterator[Finding]]


def module_docstring(source: Source) -> Iterator[Finding]:
    """Report a module docstring that is missing or too short."""
    found = re.match(r'(?:#.*\n|\n)*r?"""((?s:.*?))"""', source.text)  # parsing every file would take seconds
    docstring = found[1].strip() if found else ""
    if len(docstring) < MIN_DOCSTRING_CHARS:
        yield 1, f"the module's docstring says too little: {docstring!r}"


def traces_of_a_machine(source: Source) -> Iterator[Finding]:
    """Report local paths and the domains of package registries, because these differ between machines."""
    paths = r"(?<![\w.~*])/(?:work|root|home|Users)/(?!agent\b)[\w.-]+"  # /home/agent is in the sandbox
    hosts = "|".join(re.escape(host.split(".")[-2] + ".") for host in (PYPI, pypi_files(), NPM))
    yield from _matches(source, re.compile(paths), "a path of one machine")
    yield from _matches(
        source, re.compile(rf"(?:{hosts})(?:org|com)\b|--(?:extra-)?index-url|--find-links\s*=?\s*/"), "a registry"
    )


def real_sleep(source: Source) -> Iterator[Finding]:
    """Report `time.sleep` outside of a polling loop: a test must not sleep for a fixed time."""
    if "time.sleep" not in source.text:
        return
    polls = {id(inner) for node in ast.walk(source.tree) if isinstance(node, ast.While) for inner in ast.walk(node)}
    for node in ast.walk(source.tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "time.sleep" and id(node) not in polls:
            yield node.lineno, "time.sleep outside of a polling loop: wait for a condition"


def hash_order(source: Source) -> Iterator[Finding]:
    """Report iteration over a set, because hash order must not affect an effect or an encoding."""
    yield from iterations_by_hash(source.tree)


def raise_in_except_star(source: Source) -> Iterator[Finding]:
    """Report a new exception in `except*`. Debian's Python 3.11.2 wraps it in a group, so no caller catches it."""
    statements = ast.walk(source.tree) if "except*" in source.text else ()
    for handler in (one for node in statements if isinstance(node, ast.TryStar) for one in node.handlers):
        for node in ast.walk(handler):
            if isinstance(node, ast.Raise) and node.exc:
                yield node.lineno, "raise in except*: use `except ExceptionGroup`, or raise after the statement"


def _matches(source: Source, pattern: re.Pattern[str], what: str) -> Iterator[Finding]:
    for match in pattern.finditer(source.text):
        yield source.text.count("\n", 0, match.start()) + 1, f"{what}: {match.group()!r}"


def _python(source: Source) -> bool:
    return source.is_python


def _anything(source: Source) -> bool:
    return True


def _deterministic(source: Source) -> bool:
    return source.is_python and source.within(*PURE, "chaos") and not source.within("chaos/live")


def _test(source: Source) -> bool:
    return source.is_python and source.within("tests") and not source.within("tests/support")


RULES: dict[str, Rule] = {
    "module docstring": Rule(judges=_python, check=module_docstring),
    "traces of a machine": Rule(judges=_anything, check=traces_of_a_machine),
    "real sleep": Rule(judges=_test, check=real_sleep),
    "raise in except*": Rule(judges=_python, check=raise_in_except_star),
    "hash order": Rule(judges=_deterministic, check=hash_order),
}
