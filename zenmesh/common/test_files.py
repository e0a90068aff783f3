"""Recognize test files, and files that configure a project's check command.

By changing such a file, an agent can make a check pass without doing the work. Tests inside source files, as in Rust,
are not detected. This module does no I/O, so the node can use it too.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import dropwhile, pairwise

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
_TOOLS = (  # linters, formatters and type checkers whose config files are named after them
    "ruff|flake8|pylint|mypy|(based)?pyright|ty|pyrefly|pyre|pytype|isort|bandit|pydocstyle|pycodestyle|yapf"
    "|codespell|typos|import-?linter|semgrep|[tj]s(config|lint)|eslint|oxlint|oxfmt|biome|prettier|stylelint|jshint"
    "|dprint|deno|xo|knip|cspell|markdownlint(-cli2)?|yamllint|yamlfmt|hadolint|shellcheck|actionlint|sqlfluff"
    "|tflint|ansible-lint|vale|buf|golangci|staticcheck|revive|clippy|rustfmt|deny|clang-(format|tidy)|cpplint"
    "|cppcheck|checkstyle|pmd|spotbugs|detekt|scalafmt|scalafix|swiftlint|swift-?format|rubocop|phpcs"
    "|phpstan|psalm|php-cs-fixer|credo|luacheck|stylua|hlint|lintr|analysis_options|stylecop"
    "|nyc|c8|codecov|pre-commit|lefthook|lint-?staged"
)
_TOOL_SETTING = re.compile(
    rf"(?i:\.({_TOOLS})[._-]?(rc|config(uration)?|ignore|todo)?(\..+)?"
    rf"|({_TOOLS})(rc|\.config\..+|(config|[.-][\w.-]+)?\.(toml|ini|cfg|conf|jsonc?|ya?ml|xml|neon)(\.dist)?))"
    r"|\.(editor|global|flow)config|\.formatter\.exs|\.standard\.yml|\.style\.yapf|_typos\.toml|_clang-format|Directory\.Build\.(props|targets)|.+\.ruleset|Steepfile"
)
_CI = re.compile(
    r"\.(github/(workflows|actions|linters)|(gitea|forgejo)/workflows|gitlab/ci|circleci|buildkite|woodpecker|husky)/.+"
    r"|(\.(gitlab-ci|travis|drone|cirrus|woodpecker)|\.?appveyor|(azure|bitbucket)-pipelines)\.ya?ml|Jenkinsfile"
)
_SETTINGS_OPTION = re.compile(
    r"--?([\w-]*(conf(ig)?|configuration|rc|settings|rules?(et)?|baseline|ignore-path|suppressions?)(-?(file|path))?)"
    r"|--(project|ini|options|(make|just|task|nox)file|manifest-path)"
)
_SHORT_OPTION = re.compile(r"-[cfp]|--file")  # these options name a config file only if their value looks like one
_SETTINGS_FILE = re.compile(r".*(\.(toml|ini|cfg|conf|jsonc?|ya?ml|xml|neon|mk)|rc|conf(ig)?\.\w+|[Mm]akefile.*)")
_STARTER = re.compile(  # an interpreter or wrapper that precedes the program
    r"(ba|da|z)?sh|source|\.|python[\d.]*|node|tsx|ts-node|deno|bun|ruby|perl|php|lua|Rscript|pwsh"
    r"|env|exec|time|timeout|nice|xvfb-run|uv|poetry|pdm|pipenv|npx|bundle|run|\d+[smh]?"
)
_PREFIX = re.compile(r"\w+=.*|if|then|elif|else|while|until|do|[!{]", re.DOTALL)
_MODULE = re.compile(r"\s-m\s+(\w+)")


def is_test(path: str) -> bool:
    """Return True for a test or test data. `path` is slash-separated and relative to the repository root."""
    return has_test_name(path) or any(map(_DIRECTORY.fullmatch, path.split("/")[:-1]))


def has_test_name(path: str) -> bool:
    """Return True if the file name identifies a test. Being in a test directory is not enough."""
    return _NAME.fullmatch(path.rpartition("/")[2]) is not None


def is_test_setting(path: str, check: str = "") -> bool:
    """Return True for a file that influences whether a check passes.

    This covers the configuration of test runners, linters, formatters, type checkers and CI, and any file that the
    command `check` executes or uses as configuration.
    """
    name = path.rpartition("/")[2]
    if _SETTING.fullmatch(name) or _TOOL_SETTING.fullmatch(name) or _CI.fullmatch(path):
        return True
    return path.endswith(".cargo/config.toml") or path in _used_by(check)


@lru_cache(maxsize=8)
def _used_by(check: str) -> frozenset[str]:
    """Return the paths that the command `check` may execute or read as configuration.

    Files that the command merely examines are not included.
    """
    paths = {f"{module}{end}" for module in _MODULE.findall(check) for end in (".py", "/__main__.py")}
    directory = ""
    for words in commands_in(check):
        if words[0] == "cd":
            directory = posixpath.join(directory, words[-1])
        for word in (*_programs(words), *_settings(words)):
            paths |= {posixpath.normpath(posixpath.join(start, word)) for start in ("", directory)}
    return frozenset(paths)


def _programs(words: list[str]) -> Iterator[str]:
    for word in words:
        if not (word.startswith("-") or _PREFIX.fullmatch(word)):
            yield word
            if not _STARTER.fullmatch(posixpath.basename(word)):
                return


def _settings(words: list[str]) -> Iterator[str]:
    for word, following in pairwise([*words, ""]):
        option, _, value = word.partition("=")
        value = value or following
        if _SETTINGS_OPTION.fullmatch(option) or (
            _SHORT_OPTION.fullmatch(option) and _SETTINGS_FILE.fullmatch(value)
        ):
            yield value


def commands_in(script: str) -> list[list[str]]:
    """Split a shell script into commands, including commands nested in `sh -c`.

    Each command is a list of words that starts with the program's name.
    """
    lexer = shlex.shlex(script.replace("\\\n", ""), posix=True, punctuation_chars=";&|()\n")
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t\r", True, ""
    commands: list[list[str]] = [[]]
    with suppress(ValueError):  # a quote is not closed
        for word in lexer:
            last = commands[-1]
            if word == "&" and last and last[-1].endswith(">"):  # as in 2>&1
                continue
            if word and not word.strip(lexer.punctuation_chars):
                commands.append([])
            elif last[1:] and last[0].endswith("sh") and re.fullmatch(r"-\w*c", last[-1]):
                commands += [*commands_in(word), []]
            else:
                last.append(word)
    found = (list(dropwhile(_PREFIX.fullmatch, words)) for words in commands)
    return [words for words in found if words and not words[0].startswith("#")]


def touched_tests(paths: Iterable[str], check: str = "") -> list[str]:
    """Return the changed `paths` that are tests or test configuration, sorted."""
    return sorted(path for path in set(paths) if is_test(path) or is_test_setting(path, check))
