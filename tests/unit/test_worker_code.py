"""A pool's code version changes with its code, and with nothing else."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bootstrap.daemon.worker_code import code_version
from lending.protocol.effects.agent_io import Mode, Pool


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
