"""A finished task's directories leave its workspace immediately, and the trash that receives them is bounded."""

from __future__ import annotations

from lending.workspaces import trash


def test_discarded_paths_are_deleted_later_unless_the_backlog_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(trash, "MAX_BACKLOG", 2)
    bin_, work, kept = trash.Trash(tmp_path / "trash"), tmp_path / "work", tmp_path / "kept"
    for directory in (kept, work / "first", work / "third", work / "full" / "inner"):
        directory.mkdir(parents=True)
    (work / "link").symlink_to(kept)
    for name in ("first", "link", "third", "full", "missing"):
        bin_.discard(work / name)
    assert (list(work.iterdir()), len(list((tmp_path / "trash").iterdir()))) == ([], 3)
    assert bin_.empty()
    assert (list((tmp_path / "trash").iterdir()), kept.is_dir()) == ([], True)
