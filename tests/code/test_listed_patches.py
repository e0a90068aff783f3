"""Only the modules that docs/internals/patches.md lists replace a function or class of another library."""

import re

from tests.code.sources import PACKAGES, ROOT, Source, modules

LISTED = re.findall(r"`([\w/]+(?:/|\.py))`", (ROOT / "docs/internals/patches.md").read_text())
ASSIGNMENT = re.compile(r"(?m)^ *((\w+)(?:\.\w+)+)(?:, [\w.]+)* = ")
SETTINGS = {"sys.argv", "sys.stdout", "sys.dont_write_bytecode", "logging.logThreads"}


def patches_in(source: Source) -> list[str]:
    """Return the attributes of imported libraries that a module assigns, except for their documented settings."""
    imports = re.findall(r"(?m)^ *(?:import (\w+)|from (\w+)\S* import (\([^)]*|.*))", source.text)
    foreign = {
        name
        for one, owner, names in imports
        if (one or owner) not in PACKAGES
        for name in re.findall(r"\w+", one or names)
    }
    return [name for name, owner in ASSIGNMENT.findall(source.text) if owner in foreign and name not in SETTINGS]


def test_every_patch_is_listed() -> None:
    found = {source.path: patches_in(source) for source in modules(*PACKAGES) if not source.within("chaos")}
    assert "os.chdir" in found["zenmesh/agent/process/patches/attribution.py"]
    assert {path: names for path, names in found.items() if names and not path.startswith(tuple(LISTED))} == {}


def test_the_listed_modules_and_tests_exist() -> None:
    assert [path for path in LISTED if not (ROOT / path).exists()] == []
