"""Detects which package managers a directory uses, and provides the usual setup and test commands for each.

The files are only read, and any of them may be malformed. Only simple package names and versions from those files are
ever included in a command.
"""

from __future__ import annotations

import json
import re
import shlex
import tomllib
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from lending.gateway.mirrors.names import NPM, intercepted_hosts

MAX_BYTES = 8 << 20  # the maximum number of bytes read from a file
WORD = re.compile(r"\w[\w.-]*", re.ASCII)

_PYTEST = re.compile(r"\bpytest\b")
# rspec's matchers and lint rules do not include the test runner.
_RSPEC = re.compile(r"(?<![\w-])rspec(-core|-rails)?(?![\w-])")
_GRADLE = (  # the wrapper's download is redirected to GitHub
    *("services.gradle.org", "github.com", "release-assets.githubusercontent.com"),
    *("plugins.gradle.org", "plugins-artifacts.gradle.org"),
)
_RANGE = re.compile(r"[\^~<>=]* ?\d[\w.^~<>=|* -]{0,60}", re.ASCII)
_LOCKED_PNPM = re.compile(
    r"packageManagerDependencies:\s(?: {6}.*\s)*? {6}pnpm:\s+specifier: .*\s+version: (\d[\w.-]*)"
)
_PNPMS = {"5": "7", "6": "8"}  # keyed by the lock file version that each writes
_YARNS = {"4": "2", "5": "3", "6": "3"}
_REQUIREMENTS = ("", "-dev", "_dev", "-test", "_test", "-tests")  # suffixes of "requirements"


class Manager(NamedTuple):
    """A package manager that a directory uses.

    `check` is the test command, which is empty if no tests were detected.
    """

    file: str  # the file that identifies it
    setup: str
    check: str
    tools: tuple[str, ...]  # the programs that it needs
    hosts: tuple[str, ...] = ()  # download hosts, in addition to those in its lock file


class Directory:
    """Read access to a directory's files. A missing or unreadable file is treated as empty."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def has(self, name: str) -> bool:
        return (self.path / name).exists()

    def text(self, name: str) -> str:
        with suppress(OSError):
            if (self.path / name).is_file():
                with (self.path / name).open("rb") as file:
                    return file.read(MAX_BYTES).decode("utf-8-sig", errors="replace")
        return ""

    def table(self, name: str, *keys: str) -> dict[str, Any]:
        """Return the table at `keys` in a TOML or JSON file."""
        value: object = None
        with suppress(ValueError, RecursionError):
            value = (tomllib.loads if name.endswith(".toml") else json.loads)(self.text(name))
        for key in keys:
            value = value.get(key) if isinstance(value, dict) else None
        return value if isinstance(value, dict) else {}


def has_version_from_git(here: Directory) -> bool:
    """Return True if the project's build derives its version from git tags."""
    builders = r"setuptools[-_]scm|hatch-vcs|dynamic-versioning|versioneer|git describe"
    return any(re.search(builders, here.text(name)) for name in ("pyproject.toml", "setup.py", "Makefile"))


def _with_pytest(here: Directory, *keys: str) -> str:
    """Return the name of a `pyproject.toml` dependency list that includes pytest, preferring `dev`."""
    lists = here.table("pyproject.toml", *keys)
    names = [name for name, packages in lists.items() if WORD.fullmatch(name) and _PYTEST.search(str(packages))]
    return "dev" if "dev" in names else next(iter(names), "")


