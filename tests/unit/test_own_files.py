"""A node notices an upgrade of its files, without reading the status of each all the time."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from zenmesh.common import own_files


def test_quick_check_skips_the_files_until_one_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    module = tmp_path / "mesh" / "runtime" / "loop.py"
    module.parent.mkdir(parents=True)
    module.write_text("old")
    os.utime(module.parent, (0, 0))
    monkeypatch.setattr(own_files, "ROOT", str(tmp_path))
    monkeypatch.setattr(own_files, "_watch", own_files._Watch())
    own_files.glance()

    seen, stamp = [], own_files._stamp
    monkeypatch.setattr(own_files, "_stamp", lambda path: seen.append(path) or stamp(path))
    own_files.glance()
    assert (str(module) in seen, own_files.have_changed()) == (False, False)

    module.unlink()  # as git does
    module.write_text("the new one")
    own_files.glance()
    assert own_files.have_changed()
