"""A pool's code version changes with its code, and with nothing else."""

from __future__ import annotations

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bootstrap.daemon.package_copies import remove_unused_copies, update_copies
from bootstrap.daemon.worker_code import FUNCTION_AGENT, code_version, importable_paths
from mesh.protocol.agent_io import Mode, Pool


@pytest.mark.parametrize(
    ("file", "is_code"),
    [
        ("app/worker.py", True),
        ("app/sibling.py", True),
        ("app/package/deep/module.py", True),
        ("app/node_modules/.package-lock.json", True),
        ("shared/rules.js", True),
        ("my library/src/library/module.py", True),
        ("my library/docs/conf.py", False),
        ("venv/lib/python3.11/site-packages/httpx-1.0.dist-info/RECORD", True),
        ("venv/lib/python3.11/site-packages/__pycache__/six.pyc", False),
        ("app/package/__pycache__/module.pyc", False),
        ("app/worker.log", False),
        ("shared/orders.db", False),
    ],
)
def test_only_code_changes_the_version(tmp_path: Path, file: str, is_code: bool) -> None:
    def write(name: str, text: str) -> None:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    for name in ("app/worker.py", "app/package/__init__.py", "venv/lib/python3.11/site-packages/six.py"):
        write(name, "")
    origin = {"url": (tmp_path / "my library").as_uri(), "dir_info": {"editable": True}}
    write("venv/lib/python3.11/site-packages/library-1.0.dist-info/direct_url.json", json.dumps(origin))
    command = str(tmp_path / "venv/bin/python"), str(tmp_path / "app/worker.py")
    pool = Pool(type="work", command=command, mode=Mode.LINES, readable=(str(tmp_path / "shared"),))
    before = code_version(pool)
    write(file, "edited")
    assert (code_version(pool) != before) == is_code
    assert not code_version(replace(pool, mode=Mode.ONCE))


def function_pool(directory: Path, *files: str) -> Pool:
    for name in files:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()
    return Pool(type="work", command=("python", *FUNCTION_AGENT, "app:work", str(directory)), mode=Mode.LINES)


def test_editing_a_namespace_package_changes_the_version(tmp_path: Path) -> None:
    pool = function_pool(tmp_path, "app.py", "utils/helper.py")
    before = code_version(pool)
    (tmp_path / "utils/helper.py").write_text("edited")
    assert code_version(pool) != before


def test_a_home_inside_a_package_is_not_exposed(tmp_path: Path) -> None:
    pool = function_pool(tmp_path, "app/__init__.py", "app/state/keys/node.key", "app/state/tasks.db")
    assert importable_paths(pool.command) == [str(tmp_path / "app/__init__.py")]


def test_a_copy_follows_its_package_only_when_updated(tmp_path: Path) -> None:
    def files(top: Path) -> dict[str, str]:
        return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}

    function_pool(tmp_path, "app/__init__.py", "app/gone.py", "app/becomes_a_file/x", "app/becomes_a_directory")
    package, store = tmp_path / "app", tmp_path / "private/packages"
    [(_, copy)] = update_copies("work", [str(package)], store)
    before = files(package)
    (package / "__init__.py").write_text("edited")
    (package / "gone.py").unlink()
    shutil.rmtree(package / "becomes_a_file")
    (package / "becomes_a_directory").unlink()
    function_pool(package, "becomes_a_file", "becomes_a_directory/y")
    os.mkfifo(package / "pipe")
    assert files(Path(copy)) == before
    update_copies("work", [str(package)], store)
    assert files(Path(copy)) == {"__init__.py": "edited", "becomes_a_file": "", "becomes_a_directory/y": ""}
    remove_unused_copies([], store)
    assert list(store.iterdir()) == []
