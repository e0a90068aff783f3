"""The wheel, the dependencies and the lock files match their declarations."""

from __future__ import annotations

import ast
import functools
import re
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator, Mapping
from importlib import metadata
from pathlib import Path, PurePosixPath

import pytest

from tests.code.sources import PACKAGES, ROOT, all_sources, modules
from tests.support.installing import PLACEHOLDERS

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
LOCKS = ("requirements.lock", "requirements-dev.lock")
_PIN = re.compile(r"^(?P<name>[a-z0-9][a-z0-9._-]*)==(?P<version>[^\s;\\]+)", re.IGNORECASE)


def normal(name: str) -> str:
    """Return a distribution's normalized name (PEP 503)."""
    return re.sub(r"[-_.]+", "-", name).lower()


def declared(*extras: str) -> set[str]:
    """Names of the direct dependencies, without the placeholders."""
    ranges = PROJECT["dependencies"] + [text for extra in extras for text in PROJECT["optional-dependencies"][extra]]
    return {normal(re.split(r"[<>=!~\[; ]", text, maxsplit=1)[0]) for text in ranges} - PLACEHOLDERS


def on_demand() -> set[str]:
    """Return the packages that a make target, benchmark or test pins and installs into a separate environment."""
    files = (
        "Makefile",
        "benchmarks/a2a_echo.py",
        "benchmarks/durable_engines.py",
        "benchmarks/messages.py",
        "benchmarks/task_queues.py",
        "tests/support/small_model/__init__.py",
    )
    text = "".join((ROOT / file).read_text() for file in files)
    return {normal(name).removesuffix("-py") for name in re.findall(r"([a-z][a-z0-9_-]*)==[0-9.]+", text)}


def entries(lock: str) -> Iterator[str]:
    """Logical lines of a lock file: one distribution each, with its hashes."""
    text = (ROOT / lock).read_text().replace("\\\n", " ")
    return (line for line in text.splitlines() if line.strip() and not line.startswith("#"))


def pins(lock: str) -> dict[str, str]:
    """Versions by name. A name may occur twice with different markers."""
    matches = [match for line in entries(lock) if (match := _PIN.match(line))]
    return {normal(match["name"]): match["version"] for match in matches}


@pytest.mark.parametrize("lock", LOCKS)
def test_every_line_of_a_lock_is_pinned_and_hashed(lock: str) -> None:
    lines = list(entries(lock))
    hashed = [line for line in lines if _PIN.match(line) and re.search(r" --hash=sha256:[0-9a-f]{64}", line)]
    assert len(lines) > 30
    assert lines == hashed


@pytest.mark.parametrize(("lock", "extras"), [(LOCKS[0], ()), (LOCKS[1], ("dev", "a2a", "mcp"))], ids=LOCKS)
def test_the_lock_covers_what_is_declared(lock: str, extras: tuple[str, ...]) -> None:
    assert declared(*extras) - pins(lock).keys() == set()


def test_the_locks_agree() -> None:
    assert pins(LOCKS[0]).items() <= pins(LOCKS[1]).items()


@pytest.mark.parametrize("lock", LOCKS)
def test_nothing_in_a_lock_needs_a_compiler(lock: str) -> None:
    assert PLACEHOLDERS.isdisjoint(pins(lock))


def test_every_dependency_has_lower_and_upper_bounds() -> None:
    for text in PROJECT["dependencies"] + PROJECT["optional-dependencies"]["dev"]:
        if not text.startswith("certifi>="):  # its versions are dates, and the newest certificates are the right ones
            assert re.fullmatch(r"[\w.\[\]-]+(>=[\w.]+,<|==)[\w.]+", text), text


@functools.cache
def packages_distributions() -> Mapping[str, list[str]]:
    """Map each top-level name to its distributions."""
    return metadata.packages_distributions()


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, but skip expressions, which are most of a tree."""
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        for inner in getattr(node, block, ()):
            yield inner
            yield from statements(inner)


@functools.cache
def imported(*folders: str) -> set[str]:
    """Top-level names that the modules below `folders` import."""
    names: set[str] = set()
    helpers = "tests/interop/frameworks", "tests/interop/tracing", "tests/support/support_services.py"
    for source in modules(*folders):
        if source.within("zenmesh/contrib", *helpers):  # they run in an environment from `tests.support.pypi`
            continue
        for node in statements(source.tree):
            match node:
                case ast.Import(names=aliases):
                    names |= {alias.name.partition(".")[0] for alias in aliases}
                case ast.ImportFrom(module=str(module)):
                    names.add(module.partition(".")[0])
    return names


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("folders", "extras"), [(PACKAGES, ()), (("tests", "benchmarks"), ("dev",))], ids=["the product", "its tests"]
)
def test_every_imported_dependency_is_declared(folders: tuple[str, ...], extras: tuple[str, ...]) -> None:
    distributions = packages_distributions()
    in_sample_projects = "durable", "namespace", "shared_worker", "step_rules", "typed_workers"
    ours = {*PACKAGES, "zenmesh_launcher", "tests", "benchmarks", *in_sample_projects}
    of_the_application = {"opentelemetry"}  # imported only if the user's code has already imported it
    foreign = imported(*folders) - ours - of_the_application - sys.stdlib_module_names
    known = declared("a2a", "mcp", "ray", *extras) | (on_demand() if extras else set())
    undeclared = {name for name in foreign if not {normal(one) for one in distributions.get(name, [name])} & known}
    assert undeclared == set()


def test_every_declared_dependency_is_imported() -> None:
    distributions = packages_distributions()
    used = {normal(one) for name in imported(*PACKAGES) for one in distributions.get(name, ())}
    assert declared() - used == {"pip"}  # mirrors/names.py runs one of its files


def test_a_wheel_holds_every_file_of_the_packages(tmp_path: Path) -> None:
    """The wheel is built from this tree, without a network."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    (path,) = tmp_path.glob("zenmesh-*.whl")
    with zipfile.ZipFile(path) as archive:
        wheel = set(archive.namelist())
    ours = {source.path for source in all_sources() if source.within(*PACKAGES)}
    assert ours >= {f"{package}/py.typed" for package in PACKAGES}
    assert any(path.endswith(".json") for path in ours), "the schemas"
    assert ours <= wheel
    top = {PurePosixPath(name).parts[0] for name in wheel if ".dist-info/" not in name}
    assert top == {*PACKAGES, "zenmesh_launcher.py", "zenmesh_pytest.py"}
