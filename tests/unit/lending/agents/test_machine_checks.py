"""How often the node checks its disk, and the files that it hides from agents."""

from __future__ import annotations

from pathlib import Path

import pytest

from lending.agents.pool import AMPLE_DISK, _until_next_check


def test_a_key_file_is_checked_four_times_a_second_also_on_an_ample_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.clock_gettime", lambda clock: 7.0)
    key, ample = tmp_path / "model.key", 2 * AMPLE_DISK
    assert _until_next_check(ample, [tmp_path]) == 1
    assert _until_next_check(AMPLE_DISK // 2, [tmp_path]) == 0.25
    assert _until_next_check(ample, [tmp_path, key]) == 0.25, "it may be written again at any moment"
    key.write_text("secret")
    assert _until_next_check(ample, [tmp_path, key]) == 0.25