def _python(here: Directory) -> Manager | None:
    group, extra = _with_pytest(here, "dependency-groups"), _with_pytest(here, "project", "optional-dependencies")

    def tests(python: str, *declared: str) -> str:
        if any(_PYTEST.search(here.text(name)) for name in declared):
            return f"{python} -m pytest -q"
        if here.has("manage.py"):
            return f"{python} manage.py test"
        return f"{python} -m unittest" * (here.has("tests/__init__.py") or any(here.path.glob("test*.py")))

    if here.has("uv.lock"):
        more = " --all-packages" * bool(here.table("pyproject.toml", "tool", "uv", "workspace"))
        more += f" --group {group}" * (group != "dev") if group else f" --extra {extra}" * bool(extra)
        return Manager("uv.lock", f"uv sync --frozen{more}", tests("uv run --no-sync python", "uv.lock"), ("uv",))
    # A venv in Poetry's cache directory would outlive the setup that created it.
    poetry = "POETRY_VIRTUALENVS_IN_PROJECT=1 poetry install"
    for lock, tool, setup in (
        ("poetry.lock", "poetry", poetry + f" --extras {extra}" * bool(extra)),
        ("pdm.lock", "pdm", "pdm sync" + f" --group {extra}" * bool(extra)),
        ("Pipfile.lock", "pipenv", "PIPENV_VENV_IN_PROJECT=1 pipenv sync --dev"),
    ):
        if here.has(lock):
            return Manager(lock, setup, tests(f"{tool} run python", lock), (tool,))
    lists = [name for end in _REQUIREMENTS if here.has(name := f"requirements{end}.txt")]
    wanted = [f"-r {name}" for name in lists]
    if here.table("pyproject.toml", "project") or here.has("setup.py"):
        wanted += [f"-e '.[{extra}]'" if extra else "-e ."]
    if not wanted:
        return None
    files = [*lists, *filter(here.has, ("pyproject.toml", "setup.py"))]
    check = tests(". .venv/bin/activate && python", *files)  # tests may start the project's own programs
    install = ".venv/bin/pip install"
    if "pytest" in check and not (extra or any(_PYTEST.search(here.text(name)) for name in lists)):
        wanted.append(f"--group {group}" if group else "pytest")
        # Older pip versions do not support groups.
        install = f"{install} 'pip>=25.1' && {install}" if group else install
    return Manager(files[0], f"python3 -m venv .venv && {install} {' '.join(wanted)}", check, ("python3",))


def _node(here: Directory) -> Manager | None:
    script = here.table("package.json", "scripts").get("test")
    # The placeholder that `npm init` writes.
    has_tests = isinstance(script, str) and "no test specified" not in script
    is_classic = "yarn lockfile v1" in here.text("yarn.lock")[:200]
    for file, tool, setup in (
        ("pnpm-lock.yaml", "pnpm", "pnpm install --frozen-lockfile"),
        ("yarn.lock", "yarn", "yarn install --frozen-lockfile" if is_classic else "yarn install --immutable"),
        ("bun.lock", "bun", "bun install --frozen-lockfile"),
        ("bun.lockb", "bun", "bun install --frozen-lockfile"),
        ("package-lock.json", "npm", "npm ci"),
        ("npm-shrinkwrap.json", "npm", "npm ci"),
        ("package.json", "npm", "npm install --no-package-lock"),
    ):
        if here.has(file):
            if package := _package_of(here, tool, is_classic):
                forget = "hash -r && " if tool == "npm" else ""  # the shell caches the path of the old npm
                setup = f"npm install -g {package} && {forget}{setup}"
            hosts = ("registry.yarnpkg.com",) * (tool == "yarn")
            return Manager(
                file, setup, f"{tool} run test" * has_tests, ("bun",) if tool == "bun" else ("node", "npm"), hosts
            )
    return None


def _package_of(here: Directory, tool: str, is_classic: bool) -> str:
    """Return the npm package to install in order to get the package manager `tool`.

    The package is pinned to the version that the project uses. Corepack is not used to install it, because Node.js 25
    and later do not include Corepack.
    """
    pinned = _pinned(here, tool)
    if tool == "pnpm":
        lock = here.text("pnpm-lock.yaml")
        if locked := _LOCKED_PNPM.search(lock):
            return f"pnpm@{locked[1]}"
        form = re.search(r"lockfileVersion: '?(\d+)", lock)
        # Pnpm 10 would drop the first of the lock file's two YAML documents.
        newest = "11" if lock.startswith("---") else "10"
        return shlex.quote(f"pnpm@{pinned or _PNPMS.get(form[1] if form else '', newest)}")
    if tool == "npm":
        return pinned and shlex.quote(f"npm@{pinned}")
    if tool != "yarn":
        return ""
    if is_classic or "yarnPath:" in here.text(".yarnrc.yml"):  # Yarn 1 launches the version stored in the repository
        return "yarn@1"
    form = re.search(r"^__metadata:\s+version: (\d+)", here.text("yarn.lock"), re.MULTILINE)
    return shlex.quote(f"@yarnpkg/cli-dist@{pinned or _YARNS.get(form[1] if form else '', '4')}")


