"""Distinguishes a change that only adds tests from one that may weaken existing tests.

The new tests are located by indentation and removed from the file. What remains must equal the original file. When in
doubt, the file counts as changed. The result is a hint for the reviewer, not a proof, since a new test can run any
code.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from zenmesh.common.manifest import Kind
from zenmesh.common.test_files import has_test_name, is_test_setting
from zenmesh.files.trees.blobs import Edit

MAX_FILE = 1024 * 1024  # bytes

_TEST = re.compile(
    r"""\s*(?:(?:async|pub|public)\s+)*(?:(?:def|func|function|class)\s+([Tt]est\w*)|(?:fn|fun|void)\s+(\w+)"""
    r"""|(?:it|test|describe|context)[ (](["'`].*)|TEST(?:_[FP])?\((.*))"""
)
_ANNOTATION = ("@", "#[", "# ", "//")
_CONTINUATION = re.compile(r"\s*(?:[)\]}{]|end$)")
_IMPORT = re.compile(
    r"^(?:import|from|use|require) (?:[\w .,:]*+[({][^(){};]*+[)}])?+[^;\n]*+;?$",  # a list may span lines
    re.MULTILINE,
)
_COMMENT = re.compile(r"\s(?:#|//).*")
_SOURCE = re.compile(r"\bfrom \S+|^use [\w:]+::")
_CALLED_OR_DEFINED = re.compile(r"(?<![.\w])\w++(?=\()|(?:^|(?<=class ))\w+", re.MULTILINE)
_DATA = re.compile(r".*\.(?:json|csv|txt|xml|html|png)")
_STOPS_OTHERS = re.compile(r"\.only\b|\bf(?:it|describe)\b|TestMain|[Ee]xit ?\(|sys\.modules|autouse|@Before")


def only_adds_tests(path: str, edit: Edit, check: str) -> bool:
    """Return True if an edit to a test file leaves every existing test unchanged."""
    old, new = edit.base, edit.result
    if new is None or new.kind is Kind.LINK or new.size > MAX_FILE or is_test_setting(path, check):
        return False
    if old is not None and (old.kind is not new.kind or old.size > new.size):
        return False
    before, after = (one.read().decode(errors="surrogateescape") if one else "" for one in (old, new))
    if len(_STOPS_OTHERS.findall(after)) > len(_STOPS_OTHERS.findall(before)):
        return False
    if old is None:
        return has_test_name(path) or bool(_DATA.fullmatch(path)) or (path.endswith("/__init__.py") and not after)
    (old_imports, old_lines), (imports, lines) = _split(before), _split(after)
    taken = {"*", *(words[-1] for words in old_imports), *_CALLED_OR_DEFINED.findall(before)}
    if old_imports - imports or any(words[-1] in taken for words in imports - old_imports):
        return False  # a name in the old tests may mean something else now
    return lines != old_lines and _without_new_tests(lines, set(map(_name, old_lines))) == old_lines


def _split(text: str) -> tuple[set[tuple[str, ...]], list[str]]:
    """Split the source code `text` into a set of its imports and a list of its other non-empty lines."""
    text = "\n".join(map(str.rstrip, text.splitlines()))
    imports = {words for statement in _IMPORT.findall(text) for words in _imported(_COMMENT.sub("", statement))}
    return imports, list(filter(None, _IMPORT.sub("", text).split("\n")))


def _imported(statement: str) -> Iterator[tuple[str, ...]]:
    """Yield a tuple for each name that an import statement imports.

    The first element is the source module. The last is the name that the statement binds, which may be an alias.
    """
    source = " ".join(_SOURCE.findall(statement))
    for item in re.split(r"[,\n]", _SOURCE.sub("", statement)):
        if words := [word for word in re.findall(r"\w+|\*", item) if word != "import"]:
            yield source, *words


def _without_new_tests(lines: list[str], known: set[str]) -> list[str]:
    """Return `lines` without the newly added tests and their annotations, such as decorators and comments.

    `known` contains the names of the tests in the original file. Tests with these names are always kept. A new test
    that reuses such a name would override the original test, so it must remain visible as a change.
    """
    kept: list[str] = []
    annotated: dict[int, int] = {}  # by indentation: where in `kept` the annotations of the next statement begin
    cutting = None  # the indentation of the test that is cut out
    for line in lines:
        depth, continues = len(line) - len(line.lstrip()), _CONTINUATION.match(line)
        if cutting is not None and (depth > cutting or (depth == cutting and continues)):
            continue
        cutting = None
        if (name := _name(line)) and name not in known:
            del kept[annotated.pop(depth, len(kept)) :]
            cutting = depth
            continue
        if line.lstrip().startswith(_ANNOTATION):
            annotated.setdefault(depth, len(kept))
        elif not continues:
            annotated.pop(depth, None)
        kept.append(line)
    return kept


def _name(line: str) -> str:
    """Return the name of the test that starts on this line, or ""."""
    return "".join(found.groups("")) if (found := _TEST.match(line)) else ""
