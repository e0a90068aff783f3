"""Only the modules that docs/internals/patches.md lists replace a function or class of another library."""

import ast
import re

from tests.code.sources import PACKAGES, ROOT, Source, modules

LISTED = re.findall(r"`([\w/]+(?:/|\.py))`", (ROOT / "docs/internals/patches.md").read_text())
SETTINGS = re.compile(r"sys\.(argv|stdout|dont_write_bytecode)|logging\.log(Threads|Processes|Multiprocessing)")


def patches_in(source: Source) -> list[str]:
    """Return the attributes of imported libraries that a module assigns, except for their documented settings."""
    nodes, foreign = list(ast.walk(source.tree)), set()
    for node in nodes:
        for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
            if (getattr(node, "module", None) or alias.name).partition(".")[0] not in PACKAGES:
                foreign.add(alias.asname or alias.name.partition(".")[0])
    assigned = [
        ast.unparse(one) for one in nodes if isinstance(one, ast.Attribute) and isinstance(one.ctx, ast.Store)
    ]
    return [name for name in assigned if name.partition(".")[0] in foreign and not SETTINGS.fullmatch(name)]


def test_every_patch_is_listed() -> None:
    found = {source.path: patches_in(source) for source in modules(*PACKAGES) if not source.within("chaos")}
    assert "os.chdir" in found["zenmesh/agent/patches/attribution.py"]
    assert {path: names for path, names in found.items() if names and not path.startswith(tuple(LISTED))} == {}


def test_the_listed_modules_and_tests_exist() -> None:
    assert [path for path in LISTED if not (ROOT / path).exists()] == []