def _pinned(here: Directory, tool: str) -> str:
    """Return the version or range that package.json specifies for the package manager `tool`, or ""."""
    name, _, version = str(here.table("package.json").get("packageManager")).partition("@")
    named = here.table("package.json", "devEngines").get("packageManager")
    for engine in ({"name": name, "version": version}, *(named if isinstance(named, list) else [named])):
        is_for_tool = isinstance(engine, dict) and engine.get("name") == tool
        if is_for_tool and (found := _RANGE.fullmatch(str(engine.get("version")).partition("+")[0])):
            return found[0]
    return ""


def _rust(here: Directory) -> Manager | None:
    check = "cargo test --offline" + " --workspace" * bool(here.table("Cargo.toml", "workspace"))
    if here.has("Cargo.lock"):
        return Manager("Cargo.lock", "cargo fetch --locked", check, ("cargo",))
    return Manager("Cargo.toml", "cargo fetch", check, ("cargo",)) if here.has("Cargo.toml") else None


def _go(here: Directory) -> Manager | None:
    return Manager("go.mod", "go mod download", "go test ./...", ("go",)) if here.has("go.mod") else None


def _ruby(here: Directory) -> Manager | None:
    file = next(filter(here.has, ("Gemfile.lock", "Gemfile")), "")
    runner = "rspec" if _RSPEC.search(here.text(file)) else "rake test" * here.has("Rakefile")
    return Manager(file, "bundle install", runner and f"bundle exec {runner}", ("bundle",)) if file else None


def _php(here: Directory) -> Manager | None:
    file = next(filter(here.has, ("composer.lock", "composer.json")), "")
    check = "vendor/bin/phpunit" * ("phpunit/phpunit" in here.table("composer.json", "require-dev"))
    return Manager(file, "composer install --no-interaction", check, ("composer",)) if file else None


def _java(here: Directory) -> Manager | None:
    if here.has("pom.xml"):
        maven, tool = ("./mvnw", "java") if here.has("mvnw") else ("mvn", "mvn")
        return Manager("pom.xml", f"{maven} -B dependency:go-offline", f"{maven} -B test", (tool,))
    if here.has("gradlew"):
        return Manager(
            "gradlew", "./gradlew --no-daemon testClasses", "./gradlew --no-daemon test", ("java",), _GRADLE
        )
    return None


_LANGUAGES: dict[str, Callable[[Directory], Manager | None]] = {
    "python": _python, "node": _node, "rust": _rust, "go": _go, "ruby": _ruby, "php": _php, "java": _java,
}  # fmt: skip
_REGISTRIES = {
    "node": (NPM,),
    "rust": ("index.crates.io", "static.crates.io"),
    "go": ("proxy.golang.org", "sum.golang.org"),
    "ruby": ("rubygems.org", "index.rubygems.org"),
    "php": ("repo.packagist.org", "api.github.com", "codeload.github.com"),
    "java": ("repo.maven.apache.org",),
}


def managers_in(here: Directory) -> Iterator[tuple[str, Manager]]:
    """Yield each language used in a directory, with its package manager."""
    for language, find in _LANGUAGES.items():
        if manager := find(here):
            registry = intercepted_hosts("pypi") if language == "python" else _REGISTRIES[language]
            yield language, manager._replace(hosts=(*registry, *manager.hosts))
