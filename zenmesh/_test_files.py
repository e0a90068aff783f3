"""Tells by a path whether a file is a test, or decides how tests run. It is pure: the node uses it too.

A change of such a file can make a check pass without the work. Tests inside a source file, as in Rust, are not seen.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

_DIRECTORY = re.compile(
    r"(?i:(.*[._-])?(tests?|specs?)|(unit|integration)tests?|testing|test[_-]?(data|suite|cases|utils)"
    r"|__(tests|mocks|snapshots|fixtures)__|fixtures|e2e|cypress|t)|.*[a-z]Tests?"
)
_NAME = re.compile(
    r"(?i:(tests?|tst)([._-].*)?|.+[._-](tests?|specs?|unittest|cy)\.[^.]+|.+\.(snap|bats|feature|t))"
    r"|Test[A-Z].*|.*[a-z0-9](Tests?|TestCase|Spec|IT)\.[^.]+"
)
_SETTING = re.compile(
    r"\.zenmesh\.toml|(GNUm|M|m)akefile|[Jj]ustfile|Taskfile\.ya?ml"
    r"|conftest\.py|(site|user)customize\.py|.+\.pth|\.?pytest\.(ini|toml)|tox\.(ini|toml)|noxfile\.py|\.coveragerc"
    r"|pyproject\.toml|setup\.cfg"
    r"|package\.json|\.npmrc|(jest|vitest|vite|playwright|cypress|karma|ava)\.(config|conf|setup|workspace)\..+"
    r"|\.mocharc.*|setupTests\..+"
    r"|Cargo\.toml|nextest\.toml|go\.(mod|work)"
    r"|pom\.xml|(build|settings)\.gradle(\.kts)?|gradlew|mvnw|testng\.xml|junit-platform\.properties|build\.sbt"
    r"|CMakeLists\.txt|CTest.*\.cmake|meson\.build|Makefile\.am|BUILD(\.bazel)?"
    r"|Rakefile|\.rspec|phpunit\.xml.*|.+\.runsettings|mix\.exs"
)
_PROGRAM = re.compile(r"(?:^|[;&|(])\s*(?:\w+=\S*\s+)*(?:(?:ba|z)?sh\s+(?:-\w+\s+)*)?([\w./-]+)", re.MULTILINE)
_MODULE = re.compile(r"\s-m\s+(\w+)")


def is_test(path: str) -> bool:
    """Return True for a test or its data. `path` starts at the top of the repository, and has slashes."""
    *directories, name = path.split("/")
    return bool(_NAME.fullmatch(name)) or any(map(_DIRECTORY.fullmatch, directories))


def is_test_setting(path: str, check: str = "") -> bool:
    """Return True for a file that decides how tests run: a runner's settings, or a program that `check` starts."""
    if _SETTING.fullmatch(path.rpartition("/")[2]) or path.endswith(".cargo/config.toml"):
        return True
    programs = {program.removeprefix("./") for program in _PROGRAM.findall(check)}
    modules = {f"{module}{end}" for module in _MODULE.findall(check) for end in (".py", "/__main__.py")}
    return path in programs | modules


def touched_tests(paths: Iterable[str], check: str = "") -> list[str]:
    """Return those of the changed `paths` that are tests or their settings, sorted."""
    return sorted(path for path in set(paths) if is_test(path) or is_test_setting(path, check))
