"""`.zenmesh.toml` works as people save it, or the error says what is wrong."""

from __future__ import annotations

import pytest

from tests.support.outcomes import raises
from tests.support.trees import repository, sh
from zenmesh.coding.change_requests.commit_packing import rows_of
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.project.project_file import FILE, project_fields
from zenmesh.common.command_text import find_stray_character
from zenmesh.errors import UsageError
from zenmesh.files import DirectoryError

TEXT = '# für alle\nsetup = "npm ci"\nsetup_files = ["package-lock.json"]\ncheck = "npm test"\n'
FIELDS = {"setup": "npm ci", "setup_files": ["package-lock.json"], "check": "npm test"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_project_file_is_read_in_common_encodings(tmp_path, encoding, end):
    (tmp_path / FILE).write_bytes(TEXT.replace("\n", end).encode(encoding))
    assert project_fields(tmp_path, pytest.fail) == FIELDS


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"check = pytest", "line 1"),
        (b'setup-files = ["a"]', "did you mean setup_files"),
        (b'check = ["pytest", "-q"]', "check must be a quoted command"),
        (b"check_rounds = true", "a number from 0 to 20"),
        (b'check = "\xfc"', "UTF-8"),
        (b"#" * 70_000, "limit of 64 KiB"),
        (b'[tool.zenmesh]\ncheck = "pytest"', "check has no effect inside the table 'tool'"),
        (b'test = "pytest"', "unknown setting 'test', and no check"),
        ("check = \u201cpytest\u201d".encode(), "only straight quotes"),
        ('check = "! grep \u201cTODO\u201d a"'.encode(), r"U\+201C \(left double quotation mark\) after '! grep '"),
        ('check = "pytest \u2013q"'.encode(), "en dash"),
        ('setup = "npm\u00a0ci"'.encode(), "setup contains the invisible character .*no-break space"),
        (rb'check = "C:\temp\test.bat"', "control character .* after 'C:': .*single quotes"),
        (rb'check = "C:\work"', "line 1.*single quotes"),
    ],
    ids=range(14),
)
def test_invalid_project_file_is_reported(tmp_path, data, said):
    (tmp_path / FILE).write_bytes(data)
    with pytest.raises(UsageError, match=said):
        project_fields(tmp_path, pytest.fail)


def test_project_file_cannot_control_which_files_are_sent(tmp_path):
    (tmp_path / FILE).write_text('include = [".env"]\ncheck = "true"\n')
    warnings = []
    assert project_fields(tmp_path, warnings.append) == {"check": "true"}
    assert "ignoring unknown setting 'include'" in warnings[0]


@pytest.mark.parametrize(
    "command", ["if true; then\n\tmake\nfi", "grep 'it\u2019s' a  # \u201cb\u201d", "cut -d'\t' -f1 größe"]
)
def test_indentation_quoted_text_and_comments_are_not_mistakes(command):
    assert find_stray_character(command) == ""


@pytest.mark.parametrize(
    "name", ["zenmesh.toml", ".zenmesh.toml.txt", ".zenmesh.yaml", ".ZenMesh.TOML", ".zenmseh.toml", ".zenmesh.toml "]
)
def test_misnamed_file_is_an_error_unless_the_task_has_its_own_check(tmp_path, name):
    (tmp_path / name).write_text(TEXT)
    if (tmp_path / FILE).exists():
        pytest.skip("this file system ignores case")
    with raises(UsageError, f"{name}' is ignored", "rename"):
        project_fields(tmp_path, pytest.fail)
    warnings = []
    assert project_fields(tmp_path, warnings.append, own_check=True) == {}
    assert name in warnings[0]


def test_other_zenmesh_files_are_not_treated_as_misnamed(tmp_path):
    for name in (".zenmeshignore", ".zenmesh.toml.example", "zenmesh.py", "zenmesh.toml"):
        (tmp_path / name).write_text("[steps.first]\n")
    assert project_fields(tmp_path, pytest.fail) == {}


@pytest.mark.parametrize("make", [lambda path: path.mkdir(), lambda path: path.symlink_to("gone")])
def test_a_directory_or_a_dangling_link_in_its_place_is_an_error(tmp_path, make):
    make(tmp_path / FILE)
    with pytest.raises(UsageError, match="is not a regular file"):
        project_fields(tmp_path, pytest.fail)


def test_the_file_at_the_top_is_named_if_only_a_subdirectory_is_sent(tmp_path):
    (tmp_path / FILE).write_text(TEXT)
    (sent := tmp_path / "web" / "src").mkdir(parents=True)
    assert project_fields(sent, pytest.fail) == {}
    (tmp_path / ".git").mkdir()
    with raises(UsageError, "ignored", f"only {sent} is"):
        project_fields(sent, pytest.fail)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("echo a = 1 > zenmesh.toml", "'zenmesh.toml' is ignored"),
        (f"mkdir {FILE}; touch {FILE}/a", "is not a regular file"),
        (f"ln -s gone {FILE}", "is not a regular file"),
        (f"echo '#' > b; echo b > .zenmeshignore; ln -s b {FILE}", "a file that agents do not receive"),
    ],
)
def test_same_rules_apply_to_a_lenders_project(tmp_path, script, said):
    sh(repo := repository(tmp_path / "shop", {"a": "a"}), f"{script}; git add -A; git commit -qm settings")
    with pytest.raises(DirectoryError, match=said):
        rows_of(OwnRepository(repo), "HEAD")
