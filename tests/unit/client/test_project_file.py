"""`.zenmesh.toml` works as people save it, or the error says what is wrong."""

from __future__ import annotations

import pytest

from zenmesh._project import FILE, project_fields
from zenmesh.errors import UsageError

TEXT = '# für alle\nsetup = "npm ci"\nsetup_files = ["package-lock.json"]\ncheck = "npm test"\n'
FIELDS = {"setup": "npm ci", "setup_files": ["package-lock.json"], "check": "npm test"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_the_file_is_read_as_editors_save_it(tmp_path, encoding, end):
    (tmp_path / FILE).write_bytes(TEXT.replace("\n", end).encode(encoding))
    assert project_fields(tmp_path, pytest.fail) == FIELDS


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"check = pytest", "line 1"),
        (b'setup-files = ["a"]', "did you mean setup_files"),
        (b'check = ["pytest", "-q"]', "check must be a command in quotes"),
        (b"check_rounds = true", "a number from 0 to 20"),
        (b'check = "\xfc"', "UTF-8"),
        (b"#" * 70_000, "more than 64 KiB"),
    ],
    ids=range(6),
)
def test_a_mistake_is_named(tmp_path, data, said):
    (tmp_path / FILE).write_bytes(data)
    with pytest.raises(UsageError, match=said):
        project_fields(tmp_path, pytest.fail)


def test_the_file_cannot_say_what_leaves_the_machine(tmp_path):
    (tmp_path / FILE).write_text('include = [".env"]\ncheck = "true"\n')
    warnings = []
    assert project_fields(tmp_path, warnings.append) == {"check": "true"}
    assert "'include' is ignored" in warnings[0]
