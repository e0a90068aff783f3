"""The import contract names every package, and imports load few modules."""

from __future__ import annotations

import ast
import subprocess
import sys
import tomllib
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from tests.code.sources import PACKAGES, PURE, ROOT, modules

CONTRACTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
INTERPRETERS = ("mesh.runtime", "mesh.api", "lending", "bootstrap", "frontends", "zenmesh")


def test_every_package_is_assigned_to_a_layer() -> None:
    floors = {part.strip() for layer in CONTRACTS[0]["layers"] for part in layer.split("|")}
    folders = {Path(source.path).parts[: 2 if source.within("mesh") else 1] for source in modules(*PACKAGES)}
    assert {".".join(parts) for parts in folders if parts != ("mesh", "__init__.py")} == floors


def test_only_the_interpreter_packages_may_import_trio() -> None:
    trio = next(contract for contract in CONTRACTS if contract["name"].startswith("trio"))
    everyone = {part.strip() for layer in CONTRACTS[0]["layers"] for part in layer.split("|")}
    stores = {f"lending.storage.{name}" for name in ("chunks", "deltas", "task_archive", "shared_archive")}
    assert set(trio["source_modules"]) == everyone - set(INTERPRETERS) | {"lending.protocol"} | stores


def test_simulator_may_import_only_the_protocol_and_storage_of_lending() -> None:
    simulator = next(contract for contract in CONTRACTS if contract["name"].startswith("only live chaos"))
    folders = {f"lending.{path.parent.name}" for path in ROOT.glob("lending/*/__init__.py")}
    assert folders - set(simulator["forbidden_modules"]) == {"lending.protocol", "lending.storage"}


def test_the_list_of_modules_that_import_a_coding_folder_only_shrinks() -> None:
    contract = next(contract for contract in CONTRACTS if contract["name"].startswith("only the coding folders"))
    folders = {source.module for source in modules(*PACKAGES) if source.path.endswith("/coding/__init__.py")}
    importers = [line.partition(" -> ")[0] for line in contract["ignore_imports"]]
    assert set(contract["protected_modules"]) == set(contract["allowed_importers"]) == folders
    assert not [importer for importer in importers if "*" in importer]
    assert len(importers) <= 80


def test_no_front_end_reaches_a_private_attribute_of_zenmesh() -> None:
    """The import contract sees only modules."""

    def private(*folders: str) -> set[str]:
        nodes = (node for source in modules(*folders) for node in ast.walk(source.tree))
        return {ast.unparse(one) for one in nodes if isinstance(one, ast.Attribute) and one.attr.startswith("_")}

    own = {
        name.removeprefix("self.")
        for name in private("zenmesh/client", "zenmesh/coding/conversation", "zenmesh/plans")
    }
    reached = (name.rpartition(".") for name in private("frontends"))
    assert [(owner, name) for owner, _, name in reached if owner != "self" and name in own and name[1] != "_"] == []


def test_no_modules_import_each_other_in_a_cycle() -> None:
    """Imports inside functions and for type checking count too. A CycleError names the modules."""
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) - {module} for module in graph.modules}
    order = list(TopologicalSorter(imports).static_order())
    assert order.index("wire.cbor") < order.index("mesh.protocol.node.node")


def loaded_by(module: str) -> set[str]:
    """Return the names of all modules that a fresh interpreter has loaded after it imports `module`."""
    code = f"import sys, {module}; print(*sys.modules)"
    ran = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    return set(ran.stdout.split())


@pytest.mark.long
def test_adapter_needs_nothing_that_its_sandbox_hides() -> None:
    assert not {"wire", "crdt", "consensus", "mesh", "bootstrap", "cbor2"} & loaded_by("lending.coding.acp.adapter")


def test_node_starts_without_importing_optional_modules() -> None:
    rare = {"tomlkit", "zenmesh.coding.change_requests", "zenmesh.files.borrower.survey"}
    rare |= {"httpx", "rich", "certifi", "urllib.request"}  # 10 MB, of the gateway's own process
    assert not (rare | {"a2a", "mcp"}) & loaded_by("bootstrap.daemon.daemon")


def test_the_commands_work_without_the_optional_sdks() -> None:
    commands = [source.module for source in modules("frontends/cli/programs")]
    assert not {"a2a", "mcp"} & loaded_by(", ".join([*commands, "frontends.a2a.tokens"]))


def test_importing_the_client_and_the_agent_library_loads_no_code_for_coding_agents() -> None:
    """The import contract exempts some imports because they are inside functions."""
    names = [source.module for source in modules("zenmesh/agent", "zenmesh/client")]
    loaded = loaded_by(", ".join([*names, "zenmesh.contrib._remote", "zenmesh.contrib._steps", "zenmesh.local"]))
    assert "zenmesh.client.async_client" in loaded
    assert "zenmesh.coding" not in loaded


def test_pure_packages_import_neither_trio_nor_libp2p() -> None:
    assert all(len(modules(folder)) > 3 for folder in PURE)
    inside = [source.module for source in modules(*PURE)]
    assert not loaded_by(", ".join(inside)) & {"trio", "libp2p", "asyncio"}


def test_cli_runs_without_importing_libp2p() -> None:
    assert "libp2p" not in loaded_by("frontends.cli.main")
