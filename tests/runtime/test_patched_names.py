"""No patch of a library is lost in silence: each patched name is listed, and a missing one is an error."""

from __future__ import annotations

import ast
import importlib
import pkgutil
import tomllib
from pathlib import Path

import pytest
from hypercorn.trio.tcp_server import TCPServer

from frontends.web.connections import Connections
from mesh.runtime import hardening
from mesh.runtime.patched import require_names
from wire.errors import UsageError

ROOT = Path(__file__).parents[2]
LISTED = {name for names in hardening.PATCHED.values() for name in names.split()}
SOURCES = [*(ROOT / "mesh/runtime/hardening").glob("*.py"), ROOT / "mesh/runtime/host.py"]


@pytest.mark.parametrize(
    ("owner", "name"),
    [("libp2p.pubsub.gossipsub:GossipSub", "_do_px"), ("libp2p.transport.tcp.tcp", "_set_reuse_flags")],
)
def test_the_hardening_refuses_a_libp2p_that_lacks_a_name(monkeypatch, owner, name):
    monkeypatch.delattr(pkgutil.resolve_name(owner), name)
    with pytest.raises(UsageError, match=f"libp2p is missing .*{owner}.{name}, .* Reinstall zenmesh"):
        importlib.reload(hardening)


def test_the_web_server_refuses_a_hypercorn_that_lacks_a_name(monkeypatch):
    monkeypatch.delattr(TCPServer, "_read_data")
    with pytest.raises(UsageError, match=r"hypercorn is missing .*_read_data"):
        Connections(None, None)


def test_missing_modules_classes_and_attributes_of_instances_are_named():
    names = {"json.gone": "a", "json:Gone": "a", "json:JSONDecoder": "decode strict lenient"}
    with pytest.raises(UsageError, match=r"missing json\.gone, json:Gone, json:JSONDecoder\.lenient, which"):
        require_names("json", names)


def test_every_overridden_method_is_listed():
    for module in pkgutil.iter_modules(hardening.__path__, f"{hardening.__name__}."):
        for ours in vars(importlib.import_module(module.name)).values():
            if isinstance(ours, type) and ours.__module__ == module.name and "libp2p" in ours.__base__.__module__:
                base = ours.__base__
                overridden = {name for name in vars(ours) if hasattr(base, name) and callable(getattr(base, name))}
                listed = hardening.PATCHED[f"{base.__module__}:{base.__name__}"].split()
                assert overridden - {"__init__", *listed} == set()


@pytest.mark.long
def test_every_assigned_or_private_name_of_libp2p_is_listed():
    """A name is libp2p's if its source has that word. Those that the hardening adds are not."""
    library = Path(importlib.import_module("libp2p").__file__).parent
    files = [f"{path.partition(':')[0].removeprefix('libp2p.').replace('.', '/')}.py" for path in hardening.PATCHED]
    nodes = [node for file in set(files) for node in ast.walk(ast.parse((library / file).read_text()))]
    theirs = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    theirs |= {node.id for node in nodes if isinstance(node, ast.Name)}
    used = {
        node.attr
        for source in SOURCES
        for node in ast.walk(ast.parse(source.read_text()))
        if isinstance(node, ast.Attribute) and (isinstance(node.ctx, ast.Store) or node.attr.startswith("_"))
    }
    assert (used & theirs) - LISTED == set()


def test_patched_libraries_are_pinned_to_one_version():
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    pinned = {text.partition("==")[0] for text in ranges}
    assert pinned >= {"libp2p", "multiaddr", "hypercorn", "agent-client-protocol"}
